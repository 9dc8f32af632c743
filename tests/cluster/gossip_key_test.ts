import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { IdentitySigner } from "../../agent/trust/beacon/signatures.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { encodeFragments } from "../../agent/cluster/core/broadcast/upstream_states.ts";
import { OwnState } from "../../agent/cluster/core/broadcast/own_state.ts";
import { GOSSIP, PROTOCOL_VERSION, TAG } from "../../agent/cluster/core/tags.ts";
import { local, workload } from "../../agent/cluster/core/testing.ts";
import { NAME_DISPUTE_MS, USER_EVENT_LIMIT } from "../../agent/cluster/state/serf_member.ts";
import { decodeClusterMessage, encodeClusterMessage } from "../../agent/rpc/cluster_messages.ts";
import { createSerf, type Serf } from "../../gossip/mod.ts";
import {
  ClusterEvent,
  TombstoneSchema,
  VmSpawnRequestSchema,
  VmSpawnResponseSchema,
  VmStopRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MemberRecordSchema } from "../../proto/gen/hypercore/v1/member_pb.ts";
import { NodeService } from "../../proto/gen/hypercore/v1/node_pb.ts";
import { PeerService, StateUpdateSchema } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { DEADLINE_MS, until } from "../support/until.ts";
import { forwardingKey } from "../../agent/cluster/routes/hop_port.ts";
import { PROXY_PREFIX } from "../../agent/cluster/records/core/record.ts";
import { toWire } from "../../agent/cluster/records/wire.ts";
import { RecordSchema } from "../../proto/gen/hypercore/v1/record_pb.ts";
import { clientsWith, credentialsOf, hopsWith, realProxy } from "./intruder.ts";
import { clientOf, startNodes, type TestNode, type TestNodeOptions } from "./nodes.ts";

const KEY = new Uint8Array(32).fill(1);
const SPAWN = "cluster.services.api.ClusterService/Spawn";
const PASSWORD = "hunter2";

/** Takes part in a node's gossip with the gossip key alone. */
async function joinWithKey(node: TestNode, name: string, tags: Record<string, string> = {}): Promise<Serf> {
  const { membership } = node.running.cluster;
  await using stack = new AsyncDisposableStack();
  const serf = stack.use(
    await createSerf({
      name,
      tags,
      bind: { host: "127.0.0.1", port: 0 },
      profile: "local",
      keys: [KEY],
      serf: { userEventSizeLimit: USER_EVENT_LIMIT },
    }),
  );
  const { host, port } = membership.self.address;
  await serf.retryJoin([`${host}:${port}`], { firstPauseMs: 20 });
  await until(
    `${name} takes part in gossip`,
    () => [...membership.participants().values()].some((each) => each.name === name),
  );
  stack.move();
  return serf;
}

/** Starts a workload with a password, and asserts that gossip shows the workload without the password. Returns its id. */
async function overhear(node: TestNode, stranger: Serf): Promise<string> {
  let heard = "";
  stranger.listen((event) => {
    if (event.kind === "user") heard += new TextDecoder().decode(event.payload);
  });
  const { id } = await node.call(SPAWN, { imageRef: "overheard:1", env: [`PASSWORD=${PASSWORD}`] });
  await until(
    "gossip shows the workload",
    () => [String(id), "overheard:1", "PASSWORD="].every((text) => heard.includes(text)),
  );
  assert(!heard.includes(PASSWORD));
  return String(id);
}

/** Asks a node for the environment of a workload. Returns whether it sends the password. */
async function readsEnvironment(node: TestNode, id: string): Promise<boolean> {
  await using calls = clientsWith([KEY], node);
  try {
    const { request } = await calls.client(PeerService, node.identity.nodeId).fetchRequest({ id });
    return request!.env.includes(`PASSWORD=${PASSWORD}`);
  } catch (error) {
    assert.match(String(error), /different cluster keys/);
    return false;
  }
}

/** Hands a node the announcement of an outsider's proxy. Returns whether that can then use the hop port with the gossip key. */
async function forwards(node: TestNode): Promise<boolean> {
  await using outside = await startNodes(["outsider"]);
  const [outsider] = outside.nodes;
  const record = outsider.running.records.table.get(PROXY_PREFIX + outsider.identity.nodeId)!;
  await node.running.records.merge([create(RecordSchema, toWire(record))]);
  return await hopsWith({ ...await credentialsOf(outsider), keys: [forwardingKey(KEY)] }, node);
}

