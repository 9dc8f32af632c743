import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import type { MessageInitShape } from "@bufbuild/protobuf";
import { createSerf } from "../../gossip/mod.ts";
import type { NodeStateResponseSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PeerService } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { removeAll } from "../../runtime/lib/files.ts";
import { FORMATS } from "../../runtime/lib/formats.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { fake } from "../../tests/support/fake.ts";
import { freePort } from "../../tests/support/free_port.ts";
import { TAG } from "../cluster/core/tags.ts";
import type { Enrolment } from "../cluster/members/enrol_client.ts";
import type { NodeKeys } from "../cluster/members/mod.ts";
import { PeerNetwork } from "../cluster/peer/mod.ts";
import { makePeerCertificate, TEST_KEY } from "../cluster/peer/testing.ts";
import type { HostPort } from "../config.ts";
import { PinnedPeers } from "../trust/beacon/identity_pins.ts";
import { HandshakeIdentity } from "../trust/beacon/pinned_identities.ts";
import { memoryIdentity } from "../trust/beacon/testing.ts";
import { markDataFormat } from "./data_format.ts";
import { refuseOutdatedPeers } from "./outdated_peers.ts";

const HOST = "127.0.0.1";
const KEYS: NodeKeys = { ring: { keys: [TEST_KEY], isNew: false } };

type State = MessageInitShape<typeof NodeStateResponseSchema>;
type Member = { nodeId: string; address: HostPort };

Deno.test("an agent names the live members that run 0.4.0 or 0.5.0 and the remedy, and writes nothing", async () => {
  await using n2 = await startMember(stateOf("n2", {}));
  await using n3 = await startMember(stateOf("n3", { [TAG.featureLevel]: "2" }));
  await using n4 = await startMember(stateOf("n4", { [TAG.featureLevel]: "1" }));
  await using dir = await dataDirWith([n4, n3, n2]);
  const files = readdirSync(dir.path, { recursive: true });
  await assert.rejects(start(dir.path), /runs on n2, n4; upgrade all nodes to 0\.6\.0 first, or stop all/);
  assert.deepEqual(readdirSync(dir.path, { recursive: true }), files);
});

Deno.test("an agent starts beside 0.6.0, starting agents, dead members and plain Serf", async () => {
  await using later = await startMember(stateOf("later", { [TAG.featureLevel]: "2" }));
  await using starting = await startMember({ node: { name: "starting" } });
  const [dead, foreign] = [await freePort(), await freePort()].map((port) => ({ host: HOST, port }));
  await using _serf = await createSerf({ name: "serf", bind: foreign, profile: "local" });
  await using dir = await dataDirWith([
    later,
    starting,
    { nodeId: "dead", address: dead },
    { nodeId: "serf", address: foreign },
  ]);
  await start(dir.path);
  assert.deepEqual([later.calls(), starting.calls()], [1, 1]);
});

Deno.test("an agent ignores another cluster's 0.4.0 at the address of a member", async () => {
  await using stranger = await startMember(stateOf("stranger", {}));
  await using dir = await dataDirWith([stranger]);
  await start(dir.path, { ring: { keys: [new Uint8Array(32).fill(2)], isNew: false } });
});

Deno.test("an agent that has started before asks no member for its release", async () => {
  await using n2 = await startMember(stateOf("n2", {}));
  await using dir = await dataDirWith([n2]);
  await markDataFormat(dir.path, FORMATS.data);
  await start(dir.path);
  assert.equal(n2.calls(), 0);
});

Deno.test("a new node does not start if the member that has enrolled it runs 0.4.0", async () => {
  await using n1 = await startMember(stateOf("n1", {}));
  await using dir = await dataDirWith([]);
  const keys = fake<Enrolment["keys"]>({ secrets: [TEST_KEY] });
  const enrolment = fake<Enrolment>({ nodeId: n1.nodeId, address: n1.address, keys });
  await assert.rejects(start(dir.path, { ring: { keys: [], isNew: false }, enrolment }), /runs on n1;/);
});

function start(dataDir: string, keys = KEYS): Promise<void> {
  const { signal } = new AbortController();
  return refuseOutdatedPeers(dataDir, { identity: memoryIdentity(), keys, log: silentLog, signal });
}

function stateOf(name: string, tags: Record<string, string>): State {
  return { node: { name }, capacity: {}, tags };
}

/** Serves `state` as a member with {@linkcode TEST_KEY}. */
async function startMember(state: State): Promise<Member & AsyncDisposable & { calls(): number }> {
  const identity = memoryIdentity(), { nodeId } = identity;
  const network = await PeerNetwork.open({
    bind: { host: HOST, port: 0 },
    nodeId,
    instanceId: "instance",
    certificate: await makePeerCertificate(),
    clusterKeys: () => [TEST_KEY],
    identity: new HandshakeIdentity({ identity, pins: new PinnedPeers(), nowMs: Date.now, onPinned() {} }),
    log: silentLog,
  });
  let calls = 0;
  network.serve((router) => router.service(PeerService, { fetchState: () => (calls++, { state }) }));
  const stack = new AsyncDisposableStack();
  stack.use(network);
  stack.use(network.transport);
  return Object.assign(stack, { nodeId, address: network.address, calls: () => calls });
}

/** Creates a data directory as 0.4.0 leaves it, with the addresses of `members`. */
async function dataDirWith(members: readonly Member[]): Promise<AsyncDisposable & { path: string }> {
  const path = await Deno.makeTempDir({ prefix: "hc-outdated-" });
  await markDataFormat(path);
  await Deno.mkdir(`${path}/cluster`);
  const addresses = members.map(({ nodeId, address }) => [nodeId, address]);
  await Deno.writeTextFile(`${path}/cluster/addresses.json`, JSON.stringify(addresses));
  return { path, [Symbol.asyncDispose]: () => removeAll(path) };
}
