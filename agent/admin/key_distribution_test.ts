import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { silentLog } from "../../runtime/lib/log.ts";
import { member } from "../cluster/core/testing.ts";
import type { SerfMember } from "../cluster/serf_member.ts";
import { ClusterKeyring } from "../members/cluster_keyring.ts";
import { ClusterSecrets, newSecret } from "../members/cluster_secrets.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import { PEER_LIMITS } from "../peer/limits.ts";
import { memoryStore } from "../records/testing.ts";
import { distributeKeys } from "./key_distribution.ts";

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
    keyring: new ClusterKeyring({ secrets, gossip, changed: () => Promise.resolve() }),
    records: await memoryStore(),
    membership: membership as unknown as SerfMember,
    network: { peer: () => ({ installKeys }) } as unknown as Pick<PeerNetwork, "peer">,
    log: silentLog,
  });
  assert.deepEqual(missing, []);
});
