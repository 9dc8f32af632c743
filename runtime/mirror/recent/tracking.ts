/**
 * Limits the comparison of mirrors after a failover. When a primary dies, two mirrors can differ only in the
 * writes that were in flight. So each export records its recent writes (export_bitmaps.ts), the primary tells
 * the exports which writes all copies have, and the new primary compares only the rest. See
 * docs/explanations/mirrors.md.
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
 * Amount of writes after which the exports get new dirty bitmaps, in bytes. If the writes are scattered, up
 * to 16 times as much is compared after a failover.
 */
const RENEWAL_BYTES = 8 << 20;

/** The back end that is serving the in-sync mirrors. */
interface Served extends CallLimits {
  /** Unique name of the back end; see {@linkcode RecentWrites.backEnd}. */
  backEnd: string;
  /** Number of bytes that were written to the volume since it was mounted. */
  writtenBytes: number;
  /**
   * Waits until all writes that have started are complete. Returns whether the back end is still the same.
   */
  drain(): Promise<boolean>;
}

/** The primary's side of tracking recent writes: it rotates the dirty bitmaps of the mirrors. */
export class WriteTracking {
  #last: { key: string; writtenBytes: number } | undefined;

  /**
   * Gives the peers new dirty bitmaps, if they have none yet or enough was written. Throws {@linkcode
   * PeerError}.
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
    // Any write that is missing from a new bitmap started before the bitmap did, so all copies have that
    // write after the drain.
    if (!await drain()) return;
    await tell(true);
    this.#last = { key, writtenBytes };
  }
}

/**
 * Runs a pass that makes a peer identical to the unmounted local copy. `own` has the recent writes that the
 * local export recorded. If the recent writes of both copies are known, the pass covers only these blocks.
 * Otherwise it covers all data, and throws {@linkcode PeerError} after `fullPassMs`.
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
