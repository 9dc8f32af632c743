import { AbortScope, untilAborted } from "../../lib/async.ts";
import { cannot, reasonOf } from "../../lib/errors.ts";
import { JsonFile } from "../../lib/json_file.ts";
import { checkedId, type CopyContext } from "../context.ts";
import { BLOCK_BYTES, type RecentWrites, type TrackRequest } from "../contract.ts";
import { type Daemon, type DaemonOption, NEW_SOCKET } from "../daemon.ts";
import { NbdClient } from "../nbd.ts";
import { Monitor } from "../qmp.ts";

/**
 * Options that give the daemon of a mirror's NBD export a QMP monitor. The daemon creates the socket under a
 * temporary name, which the agent must then rename to `qmp`.
 */
export const EXPORT_MONITOR: readonly DaemonOption[] = [
  ["chardev", `socket,id=qmp,path=${NEW_SOCKET},server=on,wait=off`],
  ["monitor", "chardev=qmp"],
];
/** Maximum number of ranges in {@linkcode RecentWrites}, which must fit into one message. */
const MAX_RANGES = 1 << 18;
/** Name of QEMU's block node for the image. */
const node = "disk";

/**
 * The dirty bitmaps in which a mirror's NBD daemon records the blocks that the primary has recently written.
 * They are in the daemon's memory, so they need no agent, and are lost when the daemon exits. Calls must not
 * overlap.
 */
export class ExportBitmaps {
  readonly #context: CopyContext;
  readonly #daemon: Daemon;
  /**
   * Path of the file that stores the name of one of this mirror's dirty bitmaps: the latest that the volume's
   * primary has confirmed to include all writes that other copies may lack.
   */
  readonly #record: JsonFile<Omit<TrackRequest, "isSettled">>;

  constructor(context: CopyContext, daemon: Daemon) {
    this.#context = context;
    this.#daemon = daemon;
    this.#record = new JsonFile(`${daemon.dir}/settled.json`, { onDamage: "throw", isVolatile: true });
  }

  /**
   * Starts a new dirty bitmap named `bitmap` on this mirror. If `isSettled` is set, the bitmap must already
   * exist, and the older bitmaps are dropped. See `Mirror.track`.
   */
  async track({ backEnd, bitmap, isSettled }: TrackRequest): Promise<void> {
    const request = { backEnd: checkedId(backEnd), bitmap: checkedId(bitmap) };
    using scope = this.#deadline();
    using monitor = await Monitor.open(this.#daemon, scope.signal);
    const names = await bitmapNames(monitor);
    if (!isSettled) {
      await monitor.execute("block-dirty-bitmap-add", { node, name: bitmap, granularity: BLOCK_BYTES });
    } else if (names.includes(bitmap)) {
      await this.#record.write(request);
    } else {
      const reason = "this mirror has no such list of changed blocks";
      throw cannot(`settle bitmap "${bitmap}"`, "precondition", reason);
    }
    const kept = (await this.#record.read())?.bitmap;
    for (const name of names.filter((name) => name !== kept)) {
      await monitor.execute("block-dirty-bitmap-remove", { node, name });
    }
  }

  /**
   * Disconnects the primary from this mirror, and returns the recently written ranges of the mirror's disk
   * image. Returns undefined if these ranges are not reliably known. The caller must stop the QEMU daemon
   * afterwards. Never throws.
   */
  async finish(image: { sizeBytes(): Promise<number> }): Promise<RecentWrites | undefined> {
    try {
      const settled = await this.#record.read();
      if (settled === undefined || (await this.#daemon.process())?.isStopped !== false) return undefined;
      const { backEnd, bitmap: name } = settled;
      using scope = this.#deadline();
      using client = await this.#exportOnly(name, scope.signal);
      const ranges = await untilAborted(client.dirtyRanges(await image.sizeBytes()), scope.signal);
      return ranges.length <= MAX_RANGES ? { backEnd, ranges } : undefined;
    } catch (error) {
      const { log, dir } = this.#context;
      log.warn("cannot read the recent writes of a mirror", { dir, reason: reasonOf(error) });
    }
  }

  /**
   * Stops the NBD server through which the primary writes to this mirror. Then starts a local NBD server that
   * exports the dirty bitmap `name`, and connects to it.
   */
  async #exportOnly(name: string, signal: AbortSignal): Promise<NbdClient> {
    using monitor = await Monitor.open(this.#daemon, signal);
    // Stopping the server waits for the writes in flight.
    await monitor.execute("nbd-server-stop");
    await monitor.execute("block-dirty-bitmap-disable", { node, name });
    const addr = { type: "unix", data: { path: NEW_SOCKET } };
    await this.#daemon.receiveSocket("nbd", () => monitor.execute("nbd-server-start", { addr }));
    await monitor.execute("block-export-add", {
      type: "nbd",
      id: "recent",
      name,
      "node-name": node,
      bitmaps: [name],
    });
    return await NbdClient.open(this.#daemon, { name, hasBitmap: true, signal });
  }

  /**
   * Returns the deadline for an operation on the mirror's dirty bitmaps. It is half of `stepMs`, the timeout
   * of the primary's calls, because such a call may be queued behind this operation and must still finish in
   * time.
   */
  #deadline(): AbortScope {
    return new AbortScope([], { timeoutMs: this.#context.stepMs / 2, ignoresStalls: true });
  }
}

async function bitmapNames(monitor: Monitor): Promise<string[]> {
  const nodes = await monitor.execute<{ "dirty-bitmaps"?: { name: string }[] }[]>("query-named-block-nodes");
  return nodes.flatMap((each) => each["dirty-bitmaps"] ?? []).map(({ name }) => name);
}
