/**
 * The part of a volume snapshot that lives in the front end, the QEMU daemon behind the volume's loop device.
 * That daemon lasts as long as the mount, so a snapshot survives changes of the mirrors.
 *
 * A slot is a place in the daemon's block graph at which a snapshot's copy-before-write filter can be
 * inserted. It is a `raw` block node, because QEMU can replace the child of such a node while it is in use.
 * For that, QEMU 7.2 needs the graph below the node to be a tree.
 *
 * ```text
 * slot → copy-before-write ─┬─ next slot, or the volume
 *                           └─ NBD → the snapshot's daemon
 * ```
 *
 * @module
 */
import { MAX_SNAPSHOTS } from "../contract.ts";
import type { DaemonOption } from "../daemon.ts";
import { deleteExports, type Monitor } from "../qmp.ts";

/**
 * Name of the QEMU block node that represents the volume itself: the NBD client at the bottom of the
 * front-end daemon's block graph, below all snapshot filters.
 */
export const VOLUME_NODE = "volume";
/** Name prefix of all block nodes, exports and directories of snapshots. */
export const SNAPSHOT_PREFIX = "snapshot";

/**
 * A position in the QEMU block graph of a mounted volume where a copy-before-write filter can be inserted, to
 * take one snapshot of the volume. The methods throw `failed`.
 */
export class Slot {
  readonly name: string;
  /**
   * Name of an NBD export that is read to check the snapshot. Reading it fails once a block was overwritten
   * without its old content being saved.
   */
  readonly probe: string;
  readonly #below: string;
  readonly #filter: string;

  constructor(index: number) {
    this.name = SNAPSHOT_PREFIX + index;
    this.probe = `${this.name}-probe`;
    this.#below = index + 1 < MAX_SNAPSHOTS ? SNAPSHOT_PREFIX + (index + 1) : VOLUME_NODE;
    this.#filter = `${this.name}-filter`;
  }

  /**
   * The QEMU command-line option that adds a placeholder to the volume's chain of block nodes. A snapshot can
   * later be inserted at this placeholder. The option must come after the option that defines the next lower
   * block node.
   */
  get option(): DaemonOption {
    return ["blockdev", this.#leadingTo(this.#below)];
  }

  /**
   * Creates QEMU's copy-before-write filter for a snapshot, but does not route writes through it yet.
   * `target` describes the QEMU block node that receives the old content of overwritten blocks.
   */
  async prepare(monitor: Monitor, target: object): Promise<void> {
    await monitor.execute("blockdev-add", {
      driver: "copy-before-write",
      "node-name": this.#filter,
      file: this.#below,
      target,
      discard: "unmap",
      "on-cbw-error": "break-snapshot",
    });
  }

  /**
   * Inserts QEMU's copy-before-write filter between two of the volume's I/O requests. The snapshot shows the
   * data as of that instant.
   */
  async insert(monitor: Monitor): Promise<void> {
    await monitor.execute("blockdev-reopen", { options: [this.#leadingTo(this.#filter)] });
  }

  /**
   * Adds the NBD export ({@linkcode probe}) that is read to check whether the snapshot is intact. It uses
   * QEMU's `snapshot-access` driver. The snapshot's data is not read through that driver, because in QEMU 7.2
   * it reports the holes of the live disk instead of the snapshot's.
   */
  async addProbe(monitor: Monitor): Promise<void> {
    await monitor.execute("blockdev-add", {
      driver: "snapshot-access",
      "node-name": this.probe,
      file: this.#filter,
    });
    await monitor.execute("block-export-add", { type: "nbd", id: this.probe, "node-name": this.probe });
  }

  /**
   * Removes the QEMU block nodes and the NBD export that were added to take a snapshot. Also works if only
   * some of them were added.
   */
  async clear(monitor: Monitor): Promise<void> {
    await deleteExports(monitor, (id) => id === this.probe);
    const nodes = await monitor.execute<{ "node-name": string }[]>("query-named-block-nodes", { flat: true });
    for (const name of [this.probe, this.#filter]) {
      if (!nodes.some((node) => node["node-name"] === name)) continue;
      if (name === this.#filter) {
        await monitor.execute("blockdev-reopen", { options: [this.#leadingTo(this.#below)] });
      }
      await monitor.execute("blockdev-del", { "node-name": name });
    }
  }

  #leadingTo(file: string): object {
    return { driver: "raw", "node-name": this.name, file, discard: "unmap" };
  }
}

/**
 * The positions in QEMU's block graph for a volume at which the filter of a snapshot can be inserted, topmost
 * first. Each concurrent snapshot needs one.
 */
export const SLOTS: readonly Slot[] = Array.from({ length: MAX_SNAPSHOTS }, (_, index) => new Slot(index));
