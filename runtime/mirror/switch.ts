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
 * Changes the mirrors of a mounted volume to `peers`, by replacing the QEMU daemon that replicates its
 * writes. Returns the connection details of the newly added mirrors, whose copies are now identical except
 * for the version stamp. Throws {@linkcode PeerError}.
 */
export async function switchBackEnd(peers: readonly Peer[], parts: Parts): Promise<PeerLink[]> {
  const { image, front, backs, resyncs, signal, timeoutMs } = parts;
  const limits = { signal, timeoutMs };
  const layout = await image.layout();
  const served = (await backs.current())?.peers ?? [];
  const wantsOneTrip = await front.isOneTrip();
  // Asks mirrors to open new NBD exports for the volume's writes. With `isContinued`, this fails for a mirror
  // whose previous export has exited. Such a mirror's machine may have restarted since its resync, possibly
  // from an older disk snapshot.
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
    // First check that the agents of the newly added mirrors respond. The call of `open` below blocks the
    // workload's writes, so it must not have to wait for an unresponsive agent.
    await allDone(added.map((peer) => callPeer(peer, (signal) => peer.inspect(signal), limits)));
    await resyncs.suspend(added);
    for (const relay of relays) relay.stopProbing();
    joining = await open(added);
    // While a new mirror was resynced, a temporary relay daemon forwarded the volume's writes to it. Once the
    // old replication daemon has stopped, check that every relay is still alive, which proves that the new
    // mirrors have all acknowledged writes. Unacknowledged writes are resent to the new replication daemon.
    const whilePaused = () => allDone(relays.map((relay) => relay.requireAlive()));
    await backs.replace([...await open(staying), ...joining], { ...limits, whilePaused });
  } finally {
    await allDone(relays.map((relay) => relay.end()));
  }
  await resyncs.removeRelays();
  return joining;
}
