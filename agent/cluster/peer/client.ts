import type { DescService } from "@bufbuild/protobuf";
import {
  type Client,
  ConnectError,
  createClient,
  type Interceptor,
  type Transport,
} from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";
import { cannot } from "../../../runtime/lib/errors.ts";
import { mapError } from "../../../runtime/lib/streams.ts";
import { errorOfCall, unreachable } from "./errors.ts";
import type { PeerAddress } from "./handshake/dial.ts";
import type { IdentityProver } from "./handshake/transcript.ts";
import type { PeerKeys } from "./handshake/peer_keys.ts";
import { PEER_LIMITS, type PeerLimits } from "./limits.ts";
import type { Observe } from "./metrics.ts";
import { AUTHORITY, KEY_GONE, PeerSession, type PeerSessionOptions } from "./session.ts";

/** Value of `timeoutMs` for a unary call without a deadline; only its `signal` can cancel it. */
export const NO_TIMEOUT = 0;

export interface PeerClientsOptions {
  /** This node's id. */
  nodeId: string;
  keys: PeerKeys;
  identity: IdentityProver;
  /** Returns the current address of a node; undefined if it is not a member. */
  resolve: (nodeId: string) => Omit<PeerAddress, "nodeId"> | undefined;
  /** Interceptors for all calls. */
  interceptors?: Interceptor[];
  observe?: Observe;
  limits?: Partial<PeerLimits>;
}

/**
 * Clients for services of other nodes. All calls to a node share one connection.
 *
 * - The first call opens the connection, and the next call after a failure reopens it. It is closed when it is idle, when the node
 *   has left, or when the node's address has changed.
 * - Unary calls have a deadline: the call's `timeoutMs`, or a default. {@linkcode NO_TIMEOUT} disables it.
 * - Streams have no deadline and end with their `signal`. Leaving a `for await` early does not cancel the call.
 * - All failures are `RuntimeError`s: `unavailable` with `Cannot reach node "x": reason` for a failed connection, `timeout`,
 *   `canceled`, or the error that the other node threw.
 */
export class PeerClients implements AsyncDisposable {
  readonly #options: PeerClientsOptions;
  readonly #limits: PeerLimits;
  /** Connections by node id, ordered from least to most recently used. */
  readonly #sessions = new Map<string, PeerSession>();
  readonly #transports = new WeakMap<PeerSession, Transport>();
  #isClosed = false;

  constructor(options: PeerClientsOptions) {
    this.#options = options;
    this.#limits = { ...PEER_LIMITS, ...options.limits };
  }

