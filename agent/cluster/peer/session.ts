import type http2 from "node:http2";
import { BackupService } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { CopyService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { TransferService } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { type Http2Call, Http2Link, requestOver } from "../../../runtime/http2/link.ts";
import { dialPeer, type PeerAddress, PROTOCOL } from "./handshake/dial.ts";
import type { IdentityProver } from "./handshake/transcript.ts";
import type { PeerKeys } from "./handshake/peer_keys.ts";
import { HandshakeError } from "./handshake/messages.ts";
import { connectionReason, unreachable } from "./errors.ts";
import type { PeerLimits } from "./limits.ts";
import type { Observe } from "./metrics.ts";

/** Placeholder base URL, which connect-node requires. The host is never resolved, because the connection is opened separately. */
export const AUTHORITY = "http://node.hypercore.internal";

/**
 * HTTP status for a call on a connection that is no longer valid: its key was removed, or the caller is no longer a member. The
 * call was not processed.
 */
export const KEY_GONE = 421;

const { exec, execSync, attach, forwardPort } = WorkloadService.method;
const { create, restore } = BackupService.method;
const { describe, read, hold } = TransferService.method;
const { prepare, release } = CopyService.method;

/**
 * RPC methods whose calls always get a grace period after a missed ping. Some of these calls cannot be
 * repeated. Others run for hours, and may themselves cause the load that delays the ping. The rest fetch the
 * volumes of a move, which would fail with them.
 */
const GRACE_PATHS = new Set(
  [exec, execSync, attach, forwardPort, create, restore, describe, read, hold, prepare, release]
    .map(({ parent, name }) => `/${parent.typeName}/${name}`),
);

/** Request header that gives a call of any method a grace period after a missed ping. The server ignores it. */
export const WITH_GRACE = "hypercore-grace";

/**
 * Selects the calls that get a grace period of `ms` milliseconds when the other node misses a keepalive ping.
 * All other calls fail as soon as the ping times out.
 */
const GRACE = {
  appliesTo: (path: string, headers: http2.OutgoingHttpHeaders) =>
    GRACE_PATHS.has(path) || WITH_GRACE in headers,
  ms: 25_000,
};

export interface PeerSessionOptions {
  /** This node's id. */
  nodeId: string;
  keys: PeerKeys;
  identity: IdentityProver;
  limits: PeerLimits;
  observe?: Observe;
}

/**
 * Connection to a peer, shared by all calls. The first call dials the peer. Later calls dial it again if the connection was lost or
 * closed, or if the primary key of a cluster without enrolment has changed. Implements connect-node's session manager.
 */
export class PeerSession {
  readonly authority = AUTHORITY;
  readonly peer: PeerAddress;
  readonly #options: PeerSessionOptions;
  readonly #closing = new AbortController();
  #current: Http2Link | undefined;
  /** Key with which this node authenticated on the current connection. */
  #key: Uint8Array | undefined;
  /**
   * Previous connections that are draining. A connection is drained if the primary key has changed, if the
   * peer no longer accepts the connection's key, or if the peer has missed a ping.
   */
  #retiring: Http2Link[] = [];
  #dialling: Promise<Http2Link> | undefined;
  #waiting = 0;

  constructor(peer: PeerAddress, options: PeerSessionOptions) {
    this.peer = peer;
    this.#options = options;
  }

  get #name(): string {
    return this.peer.name ?? this.peer.nodeId;
  }

  /** Whether calls are in flight. */
  get isBusy(): boolean {
    return this.#waiting > 0 || this.#current?.isBusy === true ||
      this.#retiring.some(({ isBusy }) => isBusy);
  }

  /** Whether a connection is open or being opened. */
  get isOpen(): boolean {
    return this.#dialling !== undefined || this.#current?.isOpen === true;
  }

  /** Opens an HTTP/2 stream for a call. Throws `unavailable` if the connection fails. */
  async request(...call: Http2Call): Promise<http2.ClientHttp2Stream> {
    this.#waiting++;
    try {
      return await requestOver(() => this.#connected(), call);
    } finally {
      this.#waiting--;
    }
  }

  /** Called by connect-node when data of a response was received, which proves that the connection is alive. */
  notifyResponseByteRead(stream: http2.ClientHttp2Stream): void {
    this.#current?.heard(stream);
    for (const link of this.#retiring) link.heard(stream);
  }

  /** Closes the connection. Calls in flight fail with `unavailable` and the given reason. */
  close(reason: string): void {
    if (this.#closing.signal.aborted) return;
    const error = unreachable(this.#name, reason);
    this.#closing.abort(error);
    this.#current?.destroy(error);
    for (const link of this.#retiring) link.destroy(error);
  }

  async #connected(): Promise<Http2Link> {
    this.#closing.signal.throwIfAborted();
    const current = this.#current;
    // Reuse the connection only if the cluster key that authenticated it will remain valid. The peer closes a
    // connection when that key is removed.
    if (current?.isOpen && this.#options.keys.isLasting(this.#key)) return current;
    this.renew();
    this.#dialling ??= this.#dial().finally(() => this.#dialling = undefined);
    return await this.#dialling;
  }

  /** Drains the current connection; the next call dials a new one. */
  renew(): void {
    if (this.#current !== undefined) this.#retire(this.#current);
  }

  async #dial(): Promise<Http2Link> {
    const { nodeId, keys, identity, limits, observe } = this.#options;
    const startedMs = performance.now();
    const held = keys.current();
    try {
      const socket = await dialPeer(this.peer, {
        nodeId,
        keys: held,
        identity,
        protocol: PROTOCOL.calls,
        signal: this.#closing.signal,
      });
      const link = await Http2Link.connect(AUTHORITY, () => socket, {
        pingIntervalMs: limits.clientPingMs,
        pingTimeoutMs: limits.pingTimeoutMs,
        grace: GRACE,
        idleMs: limits.clientIdleMs,
        settings: { initialWindowSize: STREAM_WINDOW_BYTES, enablePush: false },
      });
      if (this.#closing.signal.aborted) link.destroy();
      this.#closing.signal.throwIfAborted();
      this.#current = link;
      this.#key = held[0];
      observe?.({ kind: "dialled", ms: performance.now() - startedMs });
      return link;
    } catch (error) {
      this.#closing.signal.throwIfAborted();
      const reason = error instanceof HandshakeError ? error.refusal : "network";
      observe?.({ kind: "dial-failed", reason });
      throw unreachable(this.#name, connectionReason(error), { cause: error });
    }
  }

  #retire(link: Http2Link): void {
    if (this.#current !== link) return;
    this.#current = undefined;
    this.#retiring = [...this.#retiring.filter(({ isBusy }) => isBusy), link];
    link.retire();
  }
}

/** HTTP/2 flow control window of a call, in bytes. */
const STREAM_WINDOW_BYTES = 256 << 10;
