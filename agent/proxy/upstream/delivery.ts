// The rule that no request with an effect is executed twice; only a safe one may reach a workload again.
// `Exchange` (exchange.ts) keeps the state, and asks `afterFailure` before each further attempt.

/**
 * How far a request has got on its current connection. A request that is in memory goes from `unsent` through `writing` to
 * `written`; one whose body is still arriving from the client goes from `streaming` to `streamed`. Another node first gets only
 * the head of such a request, which is `writing` until that node asks for the body.
 */
export type Delivery =
  /** The upstream has certainly received nothing. */
  | "unsent"
  /** The upstream may have a part of the request. */
  | "writing"
  /** The whole request was written. It is still in memory. */
  | "written"
  /** The body is being passed on. The proxy keeps no copy, so it cannot repeat the request. */
  | "streaming"
  /** The whole body was passed on. */
  | "streamed";

/** Reason why an attempt has ended without a response. */
export type Failure =
  /**
   * The workload has not got the request: there was no connection, or another node's proxy says so. That proxy says so also of a safe
   * request whose connection ended without a response.
   */
  | "undelivered"
  /** A connection from the pool ended without a byte of a response. The upstream may have closed it while it was idle. */
  | "stale-connection"
  /** A new connection ended without a byte of a response. */
  | "closed"
  /** A node did not answer in time, and it counts as lost or the workload runs on another one by now. */
  | "moved"
  /** Any other reason, such as a timeout or a malformed response. */
  | "other";

/** What follows a failure: another connection to the same upstream, another upstream, or an error for the client. */
export type NextStep = "reconnect" | "fail-over" | "give-up";

/**
 * Decides whether a request may be sent again. It may if it is still in memory, and either the workload has not got it or it is
 * safe: without a body, and with a method that has no effect (RFC 9110 §9.2.1).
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
