import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { FanIn, mergeByTime } from "../../../agent/scheduling/logs/merge.ts";
import {
  type ReadLogsRequest,
  type ReadLogsResponse,
  ReadLogsResponseSchema,
} from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { Api } from "../../client/mod.ts";
import { expandNames, type NamedWorkload } from "../../client/names.ts";

type Event = MessageInitShape<typeof ReadLogsResponseSchema>["event"];

/** Stands in for `LogService.Read` on an agent of version 0.1.0, with the logs of the workloads that exist at the call. */
export async function* readCurrentLogs(
  { names, follow, tail, sinceMs, untilMs }: ReadLogsRequest,
  { api, signal }: { api: Api; signal: AbortSignal },
): AsyncGenerator<ReadLogsResponse> {
  const { workloads, isGroup } = await expandNames(api, names, signal);
  const response = (event: Event) => create(ReadLogsResponseSchema, { event });
  const failed = new AbortController();
  async function* read({ id, name }: NamedWorkload) {
    const options = { signal: AbortSignal.any([signal, failed.signal]), timeoutMs: 0 };
    const request = { id, follow, tail, sinceMs, untilMs, timestamps: true };
    try {
      for await (const { data, writtenMs = 0n } of api.client(WorkloadService).streamLogs(request, options)) {
        if (data.length > 0) yield { name, workloadId: id, data, writtenMs };
      }
    } catch (error) {
      if (!isGroup || ConnectError.from(error).code !== Code.NotFound) throw error; // it has not started
    }
  }
  yield response({ case: "start", value: { names: workloads.map(({ name }) => name), isGroup } });
  if (isGroup) {
    const reason = "the agent runs version 0.1.0, which tells only the logs of current containers";
    yield response({ case: "missing", value: { node: "all nodes", reason } });
  }
  if (follow) yield response({ case: "following", value: {} });
  const all = follow
    ? asWritten(workloads.map(read))
    : mergeByTime(workloads.map((workload) => ({ startMs: 0, open: () => read(workload) })));
  try {
    for await (const value of all) yield response({ case: "lines", value });
  } finally {
    failed.abort();
  }
}

/** Yields the items of all sources as they arrive. Throws the first error of any. */
async function* asWritten<Item>(sources: readonly AsyncIterable<Item>[]): AsyncGenerator<Item> {
  using items = new FanIn<Item>();
  let isOver = false;
  const all = Promise.all(sources.map(async (source) => {
    for await (const item of source) await items.send(item);
  }));
  const end = () => {
    isOver = true;
    items.wake();
  };
  all.then(end, end);
  while (!isOver) yield* items.receive();
  await all;
}
