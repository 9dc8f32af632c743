import type { LoggedRequest } from "./access_log.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";

/**
 * Records metrics and access log entries for the requests of a client connection or stream. Handles one request at a time; call `reset`
 * before the next.
 */
export class RequestTally {
  /** Response status; 0 if none was sent. */
  status = 0;
  /** Properties of the request for the access log; absent if requests are not logged. */
  request?: LoggedRequest;
  /** Id of the service or standalone workload that the request is for, once that is known. */
  service?: string;
  #startedMs = 0;
  #bytes = 0;
  #isCounted = false;

  constructor(
    private readonly context: Pick<WorkerContext, "accessLog" | "counters" | "now">,
    private readonly client: ClientInfo,
  ) {}

  /** Clears the recorded status and byte count, for the next request. */
  reset(): void {
    this.status = this.#bytes = 0;
    this.request = this.service = undefined;
    this.#isCounted = false;
  }

  /** Starts measuring the duration of the request. */
  start(): void {
    this.#startedMs = this.context.now();
  }

  /** Counts bytes that were sent to the client. */
  sent(bytes: number): void {
    this.#bytes += bytes;
    this.context.counters.bytesOut += bytes;
  }

  /** Counts the request once, if a response was sent. `workload` is the id of the workload to which the request was routed. */
  count(workload: string | undefined): void {
    if (this.status === 0 || this.#isCounted) return;
    this.#isCounted = true;
    const { context: { counters, accessLog, now }, client: { hop, hostPort }, status, request } = this;
    // If another node has forwarded the request, do not count it for the workload here, and do not log it.
    // The forwarding node does both.
    const durationMs = now() - this.#startedMs;
    counters.observe(status, durationMs, hop === undefined ? workload : undefined);
    if (hop !== undefined) return;
    if (this.service !== undefined) counters.services.observe(this.service, status, durationMs);
    if (request !== undefined) accessLog?.add(request, { hostPort, status, bytes: this.#bytes });
  }
}
