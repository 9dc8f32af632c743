import { RuntimeError } from "../lib/errors.ts";
import { fnv1a } from "../lib/text.ts";

/** Number of user and group ids in a container: 0 to 65535, as in Docker, Podman and Kubernetes. */
export const IDS_PER_CONTAINER = 65_536;

/**
 * First and last id of the range that systemd reserves for containers on the host. No login user should have an id in this range.
 */
export const FIRST_HOST_ID = 524_288;
const LAST_HOST_ID = 1_879_048_191;

/** Number of id ranges on a node, and thus the maximum number of its containers with user namespaces. */
export const MAX_ID_RANGES = (LAST_HOST_ID + 1 - FIRST_HOST_ID) / IDS_PER_CONTAINER;

/** Assigns a separate range of host user and group ids to each container, so that containers never share a host user. */
export class IdRanges {
  readonly #indexes = new Map<string, number>();
  readonly #taken = new Set<number>();

  /**
   * Returns the first host id of a container's range. Assigns a free range if the container has none. Throws `exhausted` if no
   * range is free.
   *
   * A container that is recreated usually gets the same range again, because the search for a free range starts at a hash of its
   * id.
   */
  take(containerId: string): number {
    const own = this.#indexes.get(containerId);
    if (own !== undefined) return firstId(own);
    if (this.#taken.size === MAX_ID_RANGES) {
      throw new RuntimeError(
        "exhausted",
        `Cannot assign ids to container "${containerId}": all ${MAX_ID_RANGES} ranges are taken`,
      );
    }
    let index = fnv1a(containerId) % MAX_ID_RANGES;
    while (this.#taken.has(index)) index = (index + 1) % MAX_ID_RANGES;
    this.#add(containerId, index);
    return firstId(index);
  }

  /** Records a range that an earlier agent process assigned to a container. */
  adopt(containerId: string, firstHostId: number): void {
    this.#add(containerId, (firstHostId - FIRST_HOST_ID) / IDS_PER_CONTAINER);
  }

  /** Transfers a container's range to another container. */
  rename(from: string, to: string): void {
    const index = this.#indexes.get(from);
    if (index === undefined) return;
    this.#indexes.delete(from);
    this.#indexes.set(to, index);
  }

  /** Releases a container's range. Idempotent. */
  free(containerId: string): void {
    const index = this.#indexes.get(containerId);
    if (index === undefined) return;
    this.#indexes.delete(containerId);
    this.#taken.delete(index);
  }

  #add(containerId: string, index: number): void {
    this.#indexes.set(containerId, index);
    this.#taken.add(index);
  }
}

function firstId(index: number): number {
  return FIRST_HOST_ID + index * IDS_PER_CONTAINER;
}
