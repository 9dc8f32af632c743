import type { QueryFilter } from "./codec/filter.ts";

/** Options for a query. */
export interface AskOptions {
  payload?: Uint8Array | string;
  /** Only members that match all filters respond. Absent: all members. */
  filters?: readonly QueryFilter[];
  requestAck?: boolean;
  relayFactor?: number;
  timeoutMs?: number;
  /** Aborting this signal ends the query early. The responses received so far are returned. */
  signal?: AbortSignal;
  onAck?(from: string): void;
  /** Called for each response on arrival. */
  onResponse?(from: string, payload: Uint8Array): void;
}

/** Result of a query. */
export interface QueryResult {
  acks: string[];
  responses: { from: string; payload: Uint8Array }[];
}
