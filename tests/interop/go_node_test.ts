import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:http";
import { text } from "node:stream/consumers";
import { create, type DescMessage, type MessageInitShape } from "@bufbuild/protobuf";
import { createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-node";
import { withFields } from "../support/upstream_request.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { encodeClusterMessage, unwrap } from "../../agent/rpc/cluster_messages.ts";
import { startNodes } from "../cluster/nodes.ts";
import { openProxy } from "../../agent/proxy/mod.ts";
import vectors from "../../gossip/testdata/vectors.json" with { type: "json" };
import {
  ClusterEvent,
  ClusterService,
  ErrorResponseSchema,
  NodeSchema,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
  VmStopRequestSchema,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { freePort } from "../support/free_port.ts";
import { GoNode, listed } from "./go_node.ts";
import { until } from "../support/until.ts";

const SPAWN = "cluster.services.api.ClusterService/Spawn";
const STOP = "cluster.services.api.ClusterService/Stop";
const LOGS = "cluster.services.api.ClusterService/Logs";

function message<S extends DescMessage>(event: ClusterEvent, schema: S, fields: MessageInitShape<S>) {
  return encodeClusterMessage(event, schema, create(schema, fields));
}

/** Returns the page of a host name from the proxy on 127.0.0.2; undefined while its port is closed. */
async function page(port: number, host: string): Promise<string | undefined> {
  try {
    const request = get({ host: "127.0.0.2", port, headers: { host }, agent: false });
    const [response] = await once(request, "response");
    return await text(response);
  } catch {
    return undefined;
  }
}

function captured(name: string): Uint8Array {
  return Uint8Array.fromHex(vectors.find((vector) => vector.name === name)!.hex!);
}

Deno.test("rule 9a: Go nodes and ours spawn and stop by query and exchange states", async (t) => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  await using go = await GoNode.join(n1, "go");
  const api = `127.0.0.1:${n1.running.apiAddress.port}`;
  const states = { ours: "", theirs: "" };
  const idOf = ({ cluster }: typeof n1.running) => cluster.membership.self.id;
  await until("n2 sees it too", () => n2.running.cluster.core.nodes().some(({ name }) => name === "go"));
  /** State versions of n1 and n2 at the time when both know the Go node. */
  const early = new Map([n1, n2].map(({ running }) => [idOf(running), running.cluster.core.version.version]));

  await t.step("a dry run by query returns an offer and starts nothing", async () => {
    const answer = await go.ask(
      "n1",
      message(ClusterEvent.SPAWN, VmSpawnRequestSchema, {
        cores: 1,
        memory: 64,
        imageRef: "web:1",
        dryRun: true,
      }),
    );
    assert.equal(answer.event, ClusterEvent.SPAWN);
    assert.equal(unwrap(answer, VmSpawnResponseSchema)?.id, "");
    assert.deepEqual(listed(n1).size, 0);
  });

  await t.step("a captured spawn query starts the workload, which every node lists", async () => {
    const answer = await go.ask("n1", captured("hypercore-clustermessage-spawn"));
    const { id, url } = unwrap(answer, VmSpawnResponseSchema)!;
    assert.match(id, /^[0-9a-f]{12}$/);
    assert.match(url, new RegExp(`${id}\\.example\\.com`));
    states.ours = id;
    await until("n2 lists it", () => listed(n2).get(id) === "n1");
    assert.deepEqual((await n1.engine.list()).map((each) => each.id), [id]);
  });

  await t.step("the Go node receives our states as fragments", async () => {
    await until("a fragment names it", () => go.told("n1")?.includes(states.ours) ?? false);
    const fragment = go.fragments.findLast(({ node }) => node?.id === "n1")!;
    const { imageRef, ports } = fragment.workloads[0].sourceRequest!;
    assert.deepEqual([imageRef, ports], ["docker.io/library/nginx:latest", { 8080: 80 }]);
  });

  await t.step("a query that cannot be satisfied is answered with the reason", async () => {
    const huge = await go.ask(
      "n1",
      message(ClusterEvent.SPAWN, VmSpawnRequestSchema, { cores: 1, memory: 1 << 30, imageRef: "web:1" }),
    );
    assert.equal(huge.event, ClusterEvent.ERROR);
    assert.match(unwrap(huge, ErrorResponseSchema)!.error, /memory/);
    const job = { imageRef: "web:1", job: { application: "shop" } };
    const posing = await go.ask("n1", message(ClusterEvent.SPAWN, VmSpawnRequestSchema, job));
    assert.match(unwrap(posing, ErrorResponseSchema)!.error, /only members start those of applications/);
    const bad = await go.ask("n1", message(ClusterEvent.SPAWN, VmStopRequestSchema, { id: "x" }));
    assert.match(unwrap(bad, ErrorResponseSchema)!.error, /its content does not match its kind/);
    const garbage = await go.ask("n1", Uint8Array.of(0xff, 0xff, 0xff));
    assert.match(unwrap(garbage, ErrorResponseSchema)!.error, /Cannot read a cluster message/);
  });

  await t.step("a stop by query applies everywhere and appears in the fragments", async () => {
    const stop = message(ClusterEvent.STOP, VmStopRequestSchema, { id: states.ours });
    const answer = await go.ask("n1", stop);
    assert.equal(answer.event, ClusterEvent.STOP);
    assert.notEqual(unwrap(answer, NodeSchema), undefined);
    await until("n2 lists it no more", () => !listed(n2).has(states.ours));
    await until("the Go node is told", () => go.told("n1")?.length === 0);
  });

  await t.step("workloads in a Go node's fragments are listed until they disappear", async () => {
    for (let n = 1; n <= 25; n++) {
      go.workloads.set(
        `many-${n}`,
        create(VmSpawnRequestSchema, { imageRef: "web:1", cores: 1, memory: 64 }),
      );
    }
    go.broadcast();
    const names = [...go.workloads.keys()];
    await until("n1 and n2 list all", () => {
      return [n1, n2].every((node) => names.every((id) => listed(node).get(id) === "go"));
    });
    for (const id of names.slice(1)) go.workloads.delete(id);
    go.broadcast();
    // Both, because a state has no version: one that arrives after the next step's stop would undo it.
    await until("both list the one that is left", () => [n1, n2].every((node) => listed(node).size === 1));
  });

  await t.step("the Go node's last workload, stopped by a query of its kind, is listed no more", async () => {
    const stop = message(ClusterEvent.STOP, VmStopRequestSchema, { id: "many-1" });
    // Like the original: the query goes to all nodes including the sender, whose next state is empty.
    await go.serf.query("hypercore_query", { payload: stop, timeoutMs: 1_000 });
    assert.equal(go.workloads.size, 0);
    await until("both list none", () => [n1, n2].every((node) => listed(node).size === 0));
  });

  await t.step(
    "a workload is placed on the Go node by query and listed",
    async () => {
      const answer = await n1.call(SPAWN, {
        imageRef: "web:2",
        node: "go",
        cores: 1,
        memory: 64,
        env: ["A=b"],
        runtime: "runc",
        group_id: "g-2",
        ports: { 8080: 80 },
      });
      assert.deepEqual([answer.id, answer.node], ["go-1", "go"]);
      states.theirs = "go-1";
      assert.deepEqual(go.asked.map(({ dryRun }) => dryRun), [true, false]);
      const { imageRef, env, ports } = go.workloads.get("go-1")!;
      assert.deepEqual([imageRef, env, ports], ["web:2", ["A=b"], { 8080: 80 }]);
      assert.deepEqual(go.asked[1].$unknown, withFields({}, { 8: "g-2" }).$unknown);
      await until("n2 lists it", () => listed(n2).get("go-1") === "go");
    },
  );

  await t.step("the Go node gets no request with a field that it would ignore", async () => {
    const asked = go.asked.length;
    const requests = { runtime: { name: "runsc" }, args: ["serve"], disk_bytes: 1 << 30, name: "web" };
    for (const [field, value] of Object.entries(requests)) {
      const request = { imageRef: "web:3", [field]: value };
      await assert.rejects(n1.call(SPAWN, { ...request, node: "go" }), new RegExp(`would ignore "${field}"`));
      await n1.call(SPAWN, { ...request, dryRun: true }).catch(() => {}); // only the queries matter
    }
    await assert.rejects(
      n1.call(SPAWN, { imageRef: "web:3", runtime: "firecracker", node: "go" }),
      /"runtime"/,
    );
    assert.equal(go.asked.length, asked);
    const { code, err } = await runCli(["spawn", "web:3", "--node", "go", "--dry-run", "--api", api]);
    assert.equal(code, 0, err);
  });

  await t.step("upstream's fields are honoured or rejected, and never published", async () => {
    const n1Client = createClient(
      ClusterService,
      createConnectTransport({ baseUrl: `http://${api}`, httpVersion: "1.1" }),
    );
    const spawn = (fields: Record<number, string>) => n1Client.spawn(withFields({ node: "n1" }, fields));
    const ask = (fields: Record<number, string>) =>
      go.ask("n1", encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnRequestSchema, withFields({}, fields)));
    await assert.rejects(spawn({ 99: "x" }), /Cannot accept field 99/);
    assert.match(unwrap(await ask({ 99: "x" }), ErrorResponseSchema)!.error, /Cannot accept field 99/);
    await assert.rejects(spawn({ 7: "kata" }), /"runc" or "firecracker"/);
    // The engine of these nodes may reject a microVM, but must not start a container instead.
    await spawn({ 7: "firecracker" }).catch(() => {});
    await ask({ 7: "firecracker" });
    for (const { id, runtime } of await n1.engine.list()) {
      assert.equal(runtime, "vm");
      await n1.call(STOP, { id });
    }

    const { id } = await spawn({ 7: "runc", 8: "g-1", 9: "worker" });
    const find = (workloads: WorkloadState[]) => workloads.find((each) => each.id === id);
    const fieldsOf = ({ ip, swarmId, role }: WorkloadState) => [ip, swarmId, role];
    const told = () => find(go.fragments.flatMap(({ workloads }) => workloads));
    await until("n2 and the Go node have it", () => listed(n2).has(id) && told() !== undefined);
    const published = find(n1.running.cluster.core.list().map(({ workload }) => workload))!;
    assert.deepEqual(fieldsOf(published), ["", "", ""]);
    assert.deepEqual(published.sourceRequest!.$unknown ?? [], []);
    for (
      const state of [told()!, find(n1.running.calls.list().states.flatMap(({ workloads }) => workloads))!]
    ) {
      assert.deepEqual(fieldsOf(state), [published.address, "g-1", "worker"]);
    }
    await n1.call(STOP, { id });
  });

  await t.step("a refusal of the Go node is reported to the caller", async () => {
    go.refusal = "no room at all";
    await assert.rejects(n1.call(SPAWN, { imageRef: "web:3", node: "go" }), /go.*no room at all/s);
    go.refusal = "";
  });

  await t.step("a call that the Go node does not answer fails with the reason", async () => {
    await assert.rejects(
      n1.call(LOGS, { id: "go-1" }),
      /node "go": it runs the upstream Go version of Hypercore/,
    );
  });

  await t.step("a workload of the Go node can be stopped through any of our nodes", async () => {
    assert.equal((await n2.call(STOP, { id: states.theirs })).id, "go");
    assert.equal(go.workloads.size, 0);
    for (const node of [n1, n2]) {
      await until(`${node.name} lists it no more`, () => !listed(node).has(states.theirs));
    }
  });

  await t.step("the Go node receives nothing that it would take for a state and cannot read", () => {
    // Ignores events sent before both nodes knew the Go node.
    const late = go.unreadable.filter(({ nodeId, version }) => version > (early.get(nodeId) ?? 0n));
    assert.deepEqual(late, []);
    for (const { running } of [n1, n2]) {
      assert(running.cluster.core.version.version > early.get(idOf(running))!);
    }
  });
});

Deno.test("rule 9a: a Go node's workload is served by our nodes too", async () => {
  const port = freePort();
  // Like the original, the Go node serves workloads on their host ports, selected by the first label of the
  // Host header.
  await using _served = Deno.serve({ hostname: "127.0.0.1", port, onListen() {} }, (request) => {
    return new Response(`from ${request.headers.get("host")?.split(".")[0]}`);
  });
  await using proxy = await openProxy({
    bindHosts: ["127.0.0.2"],
    workers: 1,
    log: silentLog,
  });
  await using cluster = await startNodes(["n1"], () => ({ parts: { proxy } }));
  await using go = await GoNode.join(cluster.nodes[0], "go");
  go.workloads.set(
    "go-1",
    create(VmSpawnRequestSchema, { cores: 1, memory: 64, imageRef: "web:1", ports: { [port]: 80 } }),
  );
  go.broadcast();
  await until("n1 serves it", async () => await page(port, "go-1.example.com") === "from go-1");
});
