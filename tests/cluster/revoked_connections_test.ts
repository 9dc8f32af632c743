import assert from "node:assert/strict";
import { ClusterSecrets } from "../../agent/cluster/members/cluster_secrets.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { RawConnection } from "../../agent/proxy/testing/support.ts";
import { until } from "../support/until.ts";
import { clientsWith, credentialsOf, dialHop, realProxy } from "./intruder.ts";
import { startNodes } from "./nodes.ts";

/** Frames of yamux: a ping with the value 7, its answer, and the announcement that the session ends. */
const PING = "\0\x02\0\x01\0\0\0\0\0\0\0\x07";
const PONG = "\0\x02\0\x02\0\0\0\0\0\0\0\x07";
const GO_AWAY = "\0\x03\0\0\0\0\0\0";

Deno.test("a revocation ends the connections of its node, and of no other", async () => {
  await using proxy = await realProxy();
  await using cluster = await startNodes(["n1", "n2", "n3"], (name) => ({
    isEnrolled: true,
    cluster: { key: new Uint8Array(32) },
    parts: name === "n1" ? { proxy } : {},
  }));
  const [n1, n2, n3] = cluster.nodes;
  const { all: secrets } = await ClusterSecrets.open(n1.dataDir);
  const spawn = { imageRef: "web:1", node: "n1" };
  const { id } = await n1.call("cluster.services.api.ClusterService/Spawn", spawn);
  await using stack = new AsyncDisposableStack();
  const [honest, revoked] = await Promise.all([n2, n3].map(async (node) => {
    const hop = stack.use(new RawConnection((await dialHop(await credentialsOf(node), n1))!));
    const calls = stack.use(clientsWith(secrets, n1, node)).client(
      WorkloadService,
      n1.identity.nodeId,
    );
    const peer = { hop, calls, events: 0, hasEnded: false };
    void (async () => {
      for await (const _ of calls.watchEvents({})) peer.events++;
    })().catch(() => {}).finally(() => peer.hasEnded = true);
    return peer;
  }));
  const getsEvent = (peer: typeof honest) => {
    const { events } = peer;
    return until("an event arrives on the open call", async () => {
      await n1.call("hypercore.v1.WorkloadService/Restart", { id });
      return peer.events > events;
    });
  };
  for (const peer of [honest, revoked]) await getsEvent(peer);

  await n1.call("hypercore.v1.ClusterAdminService/Revoke", { node: "n3" });
  await n1.call("hypercore.v1.ClusterAdminService/ManageKeys", { operation: "rotate" });
  await revoked.hop.rest().catch((error) => assert(error instanceof Deno.errors.UnexpectedEof, error));
  await until("its open call has ended", () => revoked.hasEnded);

  // The client has only the first secret, so it could not connect again.
  await honest.calls.inspect({ id: String(id) });
  await getsEvent(honest);
  // Waits until the workers have the latest settings.
  await proxy.setChallenges(new Map());
  await honest.hop.send(PING);
  assert(!(await honest.hop.until(new RegExp(PONG))).includes(GO_AWAY));
});
