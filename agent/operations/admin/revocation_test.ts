import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { create } from "@bufbuild/protobuf";
import { RecordSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { member } from "../../cluster/core/testing.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import { ClusterKeyring } from "../../cluster/members/cluster_keyring.ts";
import { ClusterSecrets, newSecret } from "../../cluster/members/cluster_secrets.ts";
import { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import { PEER_LIMITS } from "../../cluster/peer/limits.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { SignedRecord } from "../../cluster/records/core/record.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { toWire } from "../../cluster/records/wire.ts";
import { distributeKeys, Revocation, type RevocationOptions } from "./revocation.ts";

const wire = (record: unknown) => create(RecordSchema, toWire(record as SignedRecord));

Deno.test("members do not lose sight of those that a revoked node has enrolled", async () => {
  const dataDir = await Deno.makeTempDir({ prefix: "hc-revocation-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dataDir, { recursive: true }) };
  const secrets = await ClusterSecrets.open(dataDir);
  await secrets.replace({ version: 1n, secrets: [newSecret()] });
  const [records, other, revoked] = [await memoryStore(), await memoryStore(), await memoryStore()];
  const known = [wire(await revoked.put("member/other", new Uint8Array()))];
  const revokedId = known[0].writer;
  known.push(wire(await revoked.put(`member/${revokedId}`, new Uint8Array())));
  for (const store of [records, other]) await store.merge(known);
  const members = new Map(["self", "other", revokedId].map((id) => [id, member(id)]));
  const membership = {
    self: member("self"),
    members: () => members,
    participants: () => members,
    serf: { async forceLeave() {} },
  };
  const asked = new Set<string>();
  const peer = (id: string) => ({
    async installKeys({ records }: { records: typeof known }) {
      asked.add(id);
      if (id === "other") await other.merge(records);
      return {};
    },
  });
  const writers: (string | undefined)[] = [];
  records.onWritten = ({ key }) => {
    // From now on, the other member can receive the denial, and then drops what the revoked node has signed.
    if (key.startsWith("denied/")) writers.push(other.get("member/other")?.version.writer, ...asked);
  };
  const revocation = new Revocation(fake<RevocationOptions>({
    nodeName: "self",
    enrolled: new EnrolledNodes({
      records,
      secrets,
      allowsOriginals: false,
      reserve: () => Promise.resolve(true),
      isFrom: () => false,
      nowMs: Date.now,
    }),
    keyring: new ClusterKeyring({
      secrets,
      gossip: { keys: () => [], replace() {} },
      changed: () => Promise.resolve(),
    }),
    records,
    recordKinds: () => [],
    requestRecords: { ofNode: () => undefined },
    membership,
    core: { list: () => [] },
    network: { peer },
    locks: {
      async take() {
        // The node can be asked for the lock, and so learn of its revocation. It replaces the operator's token.
        await records.merge([wire(await revoked.put("api-token/ann", Uint8Array.of(1)))]);
        return { kind: "granted", release: () => Promise.resolve() };
      },
    },
    log: silentLog,
  }));
  await revocation.revoke(revokedId, { by: "ann" });
  assert.equal(records.get("api-token/ann"), undefined, "a token that replaces the operator's is suspended");
  assert.deepEqual(writers, [records.get("member/other")!.version.writer, "other"]);
});

Deno.test("new keys reach more members than a node can have connections", async () => {
  const dataDir = await Deno.makeTempDir({ prefix: "hc-keys-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dataDir, { recursive: true }) };
  const secrets = await ClusterSecrets.open(dataDir);
  await secrets.replace({ version: 1n, secrets: [newSecret()] });
  const gossip = { keys: () => [], replace() {} };
  const members = Array.from({ length: 2 * PEER_LIMITS.openPeers }, (_, i) => member(`m${i}`));
  const membership = { self: members[0], members: () => new Map(members.map((each) => [each.id, each])) };
  let calls = 0;
  const installKeys = async () => {
    if (++calls > PEER_LIMITS.openPeers) throw new Error("too many calls are under way");
    await setImmediate();
    calls--;
    return {};
  };
  const missing = await distributeKeys({
    records: await memoryStore(),
    membership: fake<SerfMember>(membership),
    network: fake<Pick<PeerNetwork, "peer">>({ peer: () => ({ installKeys }) }),
    log: silentLog,
  }, {
    keyring: new ClusterKeyring({ secrets, gossip, changed: () => Promise.resolve() }),
    gossipKey: newSecret(),
  });
  assert.deepEqual(missing, []);
});
