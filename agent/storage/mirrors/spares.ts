import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { copiesOf, isInSyncOn, minCopiesOf } from "../volumes/core/mirroring.ts";
import type { Register, Update } from "../volumes/core/register.ts";
import { COPIES_WITH_SPARE, hasDefaultMinimum, hasSpare } from "../volumes/core/spare.ts";
import type { Registers } from "../volumes/registers.ts";
import type { CopyFiles } from "./copy_files.ts";
import type { CopyNodes, Fit } from "./copy_nodes.ts";
import { dropSpare, nextSpareStep, SPARE_HEADROOM, type SpareStep } from "./core/spare_steps.ts";
import { raiseDefaultMinimum, setSpare } from "./core/steps.ts";
import type { VolumeGroups } from "./volume_groups.ts";

/**
 * Interval at which the other nodes are asked about their free space for a group's spare, in milliseconds. They
 * are asked at once if a node has joined or left.
 */
const ASK_MS = 30_000;
/** A copy moves to a roomier node if its own node has less than this fraction of the group's data free. */
const CRAMPED_SHARE = SPARE_HEADROOM / 2;

export interface SparesOptions {
  nodeId: string;
  nodes: CopyNodes;
  groups: VolumeGroups;
  files: Pick<CopyFiles, "get">;
  registers: Pick<Registers, "records" | "change">;
  /** Aborts when the agent stops. */
  signal: AbortSignal;
  log: Log;
}

/** A volume, and the disk space in bytes that each of its copies needs. */
export interface SizedVolume {
  value: Register;
  dataBytes: number;
}

/** A volume that may not exist yet. */
type PlannedVolume = Partial<SizedVolume> & Pick<SizedVolume, "dataBytes">;

/** What is known about the spare of a group of volumes that fail over together. */
interface GroupState {
  /** When a volume of the group was last reviewed. This and `askedMs` are in monotonic milliseconds. */
  reviewedMs: number;
  askedMs: number;
  /** The ids of the nodes that were live at `askedMs`. */
  askedIds: string;
  /** Id of a node that is running out of space, and from which the group's copies are moving away. */
  crampedId?: string;
}

/**
 * Adapts the spare and the default minimum of this node's volumes to the cluster. It decides how many copies a
 * volume should have; `Repairs` adds and removes them. The rules are in `core/spare_steps.ts`.
 */
export class Spares {
  readonly #options: SparesOptions;
  readonly #groups = new Map<string, GroupState>();
  /** Allows one review at a time, so that two groups never count on the same free space. */
  readonly #turn = new Semaphore(1);

  constructor(options: SparesOptions) {
    this.#options = options;
  }

  /** Returns the id of the node that the copies of the group `key` should leave, because its disk is filling up. */
  crampedNodeOf(key: string): string | undefined {
    return this.#groups.get(key)?.crampedId;
  }

