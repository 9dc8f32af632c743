import { AbortScope, allDone } from "../lib/async.ts";
import type { BackEnds } from "./back_end.ts";
import { subtract } from "./resync/block_ranges.ts";
import { type BlockRange, type Peer, PeerError } from "./contract.ts";
import type { FrontEnd, ReadBitmap } from "./front_end.ts";
import type { Image } from "./image.ts";
import { type CallLimits, callPeer, openLink, type PeerLink } from "./peer_link.ts";
import type { Stamper } from "./stamper.ts";
import { extentsOf, send, transfersOf } from "./resync/transfer.ts";

/** The parts of a mounted volume, and the limits of each step of a peer. */
interface Parts extends Required<CallLimits> {
  image: Image;
  front: FrontEnd;
  backs: BackEnds;
  stamper: Stamper;
}

/**
 * Replaces the back end of a mounted volume by one with these peers. While neither back end runs, a joining peer gets its last dirty
 * blocks. A write that is in flight then is in no bitmap, but the front end resends it to all copies. Throws {@linkcode PeerError}.
 */
export async function switchBackEnd(peers: readonly Peer[], parts: Parts): Promise<void> {
  const { image, front, backs, signal, timeoutMs } = parts, limits = { signal, timeoutMs };
  const layout = await image.layout(), served = (await backs.current())?.peers ?? [];
  const wantsFastPath = await front.isFast();
  // A joining peer must still have the export of its catch-up. If it has restarted, a snapshot may have rolled its disk back.
  const open = (some: readonly Peer[]) =>
    allDone(some.map((peer) => openLink(peer, { ...layout, isContinued: true, wantsFastPath }, limits)));
  const { staying = [], added = [] } = Object.groupBy(
    peers,
    ({ id }) => served.includes(id) ? "staying" : "added",
  );
  if (added.length === 0) return await backs.replace(await open(staying), limits);

  const bitmaps = await allDone(added.map(async (peer) => {
    const bitmap = await front.bitmapOf(peer.id);
    if (bitmap === undefined) throw new PeerError(peer.id, "it has not caught up");
    return bitmap;
  }));
  const joining = await open(added);
  // While writes are blocked, the front end cannot export bitmaps. Fail then, so that the caller unblocks them without the joining peers.
  using watch = backs.watch();
  using scope = new AbortScope([signal, watch.signal]);
  try {
    if (joining.some(({ isFast }) => !isFast)) await front.refuseDiscards(scope.signal);
    await front.withBitmaps(bitmaps, async (readers) => {
      watch[Symbol.dispose]();
      const whilePaused = () => allDone(joining.map((link, index) => sendRest(link, readers[index], parts)));
      await backs.replace([...await open(staying), ...joining], { ...limits, whilePaused });
    }, scope.signal);
  } catch (error) {
    throw watch.signal.aborted
      ? new PeerError(joining[0].peer.id, "it cannot be added while writes are blocked")
      : error;
  }
}

/** Sends the dirty blocks until no more appear: the front end may still be reading the last answers of the former back end. */
function sendRest(
  link: PeerLink,
  read: ReadBitmap,
  { image, stamper, signal, timeoutMs }: Parts,
): Promise<void> {
  return callPeer(link.peer, async (signal) => {
    for (let sent: BlockRange[] = [], isFirst = true;; isFirst = false) {
      const dirty = await read(), added = subtract(dirty, sent);
      if (!isFirst && added.length === 0) return await stamper.endCatchUp(link, signal);
      await send(link, transfersOf(await extentsOf(image, added)), { image, signal });
      sent = dirty;
    }
  }, { signal, timeoutMs });
}
