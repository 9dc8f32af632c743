import type http2 from "node:http2";
import net from "node:net";
import type { DescService } from "@bufbuild/protobuf";
import { type Client, Code, ConnectError, createClient, type Transport } from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";
import { Containers } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { Content } from "../../proto/gen/containerd/services/content/v1/content_pb.ts";
import { Diff } from "../../proto/gen/containerd/services/diff/v1/diff_pb.ts";
import { Events } from "../../proto/gen/containerd/services/events/v1/events_pb.ts";
import { Images } from "../../proto/gen/containerd/services/images/v1/images_pb.ts";
import { Introspection } from "../../proto/gen/containerd/services/introspection/v1/introspection_pb.ts";
import { Leases } from "../../proto/gen/containerd/services/leases/v1/leases_pb.ts";
import { Namespaces } from "../../proto/gen/containerd/services/namespaces/v1/namespaces_pb.ts";
import { Snapshots } from "../../proto/gen/containerd/services/snapshots/v1/snapshots_pb.ts";
import { Tasks } from "../../proto/gen/containerd/services/tasks/v1/tasks_pb.ts";
import { Version } from "../../proto/gen/containerd/services/version/v1/version_pb.ts";
import { type Http2Call, Http2Link, requestOver } from "../http2/link.ts";
import { mapError } from "../lib/streams.ts";
import { describeCall, type FailedCall, runtimeErrorFromConnect } from "./errors.ts";
import { unaryCall } from "./unary_call.ts";

/** Default deadline of a unary call, in milliseconds. */
export const DEFAULT_CALL_TIMEOUT_MS = 30_000;

/**
 * Value of `timeoutMs` for a call without a deadline, such as the long-running `Tasks.Wait`. Abort the call's `signal` to cancel
 * it.
 */
export const NO_TIMEOUT = 0;

/** Maximum size of a message from containerd, in bytes. containerd's own client has the same limit. */
export const MAX_MESSAGE_BYTES = 16 << 20;

/** Base URL of all calls. Arbitrary, because containerd ignores the authority on its unix socket. */
const BASE_URL = "http://localhost";

export interface ContainerdClientOptions {
  /** Path of containerd's gRPC socket. */
  socket: string;
  /** The containerd namespace of every call. */
  namespace: string;
  /** Default deadline of unary calls; {@linkcode DEFAULT_CALL_TIMEOUT_MS} by default. */
  timeoutMs?: number;
}

/**
 * Typed client for the gRPC API of containerd 1.6 to 2.x. Reconnects after the connection is lost.
 *
 * - Every call uses the client's containerd namespace.
 * - Unary calls have a default deadline. `timeoutMs` overrides it, and {@linkcode NO_TIMEOUT} disables it.
 * - Streams have no deadline. Abort their `signal` to end them: leaving a `for await` loop early does not cancel the call.
 * - All errors are `RuntimeError`s. If the connection is lost, calls and streams in flight fail with `unavailable`.
 */
export class ContainerdClient implements AsyncDisposable {
  readonly socket: string;
  readonly namespace: string;
  readonly containers: Client<typeof Containers>;
  readonly content: Client<typeof Content>;
  readonly diff: Client<typeof Diff>;
  readonly events: Client<typeof Events>;
  readonly images: Client<typeof Images>;
  readonly introspection: Client<typeof Introspection>;
  readonly leases: Client<typeof Leases>;
  readonly namespaces: Client<typeof Namespaces>;
  readonly snapshots: Client<typeof Snapshots>;
  readonly tasks: Client<typeof Tasks>;
  readonly version: Client<typeof Version>;
  readonly #session: Session;

