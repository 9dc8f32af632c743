import { allDone } from "../lib/async.ts";
import type { BackEnds } from "./back_end.ts";
import { type Peer, PeerError } from "./contract.ts";
import type { FrontEnd } from "./front_end.ts";
import type { Image } from "./image.ts";
import { type CallLimits, callPeer, openLink, type PeerLink } from "./peer_link.ts";
import type { Resyncs } from "./resync/resyncs.ts";

/** The parts of a mounted volume, and the timeout and signal for each call to a peer. */
interface Parts extends Required<CallLimits> {
  image: Image;
  front: FrontEnd;
  backs: BackEnds;
  resyncs: Resyncs;
}

/**
 * Replaces the back end of a mounted volume with one that serves these peers. Returns the links to the newly
 * added peers, whose copies are now identical except for the stamp. Throws {@linkcode PeerError}.
 */
export async function switchBackEnd(peers: readonly Peer[], parts: Parts): Promise<PeerLink[]> {
  const { image, front, backs, resyncs, signal, timeoutMs } = parts;
  const limits = { signal, timeoutMs };
  const layout = await image.layout();
  const served = (await backs.current())?.peers ?? [];
  const wantsOneTrip = await front.isOneTrip();
  // Require that a joining peer still has the export of its resync. If the peer has restarted, its disk may
  // have been restored from a snapshot.
  const open = (some: readonly Peer[]) =>
    allDone(some.map((peer) => openLink(peer, { ...layout, isContinued: true, wantsOneTrip }, limits)));
  const { staying = [], added = [] } = Object.groupBy(
    peers,
    ({ id }) => served.includes(id) ? "staying" : "added",
  );
  const relays = added.map(({ id }) => {
    const relay = resyncs.completed(id);
    if (relay === undefined) throw new PeerError(id, "it has not finished its resync");
    return relay;
  });
  let joining: PeerLink[];
  try {
    // Writes are blocked from the call of `open` on, so first check that the agents of the joining peers
    // respond.
    await allDone(added.map((peer) => callPeer(peer, (signal) => peer.inspect(signal), limits)));
    await resyncs.suspend(added);
    for (const relay of relays) relay.stopProbing();
    joining = await open(added);
    // If a relay has outlived the previous back end, its peer has every write that was answered. The front
    // end resends the unanswered writes.
    const whilePaused = () => allDone(relays.map((relay) => relay.requireAlive()));
    await backs.replace([...await open(staying), ...joining], { ...limits, whilePaused });
  } finally {
    await allDone(relays.map((relay) => relay.end()));
  }
  await resyncs.removeRelays();
  return joining;
}
