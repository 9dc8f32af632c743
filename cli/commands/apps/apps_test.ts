import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

const SHOP = {
  name: "shop",
  revision: 4n,
  status: "running" as const,
  services: [
    {
      name: "db",
      image: "postgres:16",
      replicas: 1,
      ready: 1,
      workloadIds: ["d1"],
      volumes: { shop_pg: "n1" },
    },
    { name: "web", image: "shop:2", replicas: 2, ready: 1, workloadIds: ["w1", "w2"] },
  ],
  urls: ["http://shop.localhost:8080"],
};

const REVISION = {
  number: 4n,
  createdAtMs: BigInt(Date.now() - 5 * 86_400_000 - 3_600_000),
  createdBy: "ann",
  cause: "deploy",
  status: "serving" as const,
  changes: [{ service: "web", action: "update" as const }, { service: "db", action: "keep" as const }],
};

function list({ application }: { application: string }) {
  if (application === "") return { applications: [SHOP] };
  return { applications: application === "shop" ? [{ ...SHOP, revisions: [REVISION] }] : [] };
}

Deno.test("apps lists applications, and the services, data and revisions of one", async () => {
  await using api = await serveFakeApi({ apps: { list } });
  const at = ["--api", api.address];
  assert.match(
    (await runCli(["apps", ...at])).out,
    /^shop +4 +running +2\/3 +http:\/\/shop\.localhost:8080$/m,
  );
  const { out } = await runCli(["apps", "shop", ...at]);
  assert.match(out, /^shop: running\nhttp:/);
  assert.match(out, /^db +postgres:16 +1\/1 +d1 +shop_pg on n1$/m);
  assert.match(out, /^4 +5d +ann +deploy +serving +update web$/m);
  const applications = [{
    ...SHOP,
    status: "down" as const,
    troubles: ["db is down"],
    problem: "it is unhealthy",
  }];
  await using broken = await serveFakeApi({ apps: { list: () => ({ applications }) } });
  assert.match(
    (await runCli(["apps", "shop", "--api", broken.address])).out,
    /^shop: down, last update failed\ndb is down\nthe last rollout failed: it is unhealthy\n/,
  );
  const [service] = JSON.parse((await runCli(["apps", "shop", "--json", ...at])).out).services;
  assert.deepEqual(service.volumes, { shop_pg: "n1" });
  const missing = await runCli(["apps", "blog", ...at]);
  assert.deepEqual(
    [missing.code, missing.err],
    [1, 'hypercore: Cannot show "blog": there is no such application\n'],
  );
});

Deno.test("apps begins with the three answers and the problems, and keeps them out of the table", async () => {
  const asked: string[] = [];
  let isFailing = false;
  await using api = await serveFakeApi({
    apps: { list },
    loss: {
      listFindings({ application }) {
        if (isFailing) throw new ConnectError("it is busy", Code.Unavailable);
        asked.push(application);
        const down = { status: "critical" as const, text: "it is down", remedy: "start n1" };
        return {
          answers: {
            running: { text: "shop/db is down." },
            data: { text: "No data was lost." },
            backup: { text: "There is no backup: backups are off." },
          },
          findings: [
            { ...down, topic: "unreachable", subject: "n1" },
            { ...down, topic: "application", subject: "shop", cause: "unreachable n1" },
          ],
        };
      },
    },
  });
  const run = (...args: string[]) => runCli(["apps", ...args, "--api", api.address]);
  const lead = "shop/db is down.\nNo data was lost.\nThere is no backup: backups are off.\n\n" +
    "Critical: Node n1 is down.\n  Application shop is down.\n  Fix: Start n1.\n\n";
  const all = await run();
  assert.deepEqual([all.code, all.err], [0, lead]);
  assert.match(all.out, /^NAME .*\nshop .*\n$/);
  assert.equal((await run("shop")).out.split("http:")[0], `shop: running\n${lead}`);
  assert.equal((await run("--json")).err, "");
  assert.deepEqual(asked, ["", "shop"]);
  isFailing = true;
  const failed = await run();
  assert.deepEqual([failed.code, failed.out], [0, all.out]);
  assert.match(failed.err, /^Cannot tell whether data was lost/);
});

Deno.test("a rollout shows its plan, its progress and its result", async () => {
  const plan = {
    revision: 5n,
    changes: [
      { service: "db", action: "keep" as const },
      {
        service: "web",
        action: "update" as const,
        fields: [
          { field: "replicas", before: "2", after: "3" },
          { field: "env A", before: "***", after: "***" },
          { field: "ports", before: "", after: "81=80" },
          { field: "own_ports", before: "", after: "81" },
          { field: "is_listed", before: "false", after: "true" },
        ],
      },
    ],
  };
  const calls: unknown[] = [];
  await using api = await serveFakeApi({
    apps: {
      list,
      async *scale({ application, replicas }) {
        calls.push([application, replicas]);
        yield await Promise.resolve({ event: { case: "plan" as const, value: plan } });
        for (const [slot, text] of [[3, "started"], [3, "healthy"]] as const) {
          yield { event: { case: "step" as const, value: { service: "web", slot, text } } };
        }
        yield { event: { case: "outcome" as const, value: { revision: 5n, urls: SHOP.urls } } };
      },
      async *rollback({ revision }) {
        yield await Promise.resolve({ event: { case: "plan" as const, value: plan } });
        const outcome = { problem: `revision ${revision} has no image`, logs: "one\n\x1b[2Jtwo" };
        yield { event: { case: "outcome" as const, value: outcome } };
      },
    },
  });
  const at = ["--api", api.address];
  const scaled = await runCli(["scale", "shop/web=3", ...at]);
  assert.deepEqual(scaled, {
    code: 0,
    out: "= db   keep\n~ web  update  replicas: 2 → 3\n               env A changed\n" +
      "               ports: 81=80\n               visible through Docker's socket: false → true\n" +
      "http://shop.localhost:8080\n",
    err: "web.3: started\nweb.3: healthy\n",
  });
  assert.deepEqual(calls, [["shop", { web: 3 }]]);
  const drawn = await runCli(["scale", "shop/web=3", ...at], { terminal: true, env: { NO_COLOR: "1" } });
  assert.equal(drawn.err, "\x1b[Jweb  started\n\x1b[1A\x1b[Jweb  healthy\n");
  const failed = await runCli(["rollback", "shop", "3", ...at]);
  assert.equal(failed.code, 1);
  assert.equal(
    failed.err,
    '  | one\n  | ?[2Jtwo\nhypercore: Cannot roll back "shop": revision 3 has no image\n',
  );
  for (const word of ["shop/web", "shop=2", "shop/web.1=2", "shop/web=-1"]) {
    assert.equal((await runCli(["scale", word, ...at])).code, 2, word);
  }
  assert.match(
    (await runCli(["scale", "a/b=1", "c/d=1", ...at])).err,
    /"a" and "c" are different applications/,
  );
});

