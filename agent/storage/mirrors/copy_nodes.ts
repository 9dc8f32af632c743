import type { Client } from "@connectrpc/connect";
import { RECLAIM_MS } from "../../../runtime/kernel/disk_level.ts";
import { CopyService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { SingleFlight } from "../../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { rangesOf } from "../../../runtime/mirror/resync/block_ranges.ts";
import { MIRROR_FLOOR, MIRROR_LIMIT, type Peer } from "../../../runtime/mirror/contract.ts";
import { decodeStamp } from "../../../runtime/mirror/stamp.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { BRIEF_PROBES, measureLoss, type ProbeSeries } from "../../cluster/state/machine_probe.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import { NO_TIMEOUT, type PeerNetwork } from "../../cluster/peer/mod.ts";
import { exclusionOf } from "../../cluster/state/constraints.ts";
import type { MirrorCopy, Register } from "../volumes/core/register.ts";
import type { Candidate } from "./core/copy_plan.ts";
import { isLossy } from "./core/verdict.ts";
import { isBeingRemoved } from "../../cluster/core/tags.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";
import { echoes, FULL_SIZES, SMALL_SIZES } from "../../cluster/peer/echo.ts";

/** Maximum number of nodes whose reasons for rejecting a copy are listed in an error message. */
const MAX_REASONS = 3;
/**
 * Fraction of a disk's reserved free space that may be counted as available when a resync is planned. An
 * existing mirror may use at least twice as much, which leaves it room to grow after the resync.
 */
const RESYNC_SHARE = (1 - MIRROR_FLOOR) / 2;

/** Whether a node can store a volume's copy. `unknown` if it does not respond, or its disk is failing. */
export type Fit = "fits" | "refuses" | "unknown";

type Member = ReturnType<ClusterCore["nodes"]>[number];

export interface CopyNodesOptions {
  core: Pick<ClusterCore, "nodes" | "isMember">;
  membership: Pick<SerfMember, "locate">;
  network: Pick<PeerNetwork, "client" | "peer">;
  enrolled: Pick<EnrolledNodes, "isDenied" | "everyone">;
}

/** Chooses the nodes for mirrors, and makes the calls to those nodes. */
export class CopyNodes {
  readonly #options: CopyNodesOptions;
  readonly #linkChecks = new SingleFlight<number, never>();

  constructor(options: CopyNodesOptions) {
    this.#options = options;
  }

  isRevoked(nodeId: string): boolean {
    return this.#options.enrolled.isDenied(nodeId);
  }

  isLive(nodeId: string): boolean {
    return this.#live().some(({ id }) => id === nodeId);
  }

  /** Reports whether a node is live, and can write to its disk. */
  canStore(nodeId: string): boolean {
    return this.#live().some((node) => node.id === nodeId && !conditionsOf(node).includes("disk"));
  }

  /** Returns why a node cannot store anything now, or undefined if it can. */
  faultOf(nodeId: string): string | undefined {
    if (this.canStore(nodeId)) return undefined;
    return this.isLive(nodeId) ? "it cannot write to its disk" : "it is unreachable";
  }

  /**
   * Measures the fraction of packets that are lost on the way to a node's machine. See {@linkcode
   * measureLoss}.
   */
  async loss(nodeId: string, options: ProbeSeries & { signal: AbortSignal }): Promise<number> {
    const address = this.#options.membership.locate(nodeId);
    return address === undefined ? 1 : await measureLoss(address, options);
  }

  /**
   * Returns whether a node's agent responds both to a call and to a full-size packet before `signal` aborts.
   */
  async isResponsive(nodeId: string, signal: AbortSignal): Promise<boolean> {
    const { core, membership, network } = this.#options;
    const address = membership.locate(nodeId);
    const [self] = core.nodes();
    const sizes = conditionsOf(self).includes("network") ? SMALL_SIZES : FULL_SIZES;
    const answers = await Promise.all([
      network.peer(nodeId).checkNodes({}, { signal }).then(() => true, () => false),
      address !== undefined && echoes(address, { sizes, signal }),
    ]);
    return !answers.includes(false);
  }

  /** Throws `unavailable` if the link to a node loses too many packets for a mirror. */
  async requireGoodLink(nodeId: string, signal: AbortSignal): Promise<void> {
    const loss = await this.#linkChecks.join(
      nodeId,
      ({ signal }) => this.loss(nodeId, { ...BRIEF_PROBES, signal }),
      { signal },
    );
    if (isLossy({ loss })) {
      throw new RuntimeError("unavailable", "the network connection to it loses packets");
    }
  }

  /** Returns whether `node remove` is moving the data off a node. */
  isLeaving(nodeId: string): boolean {
    return this.#options.core.nodes().some((node) => node.id === nodeId && isBeingRemoved(node));
  }

  /** Returns the members that are not live. `stores` says whether one may store copies when it returns. */
  absent(): { id: string; name: string; stores: boolean }[] {
    return this.#members().filter(({ life }) => life !== "live")
      .map(({ id, name, header }) => ({ id, name, stores: header?.tags.copies !== "no" }));
  }

  /** Returns the number of members that are not live, and that may store copies when they return. */
  awayCount(): number {
    return this.#members().filter((node) => node?.life !== "live" && node?.header?.tags.copies !== "no")
      .length;
  }

  client(nodeId: string): Client<typeof CopyService> {
    return this.#options.network.client(CopyService, nodeId);
  }

  /**
   * Returns the live nodes that are not being removed, as candidates for a copy of a volume, in an order that
   * depends on `key`. `groupNodes` lists the ids of the nodes that are preferred because related volumes are
   * on them; see {@linkcode Candidate.hasGroup}.
   */
  candidates(
    key: string,
    { members = [], groupNodes = [] }: {
      members?: readonly { constraints: string[] }[];
      groupNodes?: string[];
    } = {},
  ): Candidate[] {
    const live = new Map(this.#live().filter((node) => !isBeingRemoved(node)).map((node) => [node.id, node]));
    const exclusion = exclusionOf(members);
    return new Rendezvous(live.keys()).first(key, live.size).map((id) => {
      const { name, header, member } = live.get(id)!;
      const tags = { ...member?.tags, ...header?.tags };
      const kind = exclusion({ id, name, tags, cordoned: header?.cordoned ?? false })?.kind;
      // Mark a node as ineligible, which gets its mirror replaced, only if it violates a placement
      // constraint. A cordon is temporary, and not worth copying all data to another node.
      const eligible = { isEligible: kind === undefined, isIneligible: kind === "constraint" };
      return { id, name, zone: tags.zone, ...eligible, hasGroup: groupNodes.includes(id) };
    });
  }

  /**
   * Returns the first `count` candidate nodes that can store a volume copy of `neededBytes`. Throws
   * `precondition` if too few can.
   */
  async choose(
    candidates: readonly Candidate[],
    { count, neededBytes }: { count: number; neededBytes: number },
  ): Promise<Candidate[]> {
    const chosen: Candidate[] = [];
    const reasons: string[] = [];
    for (const candidate of candidates) {
      if (chosen.length >= count) break;
      const reason = await this.refusal(candidate.id, neededBytes);
      if (reason === "") chosen.push(candidate);
      else reasons.push(`${candidate.name}: ${reason}`);
    }
    if (chosen.length >= count) return chosen;
    for (const { name, stores } of this.absent()) if (stores) reasons.push(`${name}: it is unreachable`);
    const why = reasons.length === 0 ? "; add a node" : ` (${reasons.slice(0, MAX_REASONS).join("; ")})`;
    throw new RuntimeError("precondition", `too few other nodes can store a copy${why}`);
  }

  /** Returns why a node cannot store a new copy of `neededBytes`, or "" if it can. */
  async refusal(nodeId: string, neededBytes: number): Promise<string> {
    return this.faultOf(nodeId) ??
      await this.#probe({ nodeId }, { neededBytes }).then(({ refusal }) => refusal, reasonOf);
  }

  /**
   * Asks whether the copy `id` (or a new copy, without `id`) can occupy `neededBytes` on its node. With
   * `reclaims`, the node deletes unused images if necessary. Never throws.
   */
  async fit(
    copy: { id?: string; nodeId: string },
    options: { neededBytes: number; reclaims?: boolean },
  ): Promise<Fit> {
    const response = this.canStore(copy.nodeId)
      ? await this.#probe(copy, options).catch(() => undefined)
      : undefined;
    if (response === undefined) return "unknown";
    return response.refusal === "" && options.neededBytes <= (response.roomBytes ?? Infinity)
      ? "fits"
      : "refuses";
  }

  /**
   * Returns how many bytes the copy `id` (or a new copy, without `id`) can occupy on its node. The node
   * deletes unused images if it has less than `neededBytes`.
   */
  async room(
    { neededBytes, ...copy }: { id?: string; nodeId: string; neededBytes?: number },
    signal: AbortSignal,
  ): Promise<number | undefined> {
    return (await this.#probe(copy, { neededBytes, signal })).roomBytes;
  }

  /**
   * Throws `exhausted` unless a copy's disk has space for a resync of `dataBytes`. A copy that is in sync
   * needs only enough space to stay in sync.
   */
  async requireSpace(
    { id, nodeId, isInSync }: MirrorCopy,
    { dataBytes, signal }: { dataBytes: number; signal: AbortSignal },
  ): Promise<void> {
    // If the node's copy is already in sync, request no additional disk space. The node would otherwise first
    // delete unused container images, which is slow, and mounting the volume waits for this response.
    const neededBytes = isInSync ? 0 : dataBytes;
    const { roomBytes = Infinity, reserveBytes } = await this.#probe({ id, nodeId }, { neededBytes, signal });
    if (dataBytes <= roomBytes + (isInSync ? 1 - MIRROR_LIMIT : RESYNC_SHARE) * reserveBytes) return;
    throw new RuntimeError("exhausted", "its disk is too full for its copy; free space there, or add a node");
  }

  /**
   * Asks a node how much free disk space it has for a volume's copy. If that is less than `neededBytes`, asks
   * again, and lets the node delete unused images first, unless `reclaims` is false.
   */
  async #probe(
    { id: copyId, nodeId }: { id?: string; nodeId: string },
    { neededBytes = 0, reclaims = true, signal }: {
      neededBytes?: number;
      reclaims?: boolean;
      signal?: AbortSignal;
    },
  ) {
    const request = { copyId, neededBytes };
    const response = await this.client(nodeId).probe(request, { signal });
    if (!reclaims || neededBytes === 0 || neededBytes < (response.roomBytes ?? Infinity)) return response;
    return await this.client(nodeId).probe({ ...request, reclaims: true }, { signal, timeoutMs: RECLAIM_MS });
  }

  /**
   * Returns the client through which the primary's storage layer calls a mirror. `register` must be a
   * committed value that names this node as the primary.
   */
  peer({ id, nodeId, nodeName }: MirrorCopy, register: Register): Peer {
    const copy = { id, register };
    const client = () => {
      if (!this.isRevoked(nodeId)) return this.client(nodeId);
      throw cannot(`call node "${nodeName}"`, "denied", "it is revoked");
    };
    const until = (signal: AbortSignal) => ({ signal, timeoutMs: NO_TIMEOUT });
    return {
      id,
      open: async (request, signal) => {
        const { port, isOneTrip, recent } = await client().open({ copy, ...request }, until(signal));
        const host = this.#options.membership.locate(nodeId)?.host;
        if (host !== undefined) return { host, port, isOneTrip, recent };
        throw cannot(`reach node "${nodeName}"`, "unavailable", "it is not a member of the cluster");
      },
      listData: async (range, signal) => (await client().listData({ copy, ...range }, until(signal))).blocks,
      checksums: async (blocks, signal) => {
        const ranges = rangesOf(blocks);
        const request = ranges.length === 1 ? ranges[0] : { blocks };
        return (await client().checksums({ copy, ...request }, until(signal))).checksums;
      },
      track: async (request, signal) => void await client().track({ copy, ...request }, until(signal)),
      inspect: async (signal) => {
        const { stamp, isUninterrupted, sizeBytes, hashedBlocks, exportFailure } = await client().inspect(
          copy,
          until(signal),
        );
        return { stamp: decodeStamp(stamp), isUninterrupted, sizeBytes, hashedBlocks, exportFailure };
      },
    };
  }

  /** Returns the members. Of those that this agent has not heard of since it started, only the names are known. */
  #members(): (Partial<Member> & Pick<Member, "id" | "name">)[] {
    const { core, enrolled } = this.#options;
    const known = core.nodes().filter(({ id, kind, life }) =>
      kind === "hypercore" && (life !== "left" || core.isMember(id))
    );
    const byId = new Map([...enrolled.everyone, ...known].map((node) => [node.id, node]));
    return [...byId.values()].filter(({ id }) => !this.isRevoked(id));
  }

  #live() {
    return this.#options.core.nodes().filter(({ id, life, kind }) =>
      life === "live" && kind === "hypercore" && !this.isRevoked(id)
    );
  }
}
