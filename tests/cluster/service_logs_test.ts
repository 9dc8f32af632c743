import assert from "node:assert/strict";
import { requestEntry } from "../../agent/proxy/testing/request_entry.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService, type RolloutEvent } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { type FoundLine, LogService } from "../../proto/gen/hypercore/v1/log_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MemoryEngine, withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";

/** Returns an engine whose containers print their image and node when they start. */
function talkingEngine(node: string): MemoryEngine {
  const engine = new MemoryEngine(), create = engine.create.bind(engine);
  engine.onExec = withoutShell();
  engine.create = async (spec, options) => {
    const info = await create(spec, options);
    engine.writeLog(spec.id, `${spec.image} on ${node}\n`);
    return info;
  };
  return engine;
}

async function problemOf(events: AsyncIterable<RolloutEvent>): Promise<string | undefined> {
  const { event } = (await Array.fromAsync(events)).at(-1)!;
  return event.case === "outcome" ? event.value.problem : undefined;
}

Deno.test("the log of a service has the lines of all its containers", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-logs-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const engines = { n1: talkingEngine("n1"), n2: talkingEngine("n2"), n3: talkingEngine("n3") };
  const proxies = { n1: new FakeProxy(), n2: new FakeProxy() };
  const { nodes: [n1, n2] } = stack.use(
    await startNodes(["n1", "n2"], (name) => ({
      parts: { engine: engines[name as "n1"], proxy: proxies[name as "n1"] },
    })),
  );
  const { host, port } = n1.running.cluster.membership.self.address;
  const parts = { identity: memoryIdentity(), engine: engines.n3 };
  const lifeOfThird = () => n1.running.cluster.core.lifeOf(parts.identity.nodeId);
  const startThird = async () => {
    const options = { config: { dataDir }, cluster: { joins: [`${host}:${port}`] }, parts };
    const started = stack.use(await startNodes(["n3"], () => options));
    await until(
      "n1 knows n3",
      () =>
        n1.running.cluster.core.nodes().filter(({ life, header }) => header && life === "live").length === 3,
    );
    return started;
  };
  const stopThird = async () => {
    await third[Symbol.asyncDispose]();
    await until("n1 misses n3", () => ["left", "failed"].includes(lifeOfThird()!));
  };
  let third = await startThird();

  const apps = clientOf(n1, AppService);
  const deploy = (name: string, services: Record<string, [image: string, node: string]>) =>
    problemOf(apps.deploy({
      application: {
        name,
        services: Object.entries(services).map(([name, [imageRef, node]]) => ({
          name,
          stopFirst: true,
          template: { imageRef, node, memory: 64, health: { test: ["CMD", "true"] } },
        })),
      },
    }));
  const at = ({ running }: TestNode) => ["--api", `127.0.0.1:${running.apiAddress.port}`];
  const logs = (...args: string[]) => runCli(["logs", ...args, ...at(n1)]);
  const running = async (engine: MemoryEngine) => (await engine.list()).map(({ image }) => image).join();
  const write = async (engine: MemoryEngine, image: string, text: string) =>
    engine.writeLog((await engine.list()).find((each) => each.image === image)!.id, text);
  const kept = (engine: MemoryEngine) => engine.listLogs().filter(({ name }) => name.startsWith("shop/"));
  const follow = (...args: string[]) => {
    const seen = { out: "" };
    return {
      seen,
      ended: runCli(["logs", "-f", ...args, ...at(n1)], { onOut: (text) => void (seen.out += text) }),
    };
  };

  await t.step("replaced replicas are there in order, on whichever node they ran", async () => {
    assert.equal(await deploy("shop", { web: ["web:1", "n3"], db: ["db:1", "n1"] }), "");
    await write(engines.n3, "web:1", "last words");
    assert.equal(await deploy("shop", { web: ["web:2", "n2"], db: ["db:1", "n1"] }), "");
    await until("the old replica is gone", async () => await running(engines.n3) === "");
    for (const node of [n1, n2]) {
      const { out, err, code } = await runCli(["logs", "--since", "12h", "shop/web", ...at(node)]);
      assert.deepEqual([out, err, code], ["web:1 on n3\nlast words\nweb:2 on n2\n", "", 0]);
    }
    assert.match((await logs("shop")).out, /^shop\/db\.1 {2}\| db:1 on n1$/m);
    assert.equal((await logs("shop", "-n", "1")).out, "shop/db.1  | db:1 on n1\nshop/web.1 | web:2 on n2\n");
    assert.equal((await logs("shop/web.1", "--tail", "2")).out, "last words\nweb:2 on n2\n");
    assert.equal((await logs("shop/web", "--until", "1h")).out, "");
    assert.match((await logs("shop/wob")).err, /"shop\/wob": application "shop" has the services web, db/);
    assert.match((await logs("shop/web.2")).err, /its service has no such replica/);
  });

  await t.step("a search has the lines of replaced replicas, and pages through all nodes", async () => {
    const client = clientOf(n1, LogService);
    const { lines } = await client.search({ names: ["shop/web"], text: "WEB:" });
    assert.deepEqual(lines.map(({ node, text }) => `${node} ${text}`), ["n3 web:1 on n3", "n2 web:2 on n2"]);
    await assert.rejects(client.search({ names: ["shop/wob"] }), /has the services web, db/);
    await assert.rejects(client.search({ names: ["shop"], text: "x".repeat(257) }), /at most 256 characters/);

    assert.equal(await deploy("pages", { a: ["a:1", "n1"], b: ["b:1", "n2"] }), "");
    const written = Array.from({ length: 700 }, (_, n) => `line ${n}`);
    await write(engines.n1, "a:1", `${written.join("\n")}\n`);
    await write(engines.n2, "b:1", `${written.join("\n")}\n`);
    const found: FoundLine[] = [];
    let before = {};
    do {
      const page = await client.search({ names: ["pages"], text: "line", before });
      found.unshift(...page.lines);
      before = page.older;
      await write(engines.n2, "b:1", "a later line\n");
    } while (Object.keys(before).length > 0);
    for (const node of ["n1", "n2"]) {
      assert.deepEqual(found.filter((line) => line.node === node).map(({ text }) => text), written);
    }
    assert.equal(await problemOf(apps.remove({ application: "pages" })), "");
  });

  await t.step("a node that is down is named only if it has lines, which are back with it", async () => {
    assert.equal(await deploy("blog", { web: ["blog:1", "n1"] }), "");
    await stopThird();
    const { out, err, code } = await logs("shop/web");
    assert.deepEqual([out, code], ["web:2 on n2\n", 0]);
    assert.equal(err, "hypercore: Earlier lines on n3 may be missing: the node is down\n");
    assert.equal((await logs("blog")).err, "");
    assert.match(
      (await logs("--requests", "blog")).err,
      /^hypercore: The requests to n3 are missing: the node is down$/m,
    );
    third = await startThird();
    assert.equal((await logs("shop/web")).out, "web:1 on n3\nlast words\nweb:2 on n2\n");
  });

  await t.step("failed and slow requests come from all nodes, and end with their application", async () => {
    const requests = async (...args: string[]) =>
      (await logs("--requests", "--json", ...args)).out.split("\n").filter(Boolean).map((line) =>
        JSON.parse(line).id
      ).join();
    assert.equal(await deploy("store", { web: ["store:1", "n1"], api: ["api:1", "n1"] }), "");
    await until("n2 knows it", async () => (await runCli(["logs", "store/api", ...at(n2)])).out !== "");
    const workloadId = (await engines.n1.list()).find(({ image }) => image === "store:1")!.id;
    proxies.n2.requestLog.push(
      requestEntry({ service: "store/web", workloadId, id: "a", atMs: 1_000, path: "/\x1b[2J" }),
      requestEntry({ service: "store/api", workloadId: "", slot: 0, id: "c", atMs: 3_000, status: 503 }),
      requestEntry({ service: "blog/web", id: "other" }),
    );
    proxies.n1.requestLog.push(
      requestEntry({ service: workloadId, workloadId, slot: 0, id: "b", atMs: 2_000 }),
    );
    const { out, err, code } = await logs("--requests", "store");
    assert.deepEqual([err, code], ["", 0]);
    assert.deepEqual(out.trimEnd().split("\n").map((line) => line.split(/ {2,}/).join("|")), [
      "TIME|STATUS|DURATION|WAITED|REPLICA|VIA|REQUEST|ID|CAUSE",
      "1970-01-01T00:00:01.000Z|502|30 ms|2 ms|store/web.1|n2|GET shop.test/?[2J|a|it broke",
      "1970-01-01T00:00:02.000Z|502|30 ms|2 ms|store/web.1|n1|GET shop.test/|b|it broke",
      "1970-01-01T00:00:03.000Z|503|30 ms|2 ms|store/api|n2|GET shop.test/|c|it broke",
    ]);
    assert.equal(await requests("store/web"), "a,b");
    assert.equal(await requests(workloadId), "a,b");
    assert.equal(await requests("store", "--tail", "1"), "c");
    assert.equal(
      await requests("store", "--since", "1970-01-01T00:00:02Z", "--until", "1970-01-01T00:00:02Z"),
      "b",
    );
    assert.match((await logs("--requests", "store/wob")).err, /has the services web, api/);
    assert.match(
      (await logs("--requests", "store", "blog")).err,
      /give one application, service or workload/,
    );
    assert.match((await logs("--requests", "-f", "store")).err, /cannot be used with/);

    assert.equal(await problemOf(apps.remove({ application: "store" })), "");
    assert.equal(await deploy("store", { web: ["store:1", "n1"] }), "");
    assert.equal(
      (await logs("--requests", "store")).err,
      'hypercore: Found no failed or slow requests of "store"\n',
    );
    assert.equal(await problemOf(apps.remove({ application: "store" })), "");
  });

  await t.step("a resumed call repeats no line, and has those of replicas that came and went", async () => {
    const leave = new AbortController(), client = clientOf(n1, LogService);
    const request = { names: ["shop/web"], follow: true }, resume = { followingMs: 0n, positions: {} };
    for await (const { event } of client.read(request, { signal: leave.signal })) {
      if (event.case === "lines") {
        Object.assign(resume.positions, { [event.value.workloadId]: event.value.position });
      }
      if (event.case !== "following") continue;
      resume.followingMs = event.value.atMs;
      break;
    }
    leave.abort();
    await write(engines.n2, "web:2", "unseen\n");
    assert.equal(await deploy("shop", { web: ["web:3", "n3"], db: ["db:1", "n1"] }), "");
    await until("the old replica is gone", async () => await running(engines.n2) === "");
    const responses = await Array.fromAsync(client.read({ ...request, follow: false, resume }));
    const lines = responses.flatMap(({ event }) =>
      event.case === "lines" ? new TextDecoder().decode(event.value.data) : []
    );
    assert.deepEqual(lines, ["unseen\n", "web:3 on n3\n"]);
  });

  await t.step("a follower gets the lines of a node that returns, and of later replicas", async () => {
    await stopThird();
    const once = await logs("shop/web", "-n", "1");
    assert.equal(once.err, "hypercore: The log of shop/web.1 on n3 is missing: the node is down\n");
    assert.equal(once.code, 1);
    const { seen, ended } = follow("shop/web", "-n", "1", "--no-log-prefix");
    await until("it follows", () => seen.out === "unseen\n");
    third = await startThird();
    await until("it has the missing line", () => seen.out.includes("web:3"));
    await stopThird();
    await write(engines.n3, "web:3", "meanwhile\n");
    third = await startThird();
    await until("it has reconnected", () => seen.out.includes("meanwhile"));
    assert.equal(await deploy("shop", { web: ["web:4", "n2"], db: ["db:1", "n1"] }), "");
    await until("it has the new replica", () => seen.out.includes("web:4"));
    await until("the old replica is gone", async () => await running(engines.n3) === "");
    await stopThird();
    await problemOf(apps.remove({ application: "shop" }));
    assert.equal((await ended).out, "unseen\nweb:3 on n3\nmeanwhile\nweb:4 on n2\n");
  });

  await t.step("the removal of an application deletes its logs, also on a node that was down", async () => {
    await until("they are deleted", () => kept(engines.n1).length + kept(engines.n2).length === 0);
    assert.match((await logs("shop")).err, /Cannot find workload "shop"/);
    assert.equal(await deploy("shop", { web: ["other:1", "n1"] }), "");
    // As long as they exist, they are not those of the new application.
    engines.n3.removeLogs = () => Promise.resolve();
    assert.equal(kept(engines.n3).length, 2);
    third = await startThird();
    assert.equal((await logs("shop")).out, "other:1 on n1\n");
    Reflect.deleteProperty(engines.n3, "removeLogs");
    await problemOf(apps.scale({ application: "shop", replicas: { web: 0 } }));
    await until("n3 has deleted them", () => kept(engines.n3).length === 0);
    assert.equal((await logs("shop")).out, "other:1 on n1\n");
  });

  await t.step("following a job ends with the job, although other services run on", async () => {
    const template = { node: "n2", memory: 64, restart: "no", health: { test: ["CMD", "true"] } };
    const services = ["good", "bad", "server"]
      .map((name) => ({ name, template: { ...template, imageRef: `${name}:1` } }));
    assert.equal(await problemOf(apps.deploy({ application: { name: "jobs", services } })), "");
    const exit = async (image: string, code: number) => {
      await write(engines.n2, image, "last words\n");
      engines.n2.exit((await engines.n2.list()).find((each) => each.image === image)!.id, code);
    };
    for (const [name, exitCode] of [["good", 0], ["bad", 3]] as const) {
      const { seen, ended } = follow(`jobs/${name}`, "--no-log-prefix");
      await until("it follows", () => seen.out !== "");
      await exit(`${name}:1`, exitCode);
      for (const { out, code } of [await ended, await follow(`jobs/${name}`, "--no-log-prefix").ended]) {
        assert.deepEqual([out, code], [`${name}:1 on n2\nlast words\n`, 0]);
      }
    }
    const { seen, ended } = follow("jobs");
    await until("it follows", () => seen.out.includes("server:1"));
    await exit("server:1", 0);
    assert.match((await ended).out, /jobs\/server\.1 \| last words\n$/);
    await problemOf(apps.remove({ application: "jobs" }));
  });

  await t.step("a single workload has the lines of each node that it was on", async () => {
    await n1.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "one:1",
      name: "one",
      memory: 64,
      node: "n2",
    });
    const { seen, ended } = follow("one");
    let expected = "one:1 on n2\n";
    await until("it follows", () => seen.out === expected);
    for (const to of ["n3", "n2", "n1"]) {
      await Array.fromAsync(clientOf(n1, ClusterAdminService).move({ id: "one", to, minUptimeMs: 0 }));
      expected += `one:1 on ${to}\n`;
      await until(`it has the line of ${to}`, () => seen.out === expected);
    }
    await until("all are listed", async () => (await logs("one")).out === expected);
    await n1.running.calls.stop("one");
    assert.deepEqual([(await ended).out, (await ended).code], [expected, 0]);
    assert.equal((await logs("one")).out, expected);
  });

  await t.step("a resumed call misses no line if the workload has a new container on that node", async () => {
    const spawn = { imageRef: "back:1", name: "back", memory: 64, node: "n2" };
    await n1.call("cluster.services.api.ClusterService/Spawn", spawn);
    const resume = { followingMs: BigInt(Date.now()), positions: {} as Record<string, string> };
    const read = async (request: { resume?: typeof resume }) =>
      (await Array.fromAsync(clientOf(n1, LogService).read({ names: ["back"], ...request })))
        .flatMap(({ event }) => event.case === "lines" ? event.value : []);
    const [{ workloadId: id, position }] = await read({});
    resume.positions[id] = position;
    await write(engines.n2, "back:1", "unseen\n");
    for (const [from, to] of [["n2", "n3"], ["n3", "n2"]] as const) {
      await Array.fromAsync(clientOf(n1, ClusterAdminService).move({ id, to, minUptimeMs: 0 }));
      await until(`it has left ${from}`, async () => !(await running(engines[from])).includes("back:1"));
    }
    const texts = (chunks: { data: Uint8Array }[]) =>
      chunks.map(({ data }) => new TextDecoder().decode(data));
    assert.deepEqual(texts(await read({ resume })), ["unseen\n", "back:1 on n3\n", "back:1 on n2\n"]);
    // An agent that follows the log reconnects with this call.
    const chunks = await Array.fromAsync(clientOf(n1, WorkloadService).streamLogs({ id, after: position }));
    assert.deepEqual(texts(chunks), ["unseen\n", "back:1 on n2\n"]);
    await n1.running.calls.stop(id);
  });

  await t.step("the log of a workload's first update is kept if that fails", async () => {
    await n1.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "two:1",
      name: "two",
      ports: { 8080: 80 }, // so that it keeps running beside its successor
      memory: 64,
      node: "n1",
      health: { test: ["CMD", "true"] },
    });
    const create = engines.n1.create;
    engines.n1.create = async (spec, options) => {
      await create(spec, options);
      await engines.n1.remove(spec.id);
      throw new RuntimeError("invalid", "Cannot start it", { isWhole: true });
    };
    assert.match((await problemOf(apps.update({ id: "two", imageRef: "two:2" })))!, /Cannot start it/);
    engines.n1.create = create;
    assert.equal((await logs("two")).out, "two:1 on n1\ntwo:2 on n1\n");
  });

  await t.step("a follower ends at a given time", async () => {
    const { code, out } = await logs("-f", "--until", new Date().toISOString(), "blog");
    assert.deepEqual([code, out], [0, "blog/web.1 | blog:1 on n1\n"]);
  });
});
