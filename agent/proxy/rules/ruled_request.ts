import type { Authority } from "../routing/authority.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import type { PossibleClient } from "./clients.ts";
import type { HeaderEdits, RequestEdits } from "./header_rules.ts";

/** A request for a host name that has path rules instead of a direct route. */
export interface RuledRequest {
  hostPort: number;
  authority: Authority;
  method: string;
  scheme: "http" | "https";
  /** Value of the Host header. */
  host: string;
  /** Path and query as the client has sent them, one character per byte. */
  target: string;
  /**
   * The request's client, followed by any other addresses that the request might really come from, for
   * example if its forwarding headers could be forged. An IP allowlist must admit all of them.
   */
  clients: readonly PossibleClient[];
  /**
   * Returns the value of a header by lower-case name, with repeated headers joined by commas. Empty if the
   * header is absent.
   */
  header(name: string): string;
  /** Whether another node has forwarded the request, which happens only to previews. */
  isForwarded?: boolean;
}

/** How to forward a request that has passed the host name's rules. */
export interface Admission {
  route: ChosenRoute;
  /**
   * Returns the route that the request would get now. Returns undefined if there is none, or if the rules
   * have changed since the request passed them.
   */
  currentRoute(): ChosenRoute | undefined;
  /** The request target to forward: the result of `HostRules.forwardedPath`, plus the query. */
  target: string;
  requestEdits?: RequestEdits;
  responseEdits?: HeaderEdits;
}
