import assert from "node:assert/strict";
import { once } from "node:events";
import tls from "node:tls";
import { create, toBinary } from "@bufbuild/protobuf";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { Registry } from "prom-client";
import type { Revoked } from "../../agent/operations/admin/revocation.ts";
import { AUDIT_FILE } from "../../agent/api/audit/audit_log.ts";
import { PINS_FILE } from "../../agent/trust/beacon/pinned_identities.ts";
import { recordAuthor, verifyRecord } from "../../agent/trust/beacon/signatures.ts";
import { COMMAND_HEADER, isSignedCommand, signCommand } from "../../agent/trust/beacon/signed_command.ts";
import { memoryHandshakeIdentity, memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { ClusterSecrets } from "../../agent/cluster/members/cluster_secrets.ts";
import { EnrolError, requestEnrolment } from "../../agent/cluster/members/enrol_client.ts";
import { MAX_REQUEST_BYTES } from "../../agent/cluster/members/enrol_protocol.ts";
import {
  joinTokenText,
  newJoinToken as createJoinToken,
  parseJoinToken,
} from "../../agent/cluster/members/join_token.ts";
import { openKeys } from "../../agent/node/keys.ts";
import { PROTOCOL } from "../../agent/cluster/peer/handshake/dial.ts";
import type { SignedRecord } from "../../agent/cluster/records/core/record.ts";
import { openRecords } from "../../agent/cluster/records/mod.ts";
import type { RecordStore } from "../../agent/cluster/records/records.ts";
import { memoryStore } from "../../agent/cluster/records/testing.ts";
import { toWire } from "../../agent/cluster/records/wire.ts";
import { createSerf } from "../../gossip/mod.ts";
import type { Resolver } from "../../gossip/net/resolve.ts";
import { JointService } from "../../proto/gen/hypercore/v1/joint_pb.ts";
import { MemberRecordSchema } from "../../proto/gen/hypercore/v1/member_pb.ts";
import { PeerService } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { RecordSchema, RecordService } from "../../proto/gen/hypercore/v1/record_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { DEADLINE_MS, until } from "../support/until.ts";
import { callWith, clientsWith, credentialsOf, hopsWith, locate, realProxy } from "./intruder.ts";
import { newJoinToken, startNodes, TEST_CONFIG, type TestNode, type TestNodeOptions } from "./nodes.ts";

const KEY = new Uint8Array(32).fill(1);

/** Asks a member for the keys of its cluster as a new node does. */
async function join(
  node: TestNode,
  joinToken: string,
  { name, nodeName = "new", resolver }: { name?: string; nodeName?: string; resolver?: Resolver } = {},
): Promise<string> {
  const dataDir = await Deno.makeTempDir({ prefix: "hc-join-" });
  const { address: { host, port } } = node.running.cluster.membership.self;
  const cluster = { ...TEST_CONFIG.cluster, joins: [`${name ?? host}:${port}`], joinToken };
  const signal = AbortSignal.timeout(10_000);
  const options = { identity: memoryIdentity(), log: silentLog, signal, resolver };
  try {
    await openKeys({ ...TEST_CONFIG, nodeName, insecure: false, dataDir, cluster }, options);
    return "joined";
  } catch (error) {
    assert.deepEqual([...Deno.readDirSync(dataDir)], [], "a refused node stores nothing");
    return (error as Error).message;
  } finally {
    await Deno.remove(dataDir, { recursive: true });
  }
}

Deno.test("the gossip key alone opens no node of a cluster with enrolment", async (t) => {
  await t.step("in a cluster without a secret it does", async () => {
    await using open = await startNodes(
      ["n1"],
      () => ({ parts: { keys: { ring: { keys: [KEY], isNew: false } } } }),
    );
    assert.equal(await callWith([KEY], open.nodes[0]), "accepted");
  });

  await using cluster = await startNodes(
    ["n1", "n2", "n3"],
    () => ({ isEnrolled: true, cluster: { key: KEY } }),
  );
  const [n1, n2, n3] = cluster.nodes;

  await t.step("nodes that joined with tokens call each other", async () => {
    const { id } = await n1.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "web:1",
      node: "n3",
    });
    assert.equal((await n3.engine.list()).length, 1);
    await until("n2 lists it", () => n2.running.cluster.core.list().length === 1);
    await n2.call("cluster.services.api.ClusterService/Stop", { id });
    assert.equal((await n3.engine.list()).length, 0);
  });

  await t.step("neither the gossip key nor a stolen secret is enough for calls", async () => {
    const { all } = await ClusterSecrets.open(n2.dataDir);
    const results = await Promise.all(
      cluster.nodes.flatMap((node) => [callWith([KEY], node), callWith(all, node)]),
    );
    assert.deepEqual(results, cluster.nodes.flatMap(() => ["proof", "not-enrolled"]));
  });

  await t.step("a member stops a copy on another node only with a signed command", async () => {
    const { id } = await n1.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "web:1",
      node: "n1",
    });
    const secrets = await ClusterSecrets.open(n2.dataDir);
    await using calls = clientsWith(secrets.all, n1, n2);
    const command = {
      call: "PeerService/Evict",
      id: String(id),
      generation: 2,
      to: n1.identity.nodeId,
    } as const;
    const evict = (headers?: HeadersInit) =>
      calls.client(PeerService, command.to).evict({ id: command.id, generation: 2n }, { headers });
    await assert.rejects(evict(), /Cannot accept the command for workload "\w+": it is not signed$/);
    await assert.rejects(evict(signCommand(n3.identity, command, 1)), /it is not signed$/);
    assert.equal((await n1.engine.list()).length, 1);
    await evict(signCommand(n2.identity, command, 1));
    assert.equal((await n1.engine.list()).length, 0);
    const audit = () =>
      Deno.readTextFileSync(`${n1.dataDir}/${AUDIT_FILE}`).trim().split("\n").map((line) => JSON.parse(line));
    const entry = await until(
      "it is recorded",
      () => audit().findLast(({ call, result }) => call === command.call && result === "ok"),
    );
    const headers = new Headers({ [COMMAND_HEADER]: entry.signed });
    const { nodeId: from, publicKey } = n2.identity;
    assert(isSignedCommand(headers, { ...command, id: entry.object, from, publicKey }));
  });

  await t.step("the audit log names a member that leads a restore, which stops workloads", async () => {
    await using calls = clientsWith((await ClusterSecrets.open(n1.dataDir)).all, n2, n1);
    const orders = createAsyncIterable([{ order: { case: "restore" as const, value: {} } }]);
    await Array.fromAsync(calls.client(JointService, n2.identity.nodeId).takePart(orders)).catch(() => {}); // incomplete
    await until("the call is recorded", async () => {
      const lines = (await Deno.readTextFile(`${n2.dataDir}/${AUDIT_FILE}`)).split("\n");
      return lines.some((line) =>
        line.includes("JointService/TakePart") && line.includes(n1.identity.nodeId)
      );
    });
  });

  await t.step("a request to join is limited in size", async () => {
    const { host, port } = locate(n1);
    const socket = tls.connect({
      ...{ host, port, rejectUnauthorized: false },
      ALPNProtocols: [PROTOCOL.enrolment],
    });
    await once(socket, "secureConnect");
    socket.write(Uint8Array.of(0, 0, MAX_REQUEST_BYTES >> 8, 1));
    await once(socket.resume(), "close");
  });

  await t.step("a token enrols as many nodes as it says, through any members", async () => {
    const token = await newJoinToken(n1, { uses: 2 });
    await until(
      "all members know the token",
      () =>
        cluster.nodes.every(({ running }) => running.records.get(`join-token/${parseJoinToken(token).id}`)),
    );
    const results = await Promise.all([n1, n2, n3, n1, n2].map((node) => join(node, token)));
    assert.equal(results.filter((result) => result === "joined").length, 2, results.join("\n"));
    const refusal = /^Cannot join "127\.0\.0\.1:\d+": the join token is unknown, has expired or is used up; /;
    for (const result of results) if (result !== "joined") assert.match(result, refusal);
    const forged = token.slice(0, -1) + (token.endsWith("A") ? "B" : "A");
    assert.match(await join(n1, forged), refusal);
    assert.match(await join(n1, await newJoinToken(n1, { ttlMs: 1 })), refusal);
  });
});

