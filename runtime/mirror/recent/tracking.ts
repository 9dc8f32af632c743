/**
 * When a holder dies, two mirrors can differ only in the writes that were under way. So each export records its recent writes
 * (export_bitmaps.ts), the holder tells them which ones all copies have, and its successor compares only the rest.
 * See docs/explanations/mirrors.md.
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

/** Amount of writes after which the exports get new bitmaps, bytes. If they are scattered, 16 times as much is compared. */
const RENEWAL_BYTES = 8 << 20;

/** A back end that serves equal copies. */
interface Served extends CallLimits {
  /** See {@linkcode RecentWrites.backEnd}. */
  backEnd: string;
  /** Amount that the mount has written so far. */
  writtenBytes: number;
  /** Resolves when all writes that have begun are complete. Returns whether it is still the same back end. */
  drain(): Promise<boolean>;
}

/** The holder's part; see `Primary.trackWrites`. */
export class WriteTracking {
  #last: { key: string; writtenBytes: number } | undefined;

  /** Replaces the bitmaps of the peers, if they have none yet or enough was written. Throws {@linkcode PeerError}. */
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
    // A write that is in no new bitmap has begun before, so all copies have it afterwards.
    if (!await drain()) return;
    await tell(true);
    this.#last = { key, writtenBytes };
  }
}

/**
 * Runs a pass that makes a peer equal to the unmounted copy, whose export has recorded `own`. Limits it to the recent writes of both
 * if these are known, and otherwise to `fullPassMs`. Throws {@linkcode PeerError} when that time is over.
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