Deno.test("an interrupt ends the command, but not the rollout", async () => {
  await using api = await serveFakeApi({
    apps: {
      list,
      async *remove(_request, { signal }) {
        yield {
          event: {
            case: "plan" as const,
            value: { changes: [{ service: "web", action: "remove" as const }] },
          },
        };
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
      },
    },
  });
  let interrupt = () => {};
  const { code, err } = await runCli(["remove", "shop", "--api", api.address], {
    onListen: (signal, raise) => signal === "SIGINT" && (interrupt = raise),
    onOut: () => interrupt(),
  });
  assert.equal(code, 130);
  assert.match(err, /interrupted\. The rollout continues; see "hypercore apps shop"/);
});

Deno.test("remove prints each deleted volume, and each kept one with its command", async () => {
  const volumes = [
    { name: "shop.data", node: "n1", deleted: false, reason: "it takes the place of a folder" },
    { name: "shop_cache", node: "n2", deleted: true },
  ];
  await using api = await serveFakeApi({
    apps: {
      list,
      async *remove() {
        yield { event: { case: "plan" as const, value: { changes: [] } } };
        yield { event: { case: "outcome" as const, value: { volumes } } };
      },
    },
  });
  const args = ["remove", "shop", "--volumes", "--api", api.address];
  const removeCommand = "hypercore volume remove shop.data";
  assert.equal(
    (await runCli(args)).out,
    `kept volume shop.data on n1 (it takes the place of a folder); to delete it: ${removeCommand}\n` +
      "deleted volume shop_cache on n2\n",
  );
  const json = JSON.parse((await runCli([...args, "--json"])).out);
  assert.deepEqual(json.volumes, [{ ...volumes[0], removeCommand }, volumes[1]]);
});

Deno.test("restart takes applications, services, replicas and workloads", async () => {
  const calls: string[] = [];
  await using api = await serveFakeApi({
    apps: {
      list,
      async *restart({ application, service }) {
        calls.push(`${application} ${service}`);
        yield await Promise.resolve({ event: { case: "outcome" as const, value: {} } });
      },
    },
    workloads: {
      restart({ id }) {
        calls.push(id);
        return {};
      },
    },
  });
  for (const name of ["shop", "shop/web", "shop/web.2", "other"]) {
    assert.equal((await runCli(["restart", name, "--api", api.address])).code, 0);
  }
  assert.deepEqual(calls, ["shop ", "shop web", "shop/web.2", "other"]);
});

Deno.test("events of an application are those of its replicas and rollouts", async () => {
  const replica = (id: string, service: string) => ({
    id,
    sourceRequest: { replica: { application: "shop", service, slot: 1 } },
  });
  let workloads = [replica("d1", "db"), { id: "x1" }];
  const workload = (id: string) => ({ case: "workload" as const, value: { id, type: "started" as const } });
  const note = (value: string) => ({ case: "note" as const, value });
  await using api = await serveFakeApi({
    cluster: { list: () => ({ states: [{ node: { name: "n1" }, workloads }] }) },
    admin: {
      async *watchCluster() {
        for (const id of ["d1", "x1"]) yield await Promise.resolve({ event: workload(id) });
        workloads = [replica("w1", "web")];
        yield { event: workload("w1") };
        yield { event: { case: "member", value: "joined" } };
        for (const app of ["shop", "shop2"]) {
          yield { event: note(`revision 2 of application "${app}" failed`) };
        }
      },
    },
  });
  const seen = async (...args: string[]) => {
    const { code, out, err } = await runCli(["events", "--json", "--api", api.address, ...args]);
    workloads = [replica("d1", "db"), { id: "x1" }];
    return code === 0
      ? out.trim().split("\n").map((line) => JSON.parse(line)).map(({ id, what }) => id ?? what)
      : err;
  };
  assert.deepEqual(await seen("shop"), ["d1", "w1", 'revision 2 of application "shop" failed']);
  assert.deepEqual(await seen("shop/db", "x1"), ["d1", "x1"]);
  assert.deepEqual(await seen("--since", "1970-01-01T00:00:00Z"), await seen());
  assert.match(`${await seen("blog")}`, /Cannot follow the events of "blog": there is no such workload/);
});
