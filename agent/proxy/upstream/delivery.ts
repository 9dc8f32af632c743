// Decides when a failed request may be sent again. A request with side effects is never executed twice, and
// only a safe request may reach a workload a second time. `Exchange` (exchange.ts) keeps the state, and asks
// `afterFailure` before each retry.

/**
 * How much of a request the proxy has sent to the upstream on the current connection.
 *
 * A request that is completely in memory goes from `unsent` through `writing` to `written`. A request whose
 * body is still arriving from the client goes from `streaming` to `streamed`. If the upstream is another
 * node, such a request is `writing` at first, because its body is sent only when that node asks for it.
 */
export type Delivery =
  /** The upstream has certainly received nothing. */
  | "unsent"
  /** The request is being written, so the upstream may have received part of it. */
  | "writing"
  /**
   * The whole request was written to the upstream. The proxy still has the request in memory, for a retry.
   */
  | "written"
  /** The body is being streamed to the upstream. The proxy keeps no copy, so it cannot retry the request. */
  | "streaming"
  /** The whole body was streamed to the upstream. */
  | "streamed";

/** Reason why an attempt to deliver a request failed without a response. */
export type Failure =
  /**
   * The workload has not received the request: either no connection could be opened, or another node's proxy
   * reports this. That proxy also reports this if the workload closed the connection without responding to a
   * request that has no side effects.
   */
  | "undelivered"
  /**
   * A pooled connection closed before any byte of a response arrived. The upstream may have closed the
   * connection while it was idle.
   */
  | "stale-connection"
  /** A newly opened connection closed before any byte of a response arrived. */
  | "closed"
  /**
   * The other node did not respond in time, and meanwhile the node has become unreachable or the workload has
   * moved to another node.
   */
  | "moved"
  /** Any other reason, such as a timeout or a malformed response. */
  | "other";

/** What follows a failure: another connection to the same upstream, another upstream, or an error for the client. */
export type NextStep = "reconnect" | "fail-over" | "give-up";

/**
 * Decides whether a failed request may be sent again. The request must still be in memory. In addition,
 * either the workload must not have received the request, or the request must be safe: without a body, and
 * with a method that has no side effects (RFC 9110 §9.2.1).
 */
export function afterFailure(
  failure: Failure,
  { delivery, isSafe }: { delivery: Delivery; isSafe: boolean },
): NextStep {
  if (delivery === "streaming" || delivery === "streamed") return "give-up";
  switch (failure) {
    case "undelivered":
      return "fail-over";
    case "stale-connection":
      return isSafe || delivery === "unsent" ? "reconnect" : "give-up";
    case "closed":
    case "moved":
      return isSafe ? "fail-over" : "give-up";
    case "other":
      return "give-up";
  }
}
