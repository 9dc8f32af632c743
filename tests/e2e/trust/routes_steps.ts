import assert from "node:assert/strict";
import { ANN, basic } from "../../../agent/proxy/testing/users.ts";
import { TestLan } from "../../support/lan.ts";
import { localRequest } from "../../support/local_request.ts";
import { IMAGE, type Steps } from "./trust_cluster.ts";

/** A service that answers with its name at `/` and `/desk/`. It runs on n2, so that n1 must forward. */
function service(name: string, keys: object) {
  return {
    image: IMAGE,
    command: [
      "sh",
      "-c",
      `mkdir /www/desk; echo ${name} | tee /www/index.html >/www/desk/index.html; exec httpd -f -p 8080 -h /www`,
    ],
    ports: ["8080"],
    healthcheck: { test: "true", interval: "1s" },
    stop_grace_period: "0s",
    deploy: { placement: { constraints: ["node.hostname == n2"] } },
    ...keys,
  };
}

const OPEN = { domain: "club.example" };
const PROTECTED = {
  web: service("web", {
    "x-hypercore": { routes: [OPEN, { ...OPEN, path: "/desk", basic_auth: ANN }] },
    labels: {
      "traefik.http.routers.desk.rule": "PathPrefix(`/desk`)",
      "traefik.http.middlewares.staff.basicauth.users": "bob:{SHA}label-marker",
    },
  }),
  api: service("api", {
    "x-hypercore": {
      routes: [
        { domain: "club.example", path: "/api", strip: true, allow: [TestLan.address(3)] },
        { domain: "club.example", path: "/lan", strip: true, allow: [`${TestLan.address(0)}/24`] },
      ],
    },
  }),
};

export const steps: Steps = async (test, trust) => {
  const { agents, agents: [n1, n2], cluster, stranger } = trust;
  const fileOf = (name: string, services: object) => {
    const file = `${n1.dir}/${name}.yaml`;
    Deno.writeTextFileSync(file, JSON.stringify({ name, services }).split("$").join("$$"));
    return file;
  };
  const get = async (node: number, path: string, headers = {}, from = stranger) => {
    const request = {
      address: TestLan.address(node),
      port: 80,
      path,
      headers: { host: "club.example", ...headers },
    };
    const { status, text } = await localRequest(from, request);
    return status === 200 ? text.trim() : status;
  };
  const untilAll = (path: string, expected: string | number) =>
    cluster.until(`each node answers ${path} with ${expected}`, async () => {
      return (await Promise.all(agents.map((_, node) => get(node, path)))).every((each) => each === expected);
    });
  let plan = "";

  await test.step("an update protects a path on every node, and closes the other ways to it", async () => {
    await n1.ok(
      "deploy",
      "-f",
      fileOf("club", { web: service("web", { "x-hypercore": { domains: [OPEN.domain] } }) }),
    );
    await untilAll("/desk/", "web");
    const replicaIds = async () =>
      (await n2.list()).filter(({ name }) => /^club\//.test(`${name}`)).map(({ id }) => id);
    const earlier = await replicaIds();
    const { code, out, err } = await n1.cli(["deploy", "-f", fileOf("club", PROTECTED)]);
    assert.equal(code, 0, plan = out + err);
    assert.match(plan, /http:\/\/club.example\/api/);
    await untilAll("/desk/", 401);
    await untilAll("/api/", "api");
    const ids = [...earlier, ...await replicaIds()];
    for (const node of [0, 1]) {
      assert.equal(await get(node, "/"), "web");
      assert.equal(await get(node, "/x/../desk/", { authorization: basic("ann:sesame") }), "web");
      assert.equal(await get(node, "/api/", { "x-forwarded-for": TestLan.address(3) }, agents[2].host), 403);
      for (const name of ["club", "club--web", "club--api", ...ids]) {
        assert.equal(await get(node, "/desk/", { host: `${name}.example.com` }), 404, `${name}`);
      }
    }
  });

  await test.step("a workload passes an allow list for the nodes' network at no node", async () => {
    await untilAll("/lan/", "api");
    const requests = agents.map((_, node) =>
      `wget -qO- --header "Host: club.example" http://${TestLan.address(node)}/lan/ 2>&1`
    );
    const { out } = await n2.cli(["exec", trust.neighbor, "sh", "-c", requests.join("; ")]);
    assert.deepEqual(out.match(/403|api/g), ["403", "403", "403"]);
    assert.equal(await get(0, "/lan/", {}, n1.host), "api");
  });

  await test.step("the proxy of each node follows the cluster's trusted proxies at once", async () => {
    const statuses = () =>
      Promise.all(agents.map((_, node) => get(node, "/api/", { "x-forwarded-for": "203.0.113.9" })));
    await n2.ok("settings", "set", "trusted-proxy", TestLan.address(3));
    assert.deepEqual(await statuses(), [403, 403, 403]);
    await n1.ok("settings", "unset", "trusted-proxy");
    assert.deepEqual(await statuses(), ["api", "api", "api"]);
  });

  await test.step("no answer of the API has a hash", async () => {
    const commands = [["inspect", "club/web.1", "--json"], ["list", "--json"], ["apps", "club", "--json"]];
    const texts = await Promise.all([
      ...commands.map((args) => n2.ok(...args)),
      n2.call("cluster.services.api.ClusterService/List").then(({ text }) => text),
    ]);
    assert.match(texts[0], /\/desk/);
    for (const text of [plan, ...texts]) assert(!text.includes(ANN.slice(-20)), text);
    assert.doesNotMatch(plan, /label-marker/);
  });

  await test.step("no file of a node has the value of a label", async () => {
    const filesWith = async ({ host, dataDir, stateDir }: typeof n1, text: string) => {
      const args = [
        "-rlF",
        "--devices=skip",
        "--exclude=reserve",
        "--exclude-dir=rootfs",
        "--",
        text,
        dataDir,
        stateDir,
      ];
      return (await host.runCommand({ program: "grep", args, timeoutMs: 60_000 })).stdout;
    };
    assert.match(await filesWith(n2, "hypercore.agent/labels"), /meta\.db/);
    for (const agent of agents) assert.equal(await filesWith(agent, "label-marker"), "");
  });

  await test.step("another application gets only a free path, and not with a scope", async () => {
    const client = await trust.client(
      "news-ci",
      "--role",
      "operate",
      "--scope",
      "news",
      "--image",
      "test/*",
      "--domain",
      "club.example",
    );
    const at = (path: string) => {
      const news = service("news", { "x-hypercore": { routes: [{ domain: "club.example", path }] } });
      return ["deploy", "--dry-run", "-f", fileOf("news", { news })];
    };
    await n1.ok(...at("/news"));
    assert.match(
      (await client.cli(n1, ...at("/news"))).err,
      /path "club.example\/news" belongs to application "club"/,
    );
    assert.match(
      (await n1.cli(at("/api/"))).err,
      /the path "club.example\/api" belongs to application "club"/,
    );
  });

  await n1.ok("remove", "club");
};
