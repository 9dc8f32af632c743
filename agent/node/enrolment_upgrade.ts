import type { Log } from "../../runtime/lib/log.ts";
import { distributeKeys } from "../admin/key_distribution.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { SerfMember } from "../cluster/serf_member.ts";
import type { ClusterKeyring } from "../members/cluster_keyring.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import { HANDSHAKE_VERSION } from "../peer/handshake/messages.ts";
import type { PeerNetwork } from "../peer/mod.ts";
import type { RecordStore } from "../records/records.ts";
import { takeOver } from "../records/take_over.ts";

/** Key for the rendezvous hashing that selects the node to perform the migration. */
const TASK = "enrolment";

/** Dependencies of {@linkcode introduceEnrolment}. */
export interface EnrolmentUpgradeParts {
  core: Pick<ClusterCore, "nodes" | "arbiters">;
  membership: SerfMember;
  enrolled: EnrolledNodes;
  keyring: ClusterKeyring;
  records: RecordStore;
  network: Pick<PeerNetwork, "peer">;
  /** Addresses of members that this node contacts to join the cluster. */
  joins: readonly string[];
  /** Returns the ids of all nodes whose public key is pinned. */
  pinned: () => readonly string[];
  log: Log;
}

/**
 * Migrates a cluster that was created before enrolment existed: enrols all nodes and distributes a shared secret. Does nothing and
 * returns false if some members do not support enrolment yet, or if another node is responsible for the migration.
 */
export async function introduceEnrolment(parts: EnrolmentUpgradeParts): Promise<boolean> {
  const { core, membership, enrolled, pinned, log } = parts;
  const { id: selfId, name: selfName } = membership.self;
  const others = core.nodes().filter(({ id, life }) => id !== selfId && life !== "left");
  // A node that has just started may not have found the others yet.
  const isWhole = others.length >= Math.max(membership.serf.formerMembers, parts.joins.length > 0 ? 1 : 0);
  const isReady = isWhole &&
    others.every(({ kind, isVerified, header, life }) =>
      kind === "hypercore"
        ? isVerified && life === "live" && header!.handshakeVersion >= HANDSHAKE_VERSION
        // Nodes that run the original delay the migration, because it would exclude them and their workloads. Stock Serf agents do
        // not: they have no workloads.
        : enrolled.isOriginalAllowed || header === undefined
    );
  if (!isReady || core.arbiters(TASK, 1)[0] !== selfId) return false;
  const names = new Map([...others.map(({ id, name }) => [id, name] as const), [selfId, selfName]]);
  const members = new Set([...names.keys(), ...pinned()]);
  await Promise.all([...members].map((id) => enrolled.enrol({ id, name: names.get(id) ?? id })));
  await takeOver(parts.records, {
    isAffected: ({ version }) => !members.has(version.writer),
    isTrusted: () => true,
    log,
  });
  const missing = await distributeKeys(parts);
  log.info("enrolled all nodes: from now on new ones need a join token", { nodes: names.size, missing });
  return true;
}
