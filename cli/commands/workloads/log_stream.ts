import { setTimeout as delay } from "node:timers/promises";
import { Code, ConnectError } from "@connectrpc/connect";
import { type LogChunk, WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { Api } from "../../client/mod.ts";

/** Timeout for reconnecting to an agent while logs are followed, in milliseconds. Longer than a restart of the agent takes. */
export const RECONNECT_MS = 60_000;
const RECONNECT_DELAY_MS = 500;

/** gRPC codes of non-retryable errors. */
const FINAL = new Set([
  Code.InvalidArgument,
  Code.NotFound,
  Code.PermissionDenied,
  Code.Unauthenticated,
  Code.FailedPrecondition,
  Code.Unimplemented,
]);

/** Selects a workload's log, and the part of it to read; see `StreamLogsRequest`. */
export interface LogRequest {
  id: string;
  follow: boolean;
  tail?: number;
  after?: string;
  sinceMs?: bigint;
  untilMs?: bigint;
  timestamps: boolean;
}

/**
 * Streams the log of a workload. With `follow`, reconnects if the connection to the agent breaks, such as during a
 * restart of the agent, and resumes after the last received line.
 */
export async function* streamLog(
  api: Api,
  request: LogRequest,
  signal: AbortSignal,
): AsyncGenerator<LogChunk> {
  const wanted = { ...request };
  /** Time of the first failure since data was last received. */
  let failingSinceMs: number | undefined;
  let wasOpen = false;
  for (;;) {
    try {
      for await (const chunk of api.client(WorkloadService).streamLogs(wanted, { signal, timeoutMs: 0 })) {
        failingSinceMs = undefined;
        wasOpen = true;
        if (chunk.data.length === 0) continue;
        wanted.after = chunk.position;
        wanted.tail = undefined;
        yield chunk;
      }
      return;
    } catch (error) {
      const nowMs = performance.now();
      failingSinceMs ??= nowMs;
      const isFinal = FINAL.has(ConnectError.from(error).code) || nowMs - failingSinceMs > RECONNECT_MS;
      if (!request.follow || !wasOpen || isFinal || signal.aborted) throw error;
      await delay(RECONNECT_DELAY_MS, undefined, { signal });
    }
  }
}