/** Poses as an agent whose signed state has the tombstone of a workload. Returns whether the node ends the workload. */
async function buries(node: TestNode, id: string, stack: AsyncDisposableStack): Promise<boolean> {
  const { core, membership } = node.running.cluster;
  const identity = memoryIdentity();
  const tags = { [TAG.protocol]: PROTOCOL_VERSION, [TAG.id]: identity.nodeId };
  const poser = stack.use(await joinWithKey(node, "poser", tags));
  const own = new OwnState({
    node: { id: identity.nodeId, name: "poser", ip: "127.0.0.1" },
    agentVersion: "test",
    incarnation: 1n,
    signer: new IdentitySigner(identity),
  });
  own.update(local([]), { steadyMs: 0, wallMs: Date.now() });
  own.bury(create(TombstoneSchema, { id, generation: 1n, stoppedAtMs: BigInt(Date.now()) }), Date.now());
  const state = toBinary(StateUpdateSchema, own.whole());
  const heard = Promise.withResolvers<void>();
  stack.defer(
    membership.listen({ userEvent: (_, payload) => payload.toHex() === state.toHex() && heard.resolve() }),
  );
  poser.userEvent(GOSSIP.stateDelta, state);
  await heard.promise;
  if (!core.isStopped(id)) return false;
  await until(
    "the workload has ended",
    async () => (await node.engine.list()).every((each) => each.id !== id),
  );
  return true;
}

/**
 * Takes part in gossip with the gossip key alone, publishes a workload, tries to start one, to read and to stop others, and to use
 * the hop port; then the gossip key is rotated. Returns what had an effect.
 */
async function intrude(node: TestNode): Promise<string[]> {
  const { cluster } = node.running;
  const { id } = await node.call(SPAWN, { imageRef: "web:1" });
  await using stack = new AsyncDisposableStack();
  const stranger = stack.use(await joinWithKey(node, "stranger"));
  const overheard = await overhear(node, stranger);
  const uuid = crypto.randomUUID();
  for (const payload of encodeFragments({ name: "stranger", uuid, workloads: [workload("00000000000a")] })) {
    stranger.userEvent(GOSSIP.stateBroadcast, payload);
  }
  const heard = Promise.withResolvers<void>();
  const stop = cluster.membership.listen({ userEvent: (name) => name === "after" && heard.resolve() });
  stranger.userEvent("after", "");
  await heard.promise;
  stop();
  const ask = async (payload: Uint8Array) => {
    const answered = new AbortController();
    const answers: Uint8Array[] = [];
    await stranger.query(GOSSIP.query, {
      payload,
      timeoutMs: DEADLINE_MS,
      signal: answered.signal,
      onResponse(_from, answer) {
        answers.push(answer);
        queueMicrotask(() => answered.abort());
      },
    });
    const message = decodeClusterMessage(answers[0]);
    return !(message instanceof Error) && message.event !== ClusterEvent.ERROR;
  };
  const spawn = create(VmSpawnRequestSchema, { imageRef: "stolen:1", cores: 1, memory: 64 });
  const stopping = create(VmStopRequestSchema, { id: String(id) });
  const effects = {
    start: await ask(encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnRequestSchema, spawn)),
    stop: await ask(encodeClusterMessage(ClusterEvent.STOP, VmStopRequestSchema, stopping)),
    publish: cluster.core.list().some((copy) => copy.workload.id === "00000000000a"),
    "read the environment": await readsEnvironment(node, overheard),
    "use the hop port": await forwards(node),
    "send a tombstone": await buries(node, overheard, stack),
  };
  const images = (await node.engine.list()).length;
  assert.equal(images, Number(effects.start) + Number(!effects.stop) + Number(!effects["send a tombstone"]));
  const { keys } = await node.call("hypercore.v1.ClusterAdminService/ManageKeys", { operation: "rotate" });
  const [{ key }] = keys as { key: string }[];
  assert.deepEqual(cluster.membership.keys.map((each) => each.toBase64()), [key]);
  const isLearned = stranger.keys()!.some((each) => each.toBase64() === key);
  return Object.entries({ ...effects, "learn the new key": isLearned }).filter(([, isEffective]) =>
    isEffective
  ).map(([name]) => name);
}

