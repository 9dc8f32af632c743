import { create } from "@bufbuild/protobuf";
import type { HandlerContext } from "@connectrpc/connect";
import {
  type LogChunk,
  StreamLogsRequestSchema,
  WorkloadService,
} from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { forwarded } from "../../rpc/principal.ts";
import type { LogRange, LogsOptions, LogSource } from "./types.ts";

/** A chunk of lines from one workload's log. See the protobuf message `LogLines`. */
export interface Lines {
  name: string;
  workloadId: string;
  node: string;
  data: Uint8Array;
  writtenMs: bigint;
  position: string;
}

export interface ReadOptions extends LogRange {
  /** If set, reads the log of the container that was removed at this time. */
  removedMs?: number;
  follow?: boolean;
  signal: AbortSignal;
}

/** Reads logs on any node on behalf of one client. */
export class NodeReader {
  readonly #options: Pick<LogsOptions, "nodeId" | "core" | "network" | "local"> & { context: HandlerContext };

  constructor(
    options: Pick<LogsOptions, "nodeId" | "core" | "network" | "local"> & { context: HandlerContext },
  ) {
    this.#options = options;
  }

  /** A signal that aborts when the client disconnects. */
  get signal(): AbortSignal {
    return this.#options.context.signal;
  }

  nodeName(nodeId: string): string {
    return this.#options.core.nodeName(nodeId) ?? nodeId;
  }

  /**
   * Yields the lines of one log. With `follow`, the first chunk is empty. Errors of the underlying call are
   * rethrown.
   */
  async *read({ id, nodeId, name }: LogSource, options: ReadOptions): AsyncGenerator<Lines> {
    const { network, local } = this.#options;
    const { removedMs = 0, signal, ...range } = options;
    const request = create(StreamLogsRequestSchema, {
      ...range,
      id,
      removedMs: BigInt(removedMs),
      timestamps: true,
    });
    const left = new AbortController();
    using scope = new AbortScope([this.signal, signal, left.signal]);
    const context = { ...this.#options.context, signal: scope.signal };
    const chunks = nodeId === this.#options.nodeId
      ? local.streamLogs(request, context) as AsyncIterable<LogChunk>
      : network.client(WorkloadService, nodeId).streamLogs(request, forwarded(context));
    const node = this.nodeName(nodeId);
    try {
      for await (const { data, position, writtenMs = 0n } of chunks) {
        yield { name, workloadId: id, node, data, writtenMs, position: `${nodeId}/${position}` };
      }
      scope.signal.throwIfAborted();
    } finally {
      // Abort explicitly, because leaving the loop does not cancel a call to another node.
      left.abort();
    }
  }
}

/**
 * Converts a log position to the `after` value that continues the log on the node `nodeId`. Returns undefined
 * if the position refers to another node.
 */
export function offsetOn(nodeId: string, position: string): string | undefined {
  return position.startsWith(`${nodeId}/`) ? position.slice(nodeId.length + 1) : undefined;
}
