import assert from "node:assert/strict";
import { Code, type ConnectError, createClient } from "@connectrpc/connect";
import { createGrpcTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { AuditService } from "../../proto/gen/hypercore/v1/audit_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { AUDIT_FILE } from "../../agent/api/audit/audit_log.ts";
import { MAX_RECORDED_BURST } from "../../agent/api/call_limits.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { local, workload } from "../../agent/cluster/core/testing.ts";
import { until } from "../support/until.ts";
import { startNodes, type TestNode } from "./nodes.ts";

const TOKEN = "a-token-for-the-audit-test";
const SECRET = "hunter2";

Deno.test("each node records who did what, also through other nodes", async (t) => {
  await using stack = new AsyncDisposableStack();
  const { nodes: [n1, n2] } = stack.use(
    await startNodes(["n1", "n2"], () => ({ parts: { token: TOKEN } })),
  );
  const baseUrl = `http://127.0.0.1:${n1.running.apiAddress.port}`;
  const sessionManager = new Http2SessionManager(baseUrl);
  stack.defer(() => sessionManager.abort());
  const transport = createGrpcTransport({ baseUrl, sessionManager });
  const headers = { authorization: `Bearer ${TOKEN}` };
  const audits = createClient(AuditService, transport);
  const read = async (request: { node?: string } = {}) => {
    const { entries, missing } = await audits.read(request, { headers });
    assert.deepEqual(missing, {});
    // On a slow machine, a stream also has an entry for its start.
    return entries.filter(({ result }) => result !== "started").map((
      { node, who, via, from, call, object, result },
    ) => [node, who, via, from === "127.0.0.1" ? "" : from, call, object, result].join("|"));
  };
  const http = async (node: TestNode, path: string, init: RequestInit = {}) => {
    const { port } = node.running.httpAddress;
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { headers, ...init });
    return (await response.json()).response;
  };
  const { id } = await http(n1, "/spawn", {
    method: "POST",
    headers: { ...headers, "content-type": "application/json" },
    body: JSON.stringify({ image_ref: "web:1", name: "web", node: "n2", env: [`PASSWORD=${SECRET}`] }),
  });

  await t.step("a spawn and an exec on another node", async () => {
    const start = { id: "web", args: ["echo", SECRET], env: [`PASSWORD=${SECRET}`] };
    const requests = async function* () {
      yield await Promise.resolve({ request: { case: "start" as const, value: start } });
    };
    for await (const _ of createClient(WorkloadService, transport).exec(requests(), { headers }));
    assert.deepEqual(
      (await read()).sort(),
      [
        `n1|local|||/spawn|web ${id}|ok`,
        `n1|local|||WorkloadService/Exec|web|ok`,
        `n2|local|n1||PeerService/Place|${id}|ok`,
        `n2|local|n1||WorkloadService/Exec|${id}|ok`,
      ].sort(),
    );
  });

  await t.step("failed calls and refused tokens", async () => {
    await assert.rejects(audits.read({}, { headers: { authorization: "Bearer wrong" } }), { code: 16 });
    await assert.rejects(audits.read({}), { code: 16 });
    await http(n1, "/stop?id=nothing");
    assert.deepEqual((await read({ node: "n1" })).slice(2), [
      "n1|-|||token||unauthenticated",
      "n1|local|||/stop||400",
    ]);
  });

  await t.step("a stop through another node", async () => {
    await http(n1, "/stop?id=web");
    assert.equal((await read({ node: "n2" })).at(-1), `n2|local|n1||ClusterService/Stop|${id}|ok`);
  });

  const clientCalled = async (name: string) => {
    const { token } = await createClient(TokenService, transport).create(
      { name, role: "operate" },
      { headers },
    );
    return { headers: { authorization: `Bearer ${token}` } };
  };
  const failedExec = (id: string, client: { headers: HeadersInit }): Promise<ConnectError> =>
    createClient(WorkloadService, transport).execSync({ id, args: ["true"] }, client)
      .then(() => assert.fail("the workload exists"), (error) => error);

  await t.step("identical calls do not use up a token's limit, and are all counted", async () => {
    const [client, length] = [await clientCalled("busy"), MAX_RECORDED_BURST + 50];
    for (let i = 0; i < length; i++) assert.equal((await failedExec("none", client)).code, Code.NotFound);
    const { entries } = await audits.read({ node: "n1" }, { headers });
    const counts = entries.filter(({ who }) => who === "busy").map(({ count }) => count);
    assert.equal(counts.reduce((sum, count) => sum + count), length);
  });

  await t.step(
    "beyond the limit, each protocol says when to retry, and a stop is still accepted",
    async () => {
      const client = await clientCalled("flood");
      const post = (path: string, init: RequestInit) =>
        fetch(`http://127.0.0.1:${n1.running.httpAddress.port}${path}`, {
          ...init,
          headers: { ...client.headers, "content-type": "application/json" },
        }).then(async (response) => (await response.body?.cancel(), response));
      const calls = [
        async (id: string) => (await failedExec(id, client)).metadata,
        async (id: string) => (await post(`/files?id=${id}&path=/a`, {})).headers,
        async (id: string) =>
          (await post("/hypercore.v1.WorkloadService/ExecSync", {
            method: "POST",
            body: JSON.stringify({ id }),
          })).headers,
      ];
      let count = 0;
      for (const call of calls) {
        let wait: string | null;
        while ((wait = (await call(`none-${count++}`)).get("retry-after")) === null) {
          assert(count < 2 * MAX_RECORDED_BURST, "no call is refused");
        }
        assert.match(wait, /^[1-9]\d*$/);
      }
      assert.equal((await post("/stop?id=none", { method: "POST" })).status, 400);
    },
  );

  for (const { dataDir } of [n1, n2]) {
    const text = await Deno.readTextFile(`${dataDir}/${AUDIT_FILE}`);
    assert(!text.includes(SECRET) && !text.includes(TOKEN));
  }
});

Deno.test("a member that ends another node's workload by gossip is recorded there", async () => {
  await using cluster = await startNodes(["n1", "n2"], () => ({ isEnrolled: true }));
  const [n1, n2] = cluster.nodes;
  const spawn = async () => {
    const { id } = await n1.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "web:1",
      node: "n1",
    });
    return String(id);
  };
  const [stopped, replaced] = [await spawn(), await spawn()];
  const { core } = n2.running.cluster;
  await until("n2 lists them", () => core.list().length === 2);
  // A modified agent claims in its state that one workload was stopped, and that it runs a later generation of the other.
  core.tombstone(Date.now(), { id: stopped, generation: 1n });
  const claimed = local([workload(replaced, { generation: 9n })]);
  const publish = core.localChanged.bind(core);
  core.localChanged = (nowMs) => publish(nowMs, claimed);
  n2.running.placement.evictions.presenceOf = () => "serving";
  n2.running.placement.local.changed();
  await until("n1 has ended them", async () => (await n1.engine.list()).length === 0);
  const entries = await until("both are recorded", () => {
    const lines = Deno.readTextFileSync(`${n1.dataDir}/${AUDIT_FILE}`).trim().split("\n");
    const found = lines.map((line) => JSON.parse(line)).filter(({ from }) => from === "gossip");
    return found.length >= 2 ? found : undefined;
  });
  const common = { who: `node/${n2.identity.nodeId}`, from: "gossip", result: "ok" };
  assert.deepEqual(entries.map(({ at: _, ...rest }) => rest).sort((a, b) => a.call.localeCompare(b.call)), [
    { ...common, call: "state/end-duplicate", object: replaced },
    { ...common, call: "state/end-stopped", object: stopped },
  ]);
});