Deno.test("a refused node leaves no key and only a short, printable name in the log", async () => {
  const names: unknown[] = [];
  const log = {
    ...silentLog,
    warn: (_: string, fields = {}) => void names.push(Reflect.get(fields, "node")),
  };
  await using cluster = await startNodes(["n1"], () => ({ isEnrolled: true, parts: { log } }));
  const [n1] = cluster.nodes;
  const token = joinTokenText(createJoinToken());
  assert.match(await join(n1, token, { nodeName: `\x9b${"x".repeat(20_000)}` }), /the join token is unknown/);
  assert.deepEqual(names, [`?${"x".repeat(127)}`]);
  await n1.running[Symbol.asyncDispose]();
  const files = [...Deno.readDirSync(n1.dataDir)].map(({ name }) => name);
  assert(files.includes("cluster") && !files.includes(PINS_FILE), files.join());
});

/**
 * Does what a modified agent can do to hide members that it adds: one record is signed by an unknown identity, the other one is
 * replaced by a revision that claims to be the first.
 */
async function hideMembers(records: RecordStore, other: TestNode): Promise<void> {
  const put = async (store: RecordStore, id: string, name: string) => {
    const value = toBinary(MemberRecordSchema, create(MemberRecordSchema, { name }));
    return create(RecordSchema, toWire(await store.put(`member/${id}`, value) as SignedRecord));
  };
  const hidden = [memoryIdentity(), memoryIdentity()];
  const [itself, again] = await Promise.all(hidden.map((identity) => {
    return memoryStore({ author: recordAuthor(identity) });
  }));
  await records.merge([await put(itself, hidden[0].nodeId, "enrolled-by-itself")], { isVouched: true });
  await put(records, hidden[1].nodeId, "signed-again");
  await until("it is enrolled", () => other.running.records.get(`member/${hidden[1].nodeId}`));
  again.table.apply({ kind: "progress", hasSynced: false, counter: records.table.counter });
  await records.merge([await put(again, hidden[1].nodeId, "signed-again")]);
}