Deno.test("rule 9c: gossip of nodes that are not enrolled has no effect unless allowed", async () => {
  const commands = ["start", "stop", "publish"];
  const asMember = ["read the environment", "use the hop port", "send a tombstone", "learn the new key"];
  const cases: [TestNodeOptions, string[]][] = [
    [{ parts: { keys: { ring: { keys: [KEY], isNew: false } } } }, [...commands, ...asMember]],
    [{ isEnrolled: true, cluster: { key: KEY, allowsOriginals: true } }, commands],
    [{ isEnrolled: true, cluster: { key: KEY } }, []],
  ];
  await Promise.all(cases.map(async ([options, expected]) => {
    await using proxy = await realProxy();
    await using cluster = await startNodes(
      ["n1"],
      () => ({ ...options, parts: { ...options.parts, proxy } }),
    );
    const [n1] = cluster.nodes;
    assert.deepEqual(await intrude(n1), expected);
    assert.equal((await clientOf(n1, NodeService).info({})).allowsOriginals, expected.length > 0);
  }));
});

Deno.test("with enrolment, neither the API nor gossip installs, uses or removes a key", async () => {
  await using cluster = await startNodes(["n1"], () => ({ isEnrolled: true, cluster: { key: KEY } }));
  const [n1] = cluster.nodes, fresh = new Uint8Array(32).fill(2);
  await using stranger = await joinWithKey(n1, "stranger");
  for (const operation of ["install", "use", "remove"]) {
    await assert.rejects(
      n1.call("hypercore.v1.ClusterAdminService/ManageKeys", { operation, key: fresh.toBase64() }),
      /failed_precondition: .* "hypercore gossip keys rotate"/,
    );
  }
  assert.deepEqual(stranger.keys(), [KEY]);
  for (const step of ["installKey", "removeKey", "useKey"] as const) {
    const { errors } = await stranger[step](fresh, { timeoutMs: DEADLINE_MS });
    assert.match(errors.get("n1") ?? "", /gossip keys rotate/);
    assert.deepEqual(n1.running.cluster.membership.keys, [KEY]);
  }
});

Deno.test("the gossip key does not make a node that runs the original out of a member", async () => {
  await using cluster = await startNodes(["n1"], () => ({ isEnrolled: true, cluster: { key: KEY } }));
  const [n1] = cluster.nodes;
  const { cluster: { membership }, records } = n1.running;
  const { nodeId } = memoryIdentity();
  await records.put(`member/${nodeId}`, new Uint8Array());
  await using poser = await joinWithKey(n1, "poser", { [TAG.id]: nodeId });
  let heard = "";
  poser.listen((event) => {
    if (event.kind !== "query") return;
    heard += new TextDecoder().decode(event.payload);
    poser.respond(
      event,
      encodeClusterMessage(ClusterEvent.SPAWN, VmSpawnResponseSchema, create(VmSpawnResponseSchema)),
    );
  });
  const request = { imageRef: "web:1", node: "poser", env: [`PASSWORD=${PASSWORD}`] };
  await n1.call(SPAWN, request).catch(() => {}); // refused
  assert(!heard.includes(PASSWORD));
  // Requests for the member's workloads would go to it without a handshake.
  assert.equal(membership.members().has(nodeId), false);
});

Deno.test("the gossip key cannot stop a running member by a vote on its name", async (t) => {
  await using cluster = await startNodes(["n1"], () => ({ isEnrolled: true, cluster: { key: KEY } }));
  const [n1] = cluster.nodes;
  const { cluster: { membership }, records } = n1.running;
  await using stack = new AsyncDisposableStack();
  const open = async (name: string) =>
    stack.use(
      await createSerf({ name, bind: { host: "127.0.0.1", port: 0 }, profile: "local", keys: [KEY] }),
    );
  const [rival, voter] = [await open("n1"), await open("voter")];
  await voter.retryJoin([`127.0.0.1:${rival.local.port}`], { firstPauseMs: 20 });
  let votes = 0, losses = 0;
  stack.defer(membership.listen({ nameLost: () => void losses++ }));
  stack.defer(membership.serf.listen(({ kind }) => void (votes += Number(kind === "name-lost"))));
  /** Lets the node meet its rival until it has lost a vote. Returns whether it gives up its name. */
  const givesUp = async () => {
    const before = votes;
    await until("the vote is lost", async () => {
      await membership.join([`127.0.0.1:${voter.local.port}`]).catch(() => {}); // repeated
      return votes > before;
    });
    return losses > 0;
  };
  const { startedMs } = membership;
  await t.step("after its start", async () => {
    Object.assign(membership, { startedMs: startedMs - NAME_DISPUTE_MS });
    assert.equal(await givesUp(), false);
  });
  await t.step("unless another member has the name", async () => {
    const record = toBinary(MemberRecordSchema, create(MemberRecordSchema, { name: "n1" }));
    await records.put(`member/${memoryIdentity().nodeId}`, record);
    assert.equal(await givesUp(), true);
  });
});