  constructor(options: ContainerdClientOptions) {
    this.socket = options.socket;
    this.namespace = options.namespace;
    this.#session = new Session(options.socket);
    const transport = containerdTransport(this.#session, options);
    const client = <T extends DescService>(service: T): Client<T> => createClient(service, transport);
    this.containers = client(Containers);
    this.content = client(Content);
    this.diff = client(Diff);
    this.events = client(Events);
    this.images = client(Images);
    this.introspection = client(Introspection);
    this.leases = client(Leases);
    this.namespaces = client(Namespaces);
    this.snapshots = client(Snapshots);
    this.tasks = client(Tasks);
    this.version = client(Version);
  }

  /** Closes the connection; calls in flight fail with `unavailable`. */
  [Symbol.asyncDispose](): Promise<void> {
    this.#session.close();
    return Promise.resolve();
  }
}

/**
 * Returns call options that add new objects to a lease, which protects them from garbage collection.
 *
 * @example
 * ```ts ignore
 * await client.snapshots.prepare({ snapshotter, key, parent }, { signal, ...inLease(lease.id) });
 * ```
 */
export function inLease(leaseId: string): { headers: Record<string, string> } {
  return { headers: { "containerd-lease": leaseId } };
}

/** Returns a transport whose unary calls have a default deadline, and whose errors are `RuntimeError`s. */
function containerdTransport(session: Session, options: ContainerdClientOptions): Transport {
  const { socket, namespace, timeoutMs: defaultMs = DEFAULT_CALL_TIMEOUT_MS } = options;
  const streams = createGrpcTransport({
    baseUrl: BASE_URL,
    sessionManager: session,
    acceptCompression: [],
    readMaxBytes: MAX_MESSAGE_BYTES,
  });
  const inNamespace = (header: HeadersInit | undefined) => ({
    ...header && Object.fromEntries(new Headers(header)),
    "containerd-namespace": namespace,
  });
  const translate = (error: unknown, call: Omit<FailedCall, "socket">) =>
    runtimeErrorFromConnect(error, { ...call, socket });
  return {
    async unary(method, signal, timeoutMs = defaultMs, header, input) {
      const message = await unaryCall(method, {
        input,
        headers: inNamespace(header),
        request: (...call) => session.request(...call),
        maxBytes: MAX_MESSAGE_BYTES,
        timeoutMs: timeoutMs > NO_TIMEOUT ? timeoutMs : Infinity,
        signal,
      }).catch((error) => Promise.reject(translate(error, { what: describeCall(method, input), signal })));
      const none = new Headers();
      return { stream: false, service: method.parent, method, message, header: none, trailer: none };
    },
    async stream(method, signal, timeoutMs, header, input) {
      const call = { what: describeCall(method, undefined), signal };
      try {
        const response = await streams.stream(method, signal, timeoutMs, inNamespace(header), input);
        return { ...response, message: mapError(response.message, (error) => translate(error, call)) };
      } catch (error) {
        throw translate(error, call);
      }
    },
  };
}

/** Connection to containerd's socket. The first call establishes it; after a loss, the next call reconnects. */
class Session {
  readonly authority = BASE_URL;
  readonly #socket: string;
  #link: Http2Link | undefined;
  #connecting: Promise<Http2Link> | undefined;
  #isClosed = false;

  constructor(socket: string) {
    this.#socket = socket;
  }

  request(...call: Http2Call): Promise<http2.ClientHttp2Stream> {
    return requestOver(() => this.#connected(), call);
  }

  /** Called by connect-node when a stream receives data. */
  notifyResponseByteRead(stream: http2.ClientHttp2Stream): void {
    this.#link?.heard(stream);
  }

  close(): void {
    this.#isClosed = true;
    this.#link?.destroy(CLOSED);
  }

  #connected(): Promise<Http2Link> {
    if (this.#link?.isOpen) return Promise.resolve(this.#link);
    return this.#connecting ??= this.#connect();
  }

  async #connect(): Promise<Http2Link> {
    try {
      if (this.#isClosed) throw CLOSED;
      const link = await Http2Link.connect(BASE_URL, () => net.connect(this.#socket));
      if (this.#isClosed) link.destroy(CLOSED);
      return this.#link = link;
    } finally {
      this.#connecting = undefined;
    }
  }
}

const CLOSED = new ConnectError("connection aborted", Code.Canceled);
