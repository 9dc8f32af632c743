/**
 * The part of a snapshot that is in the front end, where it survives changes of the back end.
 *
 * ```text
 * slot → copy-before-write ─┬─ next slot, or the volume
 *                           └─ NBD → the snapshot's daemon
 * ```
 *
 * A slot is a `raw` block node, because QEMU can replace the child of such a node while it is in use. For
 * that, QEMU 7.2 needs the graph below the node to be a tree.
 *
 * @module
 */
import { MAX_SNAPSHOTS } from "../contract.ts";
import type { DaemonOption } from "../daemon.ts";
import { deleteExports, type Monitor } from "../qmp.ts";

/** Name of the front end's NBD client, which is below all slots. */
export const VOLUME_NODE = "volume";
/** Name prefix of all block nodes, exports and directories of snapshots. */
export const SNAPSHOT_PREFIX = "snapshot";

/** A place for one snapshot in the front end's block graph. Its methods throw `failed`. */
export class Slot {
  readonly name: string;
  /**
   * Name of an export for checking the snapshot: reading it fails once a block was overwritten without being
   * saved.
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
   * The daemon option that adds this slot, empty, to the front end. It must come after the option of the node
   * below.
   */
  get option(): DaemonOption {
    return ["blockdev", this.#leadingTo(this.#below)];
  }

  /**
   * Creates the copy-before-write filter, without inserting it into the data path yet. `target` describes the
   * node that receives the old blocks.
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

  /** Puts the filter into the data path, between two requests. That is the instant of the snapshot. */
  async insert(monitor: Monitor): Promise<void> {
    await monitor.execute("blockdev-reopen", { options: [this.#leadingTo(this.#filter)] });
  }

  /** Adds the {@linkcode probe}. No data is read through `snapshot-access`, which reports the holes of the live disk in QEMU 7.2. */
  async addProbe(monitor: Monitor): Promise<void> {
    await monitor.execute("blockdev-add", {
      driver: "snapshot-access",
      "node-name": this.probe,
      file: this.#filter,
    });
    await monitor.execute("block-export-add", { type: "nbd", id: this.probe, "node-name": this.probe });
  }

  /** Empties the slot, by undoing whichever setup steps were completed. */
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

/** The snapshot slots of each front end, topmost first. */
export const SLOTS: readonly Slot[] = Array.from({ length: MAX_SNAPSHOTS }, (_, index) => new Slot(index));
