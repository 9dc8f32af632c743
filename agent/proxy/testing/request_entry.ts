import type { RequestEntry } from "../telemetry/request_log.ts";

/** Returns the entry of a failed request to `shop/web.1`, with these changes. */
export function requestEntry(fields: Partial<RequestEntry> = {}): RequestEntry {
  return {
    atMs: 0,
    id: "r1",
    method: "GET",
    host: "shop.test",
    path: "/",
    status: 502,
    durationMs: 30,
    waitedMs: 2,
    cause: "it broke",
    kind: "failed",
    service: "shop/web",
    workloadId: "0123456789ab",
    slot: 1,
    ...fields,
  };
}
