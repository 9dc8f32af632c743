import type { WorkerContext } from "./context.ts";
import type { ResponseHead } from "./http1/head.ts";
import type { ContentSink } from "./io/sink.ts";
import type { ChosenRoute } from "./routing/replica_set.ts";
import type { Upstream } from "./types.ts";

export interface ExchangeOptions {
  context: WorkerContext;
  /**
   * Route of the request. If a retry is safe, a failed request is sent to the route's other upstreams in order, then to the other
   * replicas of its service, if any.
   */
  route: ChosenRoute;
  /** IP address of the client, for whose shares the request counts. */
  client: string;
  /** Returns the current route, for a retry after the workload has moved; absent if the request must not be rerouted. */
  currentRoute?: () => ChosenRoute | undefined;
  /**
   * Returns the request head to send to an upstream of a route, followed by the body if that is already completely buffered. The
   * bytes must not change until `respond` resolves.
   */
  requestHead(upstream: Upstream, route: ChosenRoute): Uint8Array;
  isHead: boolean;
  /**
   * Whether the request can be retried even if the workload may have received it. This requires a safe request (RFC 9110 §9.2.1)
   * without a body.
   */
  canRetry: boolean;
  /** Whether the request is for a protocol upgrade, which needs a new upstream connection instead of a pooled one. */
  upgrade: boolean;
  /**
   * Streams the request body; absent if the request has no body or `requestHead` includes it. An exception is treated as a client
   * error, unless the sink has failed.
   */
  sendBody?: (sink: ContentSink) => Promise<void>;
  /** Forwards an interim response (1xx); its fields are in `buffer`. */
  onInterim(response: ResponseHead, buffer: Uint8Array): Promise<void>;
  /**
   * Client connection or stream of the request; its deadline is set while the upstream response is pending.
   */
  owner: { deadlineMs: number };
  /** Object that `respond` fills with the parsed response head. */
  response: ResponseHead;
}