  /** Number of open connections. */
  get connections(): number {
    return [...this.#sessions.values()].filter(({ isOpen }) => isOpen).length;
  }

  /**
   * Returns a client for a service of another node. The client can be reused, because each call resolves the node's current
   * address.
   *
   * @example
   * ```ts ignore
   * const { state } = await peers.client(PeerService, nodeId).fetchState({}, { signal });
   * ```
   */
  client<S extends DescService>(service: S, nodeId: string): Client<S> {
    return createClient(service, this.#transport(nodeId));
  }

  /**
   * Closes connections to nodes that have left, or whose address or certificate has changed. Call it after
   * membership changes.
   */
  refresh(): void {
    for (const [nodeId, session] of this.#sessions) {
      if (!isSame(session.peer, this.#options.resolve(nodeId))) this.#drop(session, MOVED);
    }
  }

  /**
   * Closes all connections. Calls in flight fail with `unavailable` and the given reason. Later calls
   * reconnect.
   */
  reset(reason: string): void {
    for (const session of this.#sessions.values()) this.#drop(session, reason);
  }

  /** Closes all connections; calls in flight fail with `unavailable`. */
  [Symbol.asyncDispose](): Promise<void> {
    this.#isClosed = true;
    for (const session of this.#sessions.values()) this.#drop(session, STOPPING);
    return Promise.resolve();
  }

  /**
   * Returns a transport that selects the connection for each call, sets its deadline, and converts errors.
   */
  #transport(nodeId: string): Transport {
    return {
      unary: async (method, signal, timeoutMs, header, input, contextValues) => {
        try {
          const deadlineMs = timeoutMs ?? this.#limits.callMs;
          return await this.#again(nodeId, (transport) => {
            return transport.unary(method, signal, deadlineMs, header, input, contextValues);
          });
        } catch (error) {
          throw errorOfCall(error, { node: this.#nameOf(nodeId), method, signal });
        }
      },
      stream: async (method, signal, timeoutMs, header, input, contextValues) => {
        const translate = (error: unknown) =>
          errorOfCall(error, { node: this.#nameOf(nodeId), method, signal });
        try {
          const call = (transport: Transport, messages: typeof input) =>
            transport.stream(method, signal, timeoutMs, header, messages, contextValues);
          let response: Awaited<ReturnType<typeof call>>;
          if (method.methodKind === "server_streaming") {
            const question = await Array.fromAsync(input);
            response = await this.#again(nodeId, (transport) => call(transport, iterate(question)));
          } else response = await call(this.#find(nodeId), input);
          return { ...response, message: mapError(response.message, translate) };
        } catch (error) {
          throw translate(error);
        }
      },
    };
  }

  /** Makes a call. If the node no longer accepts the key of the current connection, reconnects and retries once. */
  async #again<T>(nodeId: string, call: (transport: Transport) => Promise<T>): Promise<T> {
    const transport = this.#find(nodeId);
    try {
      return await call(transport);
    } catch (error) {
      if (!isKeyGone(error)) throw error;
      const session = this.#sessions.get(nodeId);
      if (session !== undefined && this.#transports.get(session) === transport) session.renew();
      return await call(this.#find(nodeId));
    }
  }

  #find(nodeId: string): Transport {
    if (this.#isClosed) throw unreachable(this.#nameOf(nodeId), STOPPING);
    const address = this.#options.resolve(nodeId);
    const known = this.#sessions.get(nodeId);
    if (address === undefined) {
      if (known !== undefined) this.#drop(known, MOVED);
      throw unreachable(nodeId, "it is not a member of this cluster");
    }
    if (address.fingerprint === "") throw unreachable(address.name ?? nodeId, NO_CALLS);
    if (known !== undefined && isSame(known.peer, address)) {
      this.#sessions.delete(nodeId);
      this.#sessions.set(nodeId, known);
      return this.#transports.get(known)!;
    }
    if (known !== undefined) this.#drop(known, MOVED);
    this.#makeSpace(nodeId);
    return this.#open({ nodeId, ...address });
  }

  #nameOf(nodeId: string): string {
    return this.#options.resolve(nodeId)?.name ?? nodeId;
  }

  #open(peer: PeerAddress): Transport {
    const { nodeId, keys, identity, observe } = this.#options;
    const options: PeerSessionOptions = { nodeId, keys, identity, observe, limits: this.#limits };
    const session = new PeerSession(peer, options);
    // Use gRPC instead of the Connect protocol. When a connection is lost, Deno ends the response as if it
    // were complete. gRPC frames even the responses to unary calls, so a truncated one is detected.
    const transport = createGrpcTransport({
      baseUrl: AUTHORITY,
      sessionManager: session,
      interceptors: this.#options.interceptors,
      acceptCompression: [],
      readMaxBytes: this.#limits.messageBytes,
      writeMaxBytes: this.#limits.messageBytes,
    });
    this.#sessions.set(peer.nodeId, session);
    this.#transports.set(session, transport);
    return transport;
  }

  /**
   * Makes room for another connection: if the connection limit is reached, evicts the least recently used connection without calls
   * in flight. Throws `exhausted` if all connections have calls in flight.
   */
  #makeSpace(nodeId: string): void {
    if (this.#sessions.size < this.#limits.openPeers) return;
    const idle = [...this.#sessions.values()].find(({ isBusy }) => !isBusy);
    if (idle === undefined) {
      const reason = `this node is already calling ${this.#limits.openPeers} other nodes, which is the limit`;
      throw cannot(`reach node "${this.#nameOf(nodeId)}"`, "exhausted", reason, {
        nodes: [this.#nameOf(nodeId)],
      });
    }
    this.#drop(idle, "it was idle");
  }

  #drop(session: PeerSession, reason: string): void {
    this.#sessions.delete(session.peer.nodeId);
    session.close(reason);
  }
}

const MOVED = "it has left the cluster or changed its address";
const NO_CALLS =
  "it runs the upstream Go version of Hypercore, which only starts and stops workloads for other nodes";
const STOPPING = "this node is shutting down";

function isSame(peer: PeerAddress, address: Omit<PeerAddress, "nodeId"> | undefined): boolean {
  return address !== undefined && peer.host === address.host && peer.port === address.port &&
    peer.fingerprint === address.fingerprint;
}

function isKeyGone(error: unknown): boolean {
  return error instanceof ConnectError && error.rawMessage === `HTTP ${KEY_GONE}`;
}

async function* iterate<T>(messages: readonly T[]): AsyncGenerator<T> {
  yield* messages;
}