  /**
   * Takes the next step for a mounted volume and its group: adds, moves or withdraws the spare, or raises the
   * minimum. Never lowers a minimum. Throws `unavailable` without a majority.
   */
  async review(value: Register): Promise<void> {
    const { groups, registers, signal } = this.#options;
    if (this.#stepFor(value) === undefined) return;
    using _turn = await this.#turn.acquire(signal);
    const current = groups.own(value.name);
    const step = current && this.#stepFor(current);
    if (current === undefined || step === undefined) return;
    if (step === "raise") return void await registers.change(current, raiseDefaultMinimum(current));
    if (step === "add" && this.#isFillingAnother(value.name)) return;
    const state = this.#stateIfDue(value.name);
    if (state === undefined) return;
    const group = await this.#groupOf(value.name);
    if (step === "add") {
      const { fitting } = await this.#countNodes(group, { headroom: SPARE_HEADROOM });
      if (fitting >= COPIES_WITH_SPARE) await this.#changeAll(group, (each) => setSpare(each, true));
    } else if (step === "fill") {
      // The minimum is still 1, so withdrawing the spare only frees the space that its copy has taken.
      const unprotected = group.filter(({ value }) => minCopiesOf(value) === 1);
      if (await this.hasTooFewNodes(group)) {
        await this.#changeAll(unprotected, (each) => setSpare(each, false));
      }
    } else state.crampedId = await this.#findCramped(group, state.crampedId);
  }

  /**
   * Lowers the default minimum of a volume and its group, if a copy's node is leaving the cluster for good and no
   * other member could replace it. Must be called before that copy is removed.
   */
  async beforeRepair(value: Register): Promise<void> {
    const { nodes } = this.#options;
    if (!hasDefaultMinimum(value.mirroring) || minCopiesOf(value) === 1) return;
    const isGoing = ({ nodeId }: { nodeId: string }) => nodes.isRevoked(nodeId) || nodes.isLeaving(nodeId);
    if (copiesOf(value).some(isGoing)) await this.fit([value]);
  }

  /**
   * Lowers the default minimum of these volumes and of those that fail over with them, if fewer than three members
   * can store them all. This node may be their primary or a mirror.
   */
  async fit(values: readonly Register[]): Promise<void> {
    const related = values.flatMap(({ name }) => this.#options.groups.of(name).volumes);
    const byId = new Map([...values, ...related].map((value) => [value.id, value]));
    const group = await this.#measure([...byId.values()]);
    if (group.every(({ value }) => minCopiesOf(value) === 1)) return;
    if (await this.hasTooFewNodes(group, { reclaims: true })) await this.#changeAll(group, () => dropSpare);
  }

  /**
   * Returns the volumes of those groups for which fewer than three members have room. The groups get their
   * copies at the same time, so each must fit beside the earlier groups that fit.
   */
  async withoutRoom(groups: readonly (readonly SizedVolume[])[]): Promise<SizedVolume[]> {
    const fitting: SizedVolume[] = [];
    const others: SizedVolume[] = [];
    for (const group of groups.filter(({ length }) => length > 0)) {
      if (await this.hasTooFewNodes([...fitting, ...group], { reclaims: true })) others.push(...group);
      else fitting.push(...group);
    }
    return others;
  }

  /**
   * Returns whether fewer than three members can store these volumes. Members that are away or do not respond
   * count as having room. With `reclaims`, the nodes delete unused images if that is necessary.
   */
  async hasTooFewNodes(group: readonly PlannedVolume[], { reclaims = false } = {}): Promise<boolean> {
    const { fitting, unknown } = await this.#countNodes(group, { reclaims });
    return fitting + unknown + this.#options.nodes.awayCount() < COPIES_WITH_SPARE;
  }

  #stepFor(value: Register): SpareStep | undefined {
    const { nodes } = this.#options;
    if (!hasDefaultMinimum(value.mirroring)) return undefined;
    return nextSpareStep(value, (id) => nodes.canStore(id) && !nodes.isLeaving(id));
  }

  /** Returns whether a volume outside the group of `name` is still being copied to its new spare. */
  #isFillingAnother(name: string): boolean {
    const { groups, registers, nodeId } = this.#options;
    const names = groups.around([name]);
    return registers.records.registers().some((each) =>
      each.holder === nodeId && hasSpare(each.mirroring) && !names.includes(each.name) &&
      this.#stepFor(each) === "fill"
    );
  }

  /** Returns the state of a volume's group if it is time to ask the nodes about their free space. */
  #stateIfDue(name: string): GroupState | undefined {
    const { groups, nodes } = this.#options;
    const nowMs = performance.now();
    const { key } = groups.of(name);
    for (const [each, { reviewedMs }] of this.#groups) {
      if (nowMs - reviewedMs > 2 * ASK_MS) this.#groups.delete(each);
    }
    const state = this.#groups.get(key) ?? { reviewedMs: nowMs, askedMs: -Infinity, askedIds: "" };
    this.#groups.set(key, Object.assign(state, { reviewedMs: nowMs }));
    const askedIds = nodes.candidates(key).map(({ id }) => id).join();
    if (askedIds === state.askedIds && nowMs - state.askedMs < ASK_MS) return undefined;
    return Object.assign(state, { askedIds, askedMs: nowMs });
  }

