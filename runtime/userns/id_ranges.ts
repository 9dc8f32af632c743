import { cannot } from "../lib/errors.ts";
import { fnv1a } from "../lib/text.ts";

/** Number of user and group ids in a container: 0 to 65535, as in Docker, Podman and Kubernetes. */
export const IDS_PER_CONTAINER = 65_536;

/**
 * First and last id of the range that systemd reserves for containers on the host. No login user should have an id in this range.
 */
export const FIRST_HOST_ID = 524_288;
export const LAST_HOST_ID = 1_879_048_191;

/**
 * Number of ranges of host user ids on a node, and thus the maximum number of its containers with user
 * namespaces. A request to start more is refused.
 */
export const MAX_ID_RANGES = (LAST_HOST_ID + 1 - FIRST_HOST_ID) / IDS_PER_CONTAINER;

/**
 * The two pools of host user id ranges: one for ordinary containers, and one for containers whose seccomp
 * filter forbids creating setuid files. The single range between the two pools holds the user ids of the
 * daemons that serve volume mirrors.
 */
const POOLS = {
  ordinary: { first: 0, size: MAX_ID_RANGES },
  filtered: { first: MAX_ID_RANGES + 1, size: 4_000 },
};

/** A host id that belongs to no user and no container. */
export const UNMAPPED_ID = firstId(POOLS.filtered.first + POOLS.filtered.size);

/**
 * Returns whether the range of host ids that starts at `firstHostId` is reserved for containers whose seccomp
 * filter forbids creating setuid files. Such containers need their own ranges. An unfiltered container with
 * the same ids could otherwise set the setuid bit on an open file that a filtered container passes to it.
 */
export function isFilteredRange(firstHostId: number | undefined): boolean {
  return firstHostId !== undefined && firstHostId > LAST_HOST_ID;
}

/**
 * Assigns a separate range of host user and group ids to each container or group of containers, so that
 * unrelated containers never share a host user.
 */
export class IdRanges {
  readonly #indexes = new Map<string, number>();
  /** Number of containers that use each range of host user ids, by the range's index. */
  readonly #taken = new Map<number, number>();
  /**
   * For each group of containers that share a range of host user ids, the index of that range. Keyed by
   * {@linkcode groupKey}.
   */
  readonly #groups = new Map<string, number>();

  /**
   * Returns the first id of the range of host user ids that a container uses. If the container has no range
   * yet, assigns the range of its group, or a free range. Throws `exhausted` if no range is free.
   *
   * A container that is recreated usually gets the same range again, because the search for a free range
   * starts at a hash of the container's id.
   */
  take(containerId: string, group?: string, { isFiltered = false } = {}): number {
    const own = this.#indexes.get(containerId);
    if (own !== undefined) return firstId(own);
    const shared = group === undefined ? undefined : this.#groups.get(groupKey(group, isFiltered));
    const index = shared ?? this.#freeIndex(containerId, isFiltered ? POOLS.filtered : POOLS.ordinary);
    this.#add(containerId, { index, group });
    return firstId(index);
  }

  #freeIndex(containerId: string, { first, size }: { first: number; size: number }): number {
    const hash = fnv1a(containerId);
    for (let step = 0; step < size; step++) {
      const index = first + (hash + step) % size;
      if (!this.#taken.has(index)) return index;
    }
    throw cannot(`assign ids to container "${containerId}"`, "exhausted", `all ${size} ranges are taken`);
  }

  /** Records a range of host user ids that an earlier agent process has assigned to a container. */
  adopt(containerId: string, { firstHostId, group }: { firstHostId: number; group?: string }): void {
    this.#add(containerId, { index: (firstHostId - FIRST_HOST_ID) / IDS_PER_CONTAINER, group });
  }

  /** Transfers a container's range of host user ids to another container. */
  rename(from: string, to: string): void {
    const index = this.#indexes.get(from);
    if (index === undefined) return;
    this.#indexes.delete(from);
    this.#indexes.set(to, index);
  }

  /** Releases a container's range of host user ids. Idempotent. */
  free(containerId: string): void {
    const index = this.#indexes.get(containerId);
    if (index === undefined) return;
    this.#indexes.delete(containerId);
    const others = this.#taken.get(index)! - 1;
    if (others > 0) return void this.#taken.set(index, others);
    this.#taken.delete(index);
    for (const [group, each] of this.#groups) if (each === index) this.#groups.delete(group);
  }

  #add(containerId: string, { index, group }: { index: number; group?: string }): void {
    this.#indexes.set(containerId, index);
    this.#taken.set(index, (this.#taken.get(index) ?? 0) + 1);
    if (group !== undefined) this.#groups.set(groupKey(group, isFilteredRange(firstId(index))), index);
  }
}

function firstId(index: number): number {
  return FIRST_HOST_ID + index * IDS_PER_CONTAINER;
}

/**
 * Returns the key under which a container group's range of host ids is stored. A group has two separate
 * ranges: one for its containers whose seccomp filter forbids creating setuid files (`isFiltered`), and one
 * for the others.
 */
function groupKey(group: string, isFiltered: boolean): string {
  return `${group} ${isFiltered}`;
}
