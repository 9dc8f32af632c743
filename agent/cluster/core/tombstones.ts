import { create } from "@bufbuild/protobuf";
import { type Tombstone, TombstoneSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { MAX_MISSED_TOMBSTONES, MAX_TOMBSTONES, TOMBSTONE_MS } from "./limits.ts";

/** A tombstone, and whether this node publishes it. */
export interface TombstoneEntry {
  tombstone: Tombstone;
  isOwn: boolean;
  /**
   * Whether a node failed while it had an instance of the workload. That node may come back with the
   * instance, so the tombstone is kept longer.
   */
  isMissed: boolean;
  /** Id of the node that published the tombstone; absent if this node did. */
  from?: string;
}

/** Minimum interval between two checks for expired tombstones, in milliseconds. */
const EXPIRE_EVERY_MS = 60_000;

/**
 * Tombstones of workloads that were stopped permanently. A tombstone applies to all generations of its id,
 * because ids are not reused.
 */
export class Tombstones {
  readonly #buried = new Map<string, TombstoneEntry>();
  /** Ids of the workloads that have an instance on a failed node, in the order of the failures. */
  readonly #away = new Set<string>();
  #expiredMs = -Infinity;

  get size(): number {
    return this.#buried.size;
  }

  has(id: string): boolean {
    return this.#buried.has(id);
  }

  get(id: string): TombstoneEntry | undefined {
    return this.#buried.get(id);
  }

  /** Returns all tombstones, oldest first. */
  all(): Tombstone[] {
    return Array.from(this.#buried.values(), ({ tombstone }) => tombstone);
  }

  /** Returns the tombstones that this node publishes. */
  own(): Tombstone[] {
    return Array.from(this.#buried.values()).filter(({ isOwn }) => isOwn).map(({ tombstone }) => tombstone);
  }

  /**
   * Adds a tombstone. Returns false if it is already known or has expired. A stop time in the future (clock skew) is replaced by
   * the current time, so that the tombstone does not outlive its normal lifetime.
   */
  add(
    given: Tombstone,
    options: { wallMs: number; isOwn: boolean; isMissed?: boolean; from?: string },
  ): boolean {
    const { wallMs, isOwn, isMissed = this.#away.has(given.id), from } = options;
    const stoppedAtMs = Math.min(Number(given.stoppedAtMs), wallMs);
    if (given.id === "" || (!isMissed && stoppedAtMs + TOMBSTONE_MS <= wallMs)) return false;
    const known = this.#buried.get(given.id);
    if (known !== undefined && known.tombstone.generation >= given.generation && known.isOwn >= isOwn) {
      return false;
    }
    const generation = known && known.tombstone.generation > given.generation
      ? known.tombstone.generation
      : given.generation;
    const tombstone = create(TombstoneSchema, {
      id: given.id,
      generation,
      stoppedAtMs: BigInt(Math.round(stoppedAtMs)),
    });
    this.#buried.delete(given.id);
    this.#buried.set(given.id, {
      tombstone,
      isOwn: isOwn || known?.isOwn === true,
      isMissed: isMissed || known?.isMissed === true,
      from: known ? known.from : from,
    });
    for (const id of this.#buried.keys()) {
      if (this.#buried.size <= MAX_TOMBSTONES) break;
      this.#buried.delete(id);
    }
    return true;
  }

  /**
   * Notes that a node with an instance of this workload has failed. If the workload is removed later, its
   * tombstone is then kept longer, so that the node still learns of the removal when it comes back. Returns
   * false if this was already noted.
   */
  expectReturn(id: string): boolean {
    if (this.#away.has(id)) return false;
    this.#away.add(id);
    if (this.#away.size > MAX_TOMBSTONES) this.#away.delete(this.#away.keys().next().value!);
    return true;
  }

  /**
   * Keeps a workload's tombstone for longer than usual, because a node that had an instance of the workload
   * was removed from the membership and may come back. This also applies to a tombstone that is created
   * later.
   *
   * This node stops publishing the tombstone, and publishes it again if the instance reappears. Returns
   * whether a tombstone exists now.
   */
  miss(id: string): boolean {
    this.expectReturn(id);
    const buried = this.#buried.get(id);
    if (buried === undefined) return false;
    this.#buried.set(id, { ...buried, isOwn: false, isMissed: true });
    return true;
  }

  /** Removes expired tombstones, at most once a minute. Returns whether any were removed. */
  expire(wallMs: number): boolean {
    if (Math.abs(wallMs - this.#expiredMs) < EXPIRE_EVERY_MS) return false;
    this.#expiredMs = wallMs;
    const before = this.#buried.size;
    const missed: string[] = [];
    for (const [id, { tombstone, isMissed }] of this.#buried) {
      if (Number(tombstone.stoppedAtMs) + TOMBSTONE_MS > wallMs) continue;
      if (isMissed) missed.push(id);
      else this.#buried.delete(id);
    }
    for (const id of missed.slice(0, -MAX_MISSED_TOMBSTONES)) this.#buried.delete(id);
    return this.#buried.size < before;
  }

  /** Serializes the tombstones, and the ids of the workloads on failed nodes, for storage on disk. */
  serialise(): string {
    const rows = Array.from(
      this.#buried.values(),
      ({ tombstone: { id, generation, stoppedAtMs }, isOwn, isMissed, from }) => {
        return [id, String(generation), Number(stoppedAtMs), isOwn ? 1 : 0, isMissed ? 1 : 0, from];
      },
    );
    return JSON.stringify({ version: 1, tombstones: rows, away: [...this.#away] });
  }

  /**
   * Loads the tombstones of stopped workloads from the text that {@linkcode serialise} returned. Throws
   * `Error` if the text is invalid.
   */
  load(text: string, wallMs: number): void {
    try {
      const { version, tombstones, away } = JSON.parse(text);
      if (version !== 1 || !Array.isArray(tombstones)) throw new Error("the file has an unsupported version");
      for (const id of away) this.expectReturn(String(id));
      for (const [id, generation, stoppedAtMs, isOwn, isMissed, from] of tombstones) {
        if (typeof id !== "string" || !Number.isFinite(stoppedAtMs)) throw new Error("a row is damaged");
        const tombstone = create(TombstoneSchema, {
          id,
          generation: BigInt(generation),
          stoppedAtMs: BigInt(Math.round(stoppedAtMs)),
        });
        this.add(tombstone, {
          wallMs,
          isOwn: isOwn === 1,
          isMissed: isMissed === 1,
          from: from ?? undefined,
        });
      }
    } catch (cause) {
      const reason = reasonOf(cause);
      throw new Error(`Cannot read the tombstones: ${reason}`, { cause });
    }
  }
}
