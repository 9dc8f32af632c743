import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { minorityReason } from "../../cluster/core/rank.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { isBeingRemoved, TAG } from "../../cluster/core/tags.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { ClusterConfig } from "../../config.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { Voter } from "./core/register.ts";
import { MAX_VOTERS } from "./core/voter_choice.ts";
import type { Registers } from "./registers.ts";
import type { VolumeCluster } from "./volume_copies.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";

/** Maximum number of members to query for an existing volume before a new one with the same name is created. */
const MAX_ASKED = 9;
/** Timeout of a member's response, in milliseconds. */
const ANSWER_MS = 2_000;

export interface VolumeMembersOptions {
  nodeId: string;
  config: Pick<ClusterConfig, "quorum">;
  core: Pick<ClusterCore, "lockManagers" | "hasMajority" | "headcount" | "nodes">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "isBehind" | "catchUpIfBehind">;
  nodeName: string;
  enrolled: Pick<EnrolledNodes, "isDenied">;
  events: Pick<ClusterEvents, "emit">;
  registers: Registers;
}

/**
 * Implements {@linkcode VolumeCluster} with this node's view of the members. A new volume requires a quorum, because the other side of
 * a partition could have one with the same name. If `quorum` is "any", no quorum is required.
 */
export class VolumeMembers implements VolumeCluster {
  readonly registers: Registers;
  readonly #options: VolumeMembersOptions;

  constructor(options: VolumeMembersOptions) {
    this.#options = options;
    this.registers = options.registers;
  }

  get isBehind(): boolean {
    return this.#options.recordSync.isBehind;
  }

  get hasMajority(): boolean {
    return this.#options.core.hasMajority;
  }

  isRevoked(nodeId: string): boolean {
    return this.#options.enrolled.isDenied(nodeId);
  }

  leaving(): string[] {
    return this.#options.core.nodes().filter((node) => !node.isSelf && isBeingRemoved(node)).map(({ id }) =>
      id
    );
  }

  nodeName(nodeId: string): string {
    return this.#options.core.nodes().find(({ id }) => id === nodeId)?.name ?? nodeId.slice(0, 12);
  }

  voters(): Voter[] {
    const { core, nodeId } = this.#options;
    const ids = new Map<string, string>();
    const able: string[] = [];
    for (const { id, isSelf, life, member, header } of core.nodes()) {
      const voterId = member?.tags[TAG.voter];
      if (!isSelf && life === "live" && voterId !== undefined && !this.isRevoked(id)) ids.set(id, voterId);
      if (ids.has(id) && !conditionsOf({ header }).includes("disk")) able.push(id);
    }
    // Choose the nodes that vote on a volume's state by hashing this node's id, not the volume's id. All
    // volumes of this node then have the same few voters.
    const preferred = new Rendezvous(able).first(nodeId, MAX_VOTERS);
    return Array.from(new Set([...preferred, ...ids.keys()]), (nodeId) => ({ id: ids.get(nodeId)!, nodeId }));
  }

  note(value: string, subject: string): void {
    this.#options.events.emit(this.#options.nodeName, { case: "note", value }, { subject, isShared: true });
  }

  isLive(nodeId: string): boolean {
    return this.#options.core.nodes().some(({ id, life }) => id === nodeId && life === "live");
  }

  catchUp(): Promise<void> {
    return this.#options.recordSync.catchUpIfBehind();
  }

  uncertainty(): string | undefined {
    const { config, core, recordSync } = this.#options;
    if (recordSync.isBehind) return "this node has not received the cluster's records yet";
    if (config.quorum === "any" || core.hasMajority) return undefined;
    return minorityReason(core.headcount);
  }

  /**
   * Asks other members whether they have a volume with this name. Returns the reason if the volume must not be created: a member
   * has it, or too few members respond. The volume records alone are not sufficient: a new record may still be in transit, and
   * partitions are detected only after seconds.
   */
  async objection(name: string): Promise<string | undefined> {
    const { nodeId, config, core, network } = this.#options;
    const asked = core.lockManagers(`volume/${name}`, MAX_ASKED);
    const answers = await Promise.all(asked.map(async (id) => {
      if (id === nodeId) return [];
      try {
        const client = network.client(VolumeService, id);
        return (await client.list({ name }, { timeoutMs: ANSWER_MS })).volumes;
      } catch {
        return undefined; // Members that do not respond are counted below, to check that a majority has responded.
      }
    }));
    const primary = answers.flatMap((volumes) => volumes ?? []).at(0);
    if (primary !== undefined) return `its data is on "${primary.node}"`;
    const answered = answers.filter((volumes) => volumes !== undefined).length;
    if (config.quorum === "any" || answered * 2 > asked.length) return undefined;
    return `it may exist on another node: only ${answered} of ${asked.length} members respond`;
  }
}

/**
 * Returns whether a voter on a volume's state is still available: gossip lists its node as alive, and the
 * node has not replaced its store of votes.
 */
export function isAliveVoter(membership: Pick<SerfMember, "members">, { id, nodeId }: Voter): boolean {
  const member = membership.members().get(nodeId);
  return member?.status === "alive" && member.tags[TAG.voter] === id;
}