Deno.test("a revoked node is excluded for good, and members that were away learn of it", async (t) => {
  await using undo = new AsyncDisposableStack();
  const names = ["n1", "n2", "n3", "n4"];
  const kept = new Map<string, TestNodeOptions>();
  for (const name of names) {
    const dataDir = await Deno.makeTempDir({ prefix: "hc-kept-" });
    undo.defer(() => Deno.remove(dataDir, { recursive: true }));
    const parts = { identity: memoryIdentity(), ...name === "n1" && { proxy: undo.use(await realProxy()) } };
    kept.set(name, { isEnrolled: true, cluster: { key: KEY }, config: { dataDir }, parts });
  }
  const cluster = undo.use(await startNodes(names, (name) => kept.get(name)!));
  const [n1, n2, n3, n4] = cluster.nodes;
  const idOf = ({ identity: { nodeId } }: TestNode) => nodeId;
  const alive = ({ running }: TestNode) =>
    running.cluster.core.nodes().filter(({ life }) => life === "live").map(({ name }) => name).sort().join();
  const restart = async (name: string) => {
    const one = undo.use(await startNodes([name], () => kept.get(name)!));
    return one.nodes[0];
  };
  await until("all keep each other's addresses", () => {
    return cluster.nodes.every(({ dataDir: _, name }) => {
      const { dataDir } = kept.get(name)!.config!;
      return JSON.parse(Deno.readTextFileSync(`${dataDir}/cluster/addresses.json`)).length === 3;
    });
  });
  await n1.call("hypercore.v1.TokenService/Create", { name: "ann", role: "admin" });
  await n1.running.records.put("secret/x", Uint8Array.of(1), { isSecret: true });
  await until("n4 has the secret", () => n4.running.records.get("secret/x"));
  await n4.running[Symbol.asyncDispose]();
  const token = await newJoinToken(n1);
  await n3.running.records.put("app/x", Uint8Array.of(1));
  await until("n1 has the record", () => n1.running.records.get("app/x"));

  const secretsOf = async ({ name }: TestNode) =>
    (await ClusterSecrets.open(kept.get(name)!.config!.dataDir!)).all;
  const oldSecrets = await secretsOf(n3);
  const askForKeys = (node: TestNode) =>
    requestEnrolment(locate(node), {
      node: { id: idOf(n3), name: "n3", instanceId: n3.running.network.instances.id },
      identity: memoryHandshakeIdentity(n3.identity),
      recordsDigest: 0n,
      keysId: { version: 0n, digest: 0n },
      isMember: () => true,
      signal: AbortSignal.timeout(DEADLINE_MS),
    });
  // Connections that n3 opens as a member, and keeps.
  const [toN1, toN2] = [n1, n2].map((node) => undo.use(clientsWith(oldSecrets, node, n3)));
  const listRecords = () => toN1.client(RecordService, idOf(n1)).listVersions({});
  const watched = { events: 0, hasEnded: false };
  void (async () => {
    for await (const _ of toN2.client(WorkloadService, idOf(n2)).watchEvents({})) watched.events++;
  })().catch(() => {}).finally(() => watched.hasEnded = true);

  await t.step("before its revocation, a node gets calls, hops, keys and events", async () => {
    for (const node of [n1, n2]) {
      assert.equal(await callWith(oldSecrets, node, n3.identity), "accepted");
      assert.equal((await askForKeys(node)).keys.secrets[0].toHex(), oldSecrets[0].toHex());
    }
    assert(await hopsWith(await credentialsOf(n3), n1));
    assert(!await hopsWith({ ...await credentialsOf(n3), node: idOf(n2) }, n1), "it cannot use another id");
    assert((await listRecords()).entries.some(({ key }) => key === "secret/x"));
    const { id } = await n2.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "web:1",
      node: "n2",
    });
    await until("it gets events", async () => {
      await n2.call("hypercore.v1.WorkloadService/Restart", { id });
      return watched.events > 0;
    });
  });

  await t.step("members revoke lists the members that it enrolled", async () => {
    const own = await newJoinToken(n3);
    const { records } = n1.running;
    await until("n1 has its token", () => records.get(`join-token/${parseJoinToken(own).id}`));
    assert.equal(await join(n1, own, { nodeName: "with-its-token" }), "joined");
    const foreign = await newJoinToken(n1);
    const { records: its } = n3.running;
    await until("it has n1's token", () => its.get(`join-token/${parseJoinToken(foreign).id}`));
    assert.equal(await join(n3, foreign, { nodeName: "through-it" }), "joined");
    await until("n1 knows all members", () => records.list("member/").length === names.length + 2);
    await hideMembers(its, n1);
    await until(
      "n1 has the members that it hides",
      () => records.list("member/").length === names.length + 4,
    );
    const answer = await n1.call("hypercore.v1.ClusterAdminService/Revoke", { node: "n3" });
    const { nodeId, exposed, enrolled, missing } = answer as unknown as Revoked;
    assert.deepEqual([nodeId, missing], [idOf(n3), undefined]);
    assert.deepEqual(exposed.map(({ subject }) => subject), [
      "api-token/ann",
      "app/x",
      "certificate/api-key",
      "secret/x",
    ]);
    assert.deepEqual(enrolled.map(({ name }) => name).sort(), [
      "enrolled-by-itself",
      "signed-again",
      "through-it",
      "with-its-token",
    ]);
    for (const { id } of enrolled) assert(records.get(`member/${id}`) !== undefined);
  });

  await t.step("members revoke excludes it from calls and gossip", async () => {
    await until("the others are among themselves", () => [n1, n2].every((node) => alive(node) === "n1,n2"));
    const { events } = watched;
    await n1.call("cluster.services.api.ClusterService/Spawn", { imageRef: "web:1", node: "n2" });
    await until("its open call has ended", () => watched.hasEnded);
    assert.equal(watched.events, events, "its open call gets no further events");
    await assert.rejects(listRecords(), /different cluster keys/);
    const stores = [n1, n2].map(({ running }) => running.records);
    await until(
      "n1 has taken over its records",
      () => stores.every((records) => records.get("app/x")?.version.writer === idOf(n1)),
    );
    const newSecrets = await secretsOf(n1);
    for (const [node, other] of [[n1, n2], [n2, n1]]) {
      assert.equal(await callWith(newSecrets, node, other.identity), "accepted");
      assert.equal(await callWith(oldSecrets, node, n3.identity), "proof");
      assert.equal(await callWith(newSecrets, node, n3.identity), "not-enrolled");
    }
    await until("n2 has no tokens", () => n2.running.records.list("join-token/").length === 0);
    assert.match(await join(n2, token), /unknown, has expired or is used up/);
  });

  await t.step("it gets neither the new secret nor the new gossip key", async () => {
    for (const node of [n1, n2]) await assert.rejects(askForKeys(node), new EnrolError("denied", idOf(node)));
    const keysOf = async (node: TestNode) =>
      [...await secretsOf(node), ...node.running.cluster.membership.keys].map((key) => key.toHex());
    const [its, ofN1, ofN2] = await Promise.all([n3, n1, n2].map(keysOf));
    assert.deepEqual(its, [...oldSecrets, KEY].map((key) => key.toHex()));
    assert.deepEqual(ofN2, ofN1);
    assert.deepEqual(ofN1.map((key) => its.includes(key)), [false, false]);
  });

  await t.step("the hop port refuses it under any id", async () => {
    assert(await hopsWith(await credentialsOf(n2), n1));
    assert(!await hopsWith(await credentialsOf(n3), n1));
    assert(!await hopsWith({ ...await credentialsOf(n3), node: idOf(n2) }, n1));
  });

  await t.step("the revocation of a former node does not affect the one that has its name now", async () => {
    const former = "00000000-0000-8000-8000-000000000001";
    const record = toBinary(MemberRecordSchema, create(MemberRecordSchema, { name: "n2" }));
    await n1.running.records.put(`member/${former}`, record);
    // A running node refutes a forced leave, but one that is unreachable for a moment would be removed.
    const { serf } = n1.running.cluster.membership;
    const left: string[] = [];
    serf.forceLeave = (name) => Promise.resolve(void left.push(name));
    await n1.call("hypercore.v1.ClusterAdminService/Revoke", { node: former });
    Reflect.deleteProperty(serf, "forceLeave");
    assert.deepEqual(left, []);
  });

  await t.step("a restart with all its files does not bring it back", async () => {
    await n3.running[Symbol.asyncDispose]();
    await assert.rejects(restart("n3"), /Cannot start: the cluster has revoked this node/);
  });

  await t.step("a member that was away gets the new keys and refuses the revoked node", async () => {
    // The revoked node has told only n4 of a member that it added.
    const dir = `${kept.get("n4")!.config!.dataDir}/cluster`;
    const stored = await openRecords({
      dir,
      author: recordAuthor(n3.identity),
      verify: verifyRecord,
      makeSpace: () => Promise.resolve(),
      registry: new Registry(),
      secrets: () => oldSecrets,
      isEnforced: () => true,
      log: silentLog,
    });
    await stored.put("member/smuggled", new Uint8Array());
    const again = await restart("n4");
    await using ghost = await createSerf({ name: "ghost", bind: TEST_CONFIG.cluster.bind, keys: [KEY] });
    await ghost.join([`127.0.0.1:${locate(again).port}`]).catch(() => {}); // refused
    assert.deepEqual(ghost.keys(), [KEY]);
    assert.equal(again.running.records.get("member/smuggled"), undefined);
    await until("they see each other", () => [n1, n2, again].every((node) => alive(node) === "n1,n2,n4"));
    assert(again.running.records.get(`denied/${idOf(n3)}`) !== undefined);
    await n2.call("cluster.services.api.ClusterService/Spawn", { imageRef: "web:1", node: "n4" });
    const { records } = again.running;
    assert.deepEqual(records.open(records.get("secret/x")!), Uint8Array.of(1), "it still reads the secrets");
  });
});

