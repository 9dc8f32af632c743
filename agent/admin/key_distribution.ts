import type { Log } from "../../runtime/lib/log.ts";
import { Semaphore } from "../../runtime/lib/locks.ts";
import type { ClusterMember } from "../cluster/core/contract.ts";
import type { SerfMember } from "../cluster/serf_member.ts";
import type { ClusterKeyring } from "../members/cluster_keyring.ts";
import { type KeyRotationParts, rotateKeys } from "../members/key_rotation.ts";
import { memberRecords } from "../members/member_records.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import type { RecordStore } from "../records/records.ts";

/** Timeout for installing keys on a member, milliseconds. */
const INSTALL_MS = 5_000;
/** Maximum number of members that receive keys at once. Must be lower than the number of connections that a node can have. */
const MAX_INSTALLS = 32;

/** Dependencies of {@linkcode distributeKeys}. */
export interface KeyDistributionParts {
  keyring: ClusterKeyring;
  records: RecordStore;
  membership: SerfMember;
  network: Pick<PeerNetwork, "peer">;
  log: Log;
}

/**
 * Rotates the cluster's secret on all alive members. If `gossipKey` is given, it replaces their gossip keys. Returns the names of
 * the members that did not receive all new keys.
 */
export async function distributeKeys(
  parts: KeyDistributionParts,
  options: { gossipKey?: Uint8Array } = {},
): Promise<string[]> {
  const { keyring, log } = parts;
  const others = aliveOthers(parts);
  const members = others.map(({ id }) => id);
  const missing = await rotateKeys({ ...options, keyring, members, install: installer(parts), log });
  return others.filter(({ id }) => missing.includes(id)).map(({ name }) => name);
}

/**
 * Sends the records of all members to all alive members except the node `exceptId`, without waiting for gossip. Errors are ignored,
 * because gossip delivers the records later.
 */
export async function distributeMembers(parts: KeyDistributionParts, exceptId: string): Promise<void> {
  const install = installer(parts);
  const others = aliveOthers(parts).filter(({ id }) => id !== exceptId);
  // The current keys change nothing on a member that has them.
  await Promise.all(others.map(({ id }) => install(id, parts.keyring.current).catch(() => {})));
}

function aliveOthers({ membership }: KeyDistributionParts): ClusterMember[] {
  return [...membership.members().values()].filter(({ id, status }) =>
    id !== membership.self.id && status === "alive"
  );
}

/** Returns a function that installs keys on another member. */
function installer({ records, network }: KeyDistributionParts): KeyRotationParts["install"] {
  // Sent together with the new keys. Members merge these records first, so that they refuse revoked nodes before they use the keys.
  const known = memberRecords(records);
  const places = new Semaphore(MAX_INSTALLS);
  return (nodeId, keys) =>
    places.run(async () => {
      await network.peer(nodeId).installKeys({ keys, records: known }, { timeoutMs: INSTALL_MS });
    });
}
