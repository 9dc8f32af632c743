/**
 * Limits the comparison of mirrors after a failover. When a primary dies, two mirrors can differ only in the
 * writes that were in flight. So each mirror records the blocks that it has recently received
 * (export_bitmaps.ts), and the primary regularly tells the mirrors which writes all copies have. A new
 * primary compares only the remaining blocks. See docs/explanations/storage.md.
 *
 * @module
 */
import { AbortScope, allDone } from "../../lib/async.ts";
import {
  BLOCK_BYTES,
  type BlockRange,
  type PassOptions,
  type Peer,
  PeerError,
  type RecentWrites,
} from "../contract.ts";
import { type CallLimits, callPeer, type PeerLink } from "../peer_link.ts";
import { countBlocks, unite } from "../resync/block_ranges.ts";

/**
 * Amount of writes after which the mirrors start new dirty bitmaps, in bytes. If the writes are small and
 * scattered, up to 16 times as much is compared after a failover, because the bitmaps track whole blocks of
 * 64 KiB.
 */
const RENEWAL_BYTES = 8 << 20;

/**
 * The daemon on the primary (the back end) that currently replicates a volume's writes to the in-sync
 * mirrors.
 */
interface Served extends CallLimits {
  /**
   * Unique name of the QEMU daemon that currently replicates the volume's writes to the mirrors; see
   * {@linkcode RecentWrites.backEnd}.
   */
  backEnd: string;
  /** Number of bytes that were written to the volume since it was mounted. */
  writtenBytes: number;
  /**
   * Waits until all writes that have started are complete. Returns false if the replicating daemon was
   * replaced meanwhile, which happens when the set of mirrors changes.
   */
  drain(): Promise<boolean>;
}

/**
 * Tells a volume's mirrors to start new dirty bitmaps from time to time, so that their bitmaps contain only
 * recent writes. Runs on the primary.
 */
export class WriteTracking {
  #last: { key: string; writtenBytes: number } | undefined;

  /**
   * Tells the mirrors to start new dirty bitmaps, if they have none yet or if {@linkcode RENEWAL_BYTES} were
   * written since the last ones. Throws {@linkcode PeerError}.
   */
  async renewIfDue(
    peers: readonly Peer[],
    { backEnd, writtenBytes, drain, ...limits }: Served,
  ): Promise<void> {
    const key = [backEnd, ...peers.map(({ id }) => id)].join();
    if (key === this.#last?.key && writtenBytes - this.#last.writtenBytes < RENEWAL_BYTES) return;
    const request = { backEnd, bitmap: crypto.randomUUID() };
    const tell = (isSettled: boolean) =>
      allDone(
        peers.map((peer) =>
          callPeer(peer, (signal) => peer.track({ ...request, isSettled }, signal), limits)
        ),
      );
    await tell(false);
    // Wait for the writes in flight, which may have begun before the mirrors started their new dirty bitmaps.
    // Afterwards, all copies have every write that is missing from the new bitmaps, so the mirrors can drop
    // the old bitmaps.
    if (!await drain()) return;
    await tell(true);
    this.#last = { key, writtenBytes };
  }
}

/**
 * Runs `pass`, which makes a mirror identical to the unmounted local copy, on as few blocks as possible.
 *
 * Two copies that received writes from the same primary can differ only in the blocks that they received
 * last. `own` lists those blocks for the local copy. If the mirror has such a list too, only the listed
 * blocks are compared. Otherwise all data is compared, and {@linkcode PeerError} is thrown if that takes
 * longer than `fullPassMs`.
 */
export async function withRecentWrites<T extends PassOptions>(
  pass: (link: PeerLink, options: NoInfer<T> & { ranges?: BlockRange[] }) => Promise<void>,
  { link, own, options }: { link: PeerLink; own: RecentWrites | undefined; options: T },
): Promise<void> {
  const { peer, recent } = link;
  if (own !== undefined && own.backEnd === recent?.backEnd) {
    const ranges = unite(own.ranges, recent.ranges);
    const dataBytes = Math.min(options.dataBytes ?? Infinity, BLOCK_BYTES * countBlocks(ranges));
    return await pass(link, { ...options, ranges, dataBytes });
  }
  using scope = new AbortScope([options.signal], { timeoutMs: options.fullPassMs, ignoresStalls: true });
  await pass(link, { ...options, signal: scope.signal }).catch((error) => {
    if (options.signal.aborted || !scope.signal.aborted) throw error;
    throw new PeerError(
      peer.id,
      "all its data must be compared, so the volume is mounted without this mirror for now",
    );
  });
}