Deno.test("a node joins through a name with several addresses", async () => {
  await using cluster = await startNodes(["n3"], () => ({ isEnrolled: true, cluster: { key: KEY } }));
  const [n3] = cluster.nodes;
  const resolver: Resolver = {
    host: () => Promise.resolve(["127.0.0.9", n3.running.cluster.membership.self.address.host]),
    service: () => Promise.resolve([]),
  };
  const joined = await join(n3, await newJoinToken(n3), { name: "members.test", resolver });
  assert.equal(joined, "joined", "through the second address of a name");
});

Deno.test("a revocation names the members that keep keys which the revoked node gave them", async () => {
  await using cluster = await startNodes(
    ["n1", "n2", "n3"],
    () => ({ isEnrolled: true, cluster: { key: KEY } }),
  );
  const [n1, n2, n3] = cluster.nodes;
  const { all: secrets } = await ClusterSecrets.open(n3.dataDir);
  await using calls = clientsWith(secrets, n2, n3);
  const keys = { version: 1_000n, secrets: [...secrets] };
  await calls.client(PeerService, n2.identity.nodeId).installKeys({ keys });
  const { missing } = await n1.call("hypercore.v1.ClusterAdminService/Revoke", { node: "n3" });
  assert.deepEqual(missing, ["n2"]);
});

Deno.test("a new node with a join token but no address creates no cluster", async () => {
  const dataDir = await Deno.makeTempDir({ prefix: "hc-join-" });
  await using undo = new AsyncDisposableStack();
  undo.defer(() => Deno.remove(dataDir, { recursive: true }));
  const cluster = { ...TEST_CONFIG.cluster, joins: [], joinToken: `hcj_${"a".repeat(32)}` };
  const options = { identity: memoryIdentity(), log: silentLog, signal: new AbortController().signal };
  await assert.rejects(
    openKeys({ ...TEST_CONFIG, insecure: false, dataDir, cluster }, options),
    /HYPERCORE_JOIN_TOKEN is set, but no address to join is given/,
  );
  assert.deepEqual([...Deno.readDirSync(dataDir)], []);
});
