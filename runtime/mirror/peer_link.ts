import { randomBytes } from "node:crypto";
import { isIP } from "node:net";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { checkedId } from "./context.ts";
import { type ExportRequest, type Peer, PeerError, type RecentWrites } from "./contract.ts";

/** Timeout of a call to a peer that does not block the workload's writes, in milliseconds. */
export const CALL_TIMEOUT_MS = 60_000;

/** The address and key of the NBD export that a mirror has opened for the primary's writes. */
export interface PeerLink {
  peer: Peer;
  key: string;
  host: string;
  port: number;
  /**
   * Whether the mirror's NBD export makes each write durable before acknowledging it. A commit then needs no
   * separate flush, and takes one network round trip.
   */
  isOneTrip: boolean;
  /**
   * The blocks of the mirror's disk image that were written most recently before the primary opened this
   * connection. See `OpenExport.recent`.
   */
  recent?: RecentWrites;
}

/** Cancellation and timeout of a call to a peer. */
export interface CallLimits {
  signal: AbortSignal;
  timeoutMs?: number;
}

/**
 * Runs `work`, and attributes any failure or timeout to the peer by throwing {@linkcode PeerError}. If
 * `signal` has aborted, throws its reason instead.
 */
export async function callPeer<T>(
  peer: Peer,
  work: (signal: AbortSignal) => Promise<T>,
  { signal, timeoutMs = CALL_TIMEOUT_MS }: CallLimits,
): Promise<T> {
  signal.throwIfAborted();
  using scope = new AbortScope([signal], { timeoutMs, ignoresStalls: true });
  try {
    return await untilAborted(work(scope.signal), scope.signal);
  } catch (error) {
    signal.throwIfAborted();
    throw error instanceof PeerError ? error : new PeerError(peer.id, error);
  }
}

/** Asks a mirror to replace its NBD export with one that uses a new TLS key. */
export function openLink(
  peer: Peer,
  request: Omit<ExportRequest, "key">,
  limits: CallLimits,
): Promise<PeerLink> {
  const key = randomBytes(32).toHex();
  return callPeer(peer, async (signal) => {
    checkedId(peer.id);
    const { host, port, isOneTrip = false, recent } = await peer.open({ ...request, key }, signal);
    if (isIP(host) === 0 || !Number.isInteger(port)) throw new Error("its address is invalid");
    return { peer, key, host, port, isOneTrip, recent };
  }, limits);
}