  /** Returns the disk images with the default minimum among the volumes that fail over with `name`. */
  #groupOf(name: string): Promise<SizedVolume[]> {
    return this.#measure(this.#options.groups.of(name).volumes);
  }

  /** Returns the sizes of those volumes that have the default minimum, and a copy in sync on this node. */
  async #measure(values: readonly Register[]): Promise<SizedVolume[]> {
    const { files, nodeId } = this.#options;
    const group: SizedVolume[] = [];
    for (const value of values.filter(({ mirroring }) => hasDefaultMinimum(mirroring))) {
      const own = copiesOf(value).find((copy) => copy.nodeId === nodeId && copy.isInSync);
      if (own !== undefined) {
        group.push({ value, dataBytes: (await files.get(own.id).usage()).allocatedBytes });
      }
    }
    return group;
  }

  async #changeAll(group: readonly SizedVolume[], step: (value: Register) => Update): Promise<void> {
    for (const { value } of group) await this.#options.registers.change(value, step(value));
  }

  /**
   * Counts the live nodes that have a group's copies or room for them, including this node, and the nodes that
   * did not say. Stops once there are enough.
   */
  async #countNodes(
    group: readonly PlannedVolume[],
    options: { headroom?: number; reclaims?: boolean },
  ): Promise<{ fitting: number; unknown: number }> {
    const { nodes, nodeId: selfId } = this.#options;
    const counts = { fitting: 1, unknown: 0 };
    const hasCopies = (id: string) => Number(group.every(({ value }) => value && isInSyncOn(value, id)));
    const others = nodes.candidates(selfId).map(({ id }) => id).filter((id) => id !== selfId);
    for (const id of others.sort((a, b) => hasCopies(b) - hasCopies(a))) {
      if (counts.fitting >= COPIES_WITH_SPARE) break;
      const fit = await this.#fitOn(id, { group, ...options });
      if (fit !== "refuses") counts[fit === "fits" ? "fitting" : "unknown"]++;
    }
    return counts;
  }

  /** Asks whether a node has room for those volumes of a group that are not in sync there, plus `headroom`. */
  async #fitOn(
    nodeId: string,
    { group, headroom = 0, reclaims = false }: {
      group: readonly PlannedVolume[];
      headroom?: number;
      reclaims?: boolean;
    },
  ): Promise<Fit> {
    const { nodes } = this.#options;
    let newBytes: number | undefined;
    for (const { value, dataBytes } of group) {
      const copy = copiesOf(value).find((each) => each.nodeId === nodeId);
      const neededBytes = Math.ceil(dataBytes * (1 + headroom));
      if (copy === undefined) newBytes = (newBytes ?? 0) + neededBytes;
      else if (!copy.isInSync) {
        const fit = await nodes.fit(copy, { neededBytes, reclaims });
        if (fit !== "fits") return fit;
      }
    }
    return newBytes === undefined ? "fits" : await nodes.fit({ nodeId }, { neededBytes: newBytes, reclaims });
  }

  /**
   * Returns the id of a mirror's node that is running out of space, if another node has room for the group. The
   * application's home node keeps its copies. `movingId` is the previous result.
   */
  async #findCramped(group: readonly SizedVolume[], movingId?: string): Promise<string | undefined> {
    const { nodes, registers, nodeId: selfId, signal, log } = this.#options;
    const usedIds = new Set(group.flatMap(({ value }) => copiesOf(value).map(({ nodeId }) => nodeId)));
    // Finish a move that has begun, although the volumes that have left have freed some space.
    if (usedIds.size > COPIES_WITH_SPARE) return usedIds.has(movingId ?? "") ? movingId : undefined;
    const freeIds = nodes.candidates(selfId).map(({ id }) => id).filter((id) => !usedIds.has(id));
    if (freeIds.length === 0) return undefined;
    const homeId = registers.records.homes.groupWith(group.map(({ value }) => value.name))?.home.nodeId;
    const marginBytes = CRAMPED_SHARE * group.reduce((sum, { dataBytes }) => sum + dataBytes, 0);
    for (const nodeId of [...usedIds].filter((id) => id !== selfId && id !== homeId && nodes.isLive(id))) {
      const freeBytes = await nodes.room({ nodeId }, signal).catch((error) =>
        void log.debug("cannot ask a node for its free space", { node: nodeId, reason: reasonOf(error) })
      );
      if ((freeBytes ?? Infinity) >= marginBytes) continue;
      for (const id of freeIds) {
        if (await this.#fitOn(id, { group, headroom: SPARE_HEADROOM }) === "fits") return nodeId;
      }
    }
  }
}
