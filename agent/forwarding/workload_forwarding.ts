import type { CallOptions, HandlerContext, ServiceImpl } from "@connectrpc/connect";
import { Code, ConnectError } from "@connectrpc/connect";
import type { AttachRequest, ExecRequest } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { pullProgress } from "../workloads/convert.ts";
import { streamProgress } from "../rpc/progress.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import { NO_TIMEOUT, type PeerNetwork } from "../peer/mod.ts";
import { onBehalfOf } from "../peer/on_behalf.ts";
import type { Placer } from "../placement/placer.ts";
import type { ScheduleStates } from "../schedules/schedule_states.ts";
import type { LocalWorkloads } from "./workload_service.ts";
import { type ClusterLogParts, clusterLogs } from "./cluster_logs.ts";
import { clientName } from "../rpc/principal.ts";

/** Dependencies of {@linkcode clusterWorkloads}. */
export interface ForwardingParts {
  view: Pick<ClusterView, "locate" | "unreachable">;
  logs: ClusterLogParts["logs"];
  core: ClusterLogParts["core"];
  network: Pick<PeerNetwork, "client">;
  placer: Pick<Placer, "spawn">;
  scheduleStates: Pick<ScheduleStates, "find">;
}

type Workloads = ServiceImpl<typeof WorkloadService>;

/** Returns the workload service of the whole cluster, which forwards each call to the workload's node. */
export function clusterWorkloads(local: LocalWorkloads, parts: ForwardingParts): Workloads {
  const { view, network, placer, scheduleStates } = parts;
  const remote = (nodeId: string) => network.client(WorkloadService, nodeId);
  return {
    async *spawn(request, context) {
      const options = { signal: context.signal, by: clientName(context) };
      for await (
        const event of streamProgress((report) => placer.spawn(request, { ...options, ...report }))
      ) {
        yield event.case === "pull"
          ? { event: { case: event.case, value: pullProgress(event.value) } }
          : { event };
      }
    },
    inspect(request, context) {
      const schedule = scheduleStates.find(request.id);
      if (schedule !== undefined) return { workload: schedule };
      const known = view.unreachable(request.id);
      if (known !== undefined) return known;
      const { id, nodeId } = view.locate(request.id);
      if (nodeId === undefined) return local.inspect({ ...request, id }, context);
      return remote(nodeId).inspect({ id }, { signal: context.signal });
    },
    restart(request, context) {
      const { id, nodeId } = view.locate(request.id);
      if (nodeId === undefined) return local.restart({ ...request, id }, context);
      return remote(nodeId).restart({ ...request, id }, sessionOptions(context));
    },
    streamLogs: (request, context) => clusterLogs(request, context, { ...parts, local }),
    async *exec(requests, context) {
      yield* session(requests, context, {
        view,
        local: local.exec,
        remote: (nodeId, sent) => remote(nodeId).exec(sent, sessionOptions(context)),
      });
    },
    async *attach(requests, context) {
      yield* session(requests, context, {
        view,
        local: local.attach,
        remote: (nodeId, sent) => remote(nodeId).attach(sent, sessionOptions(context)),
      });
    },
    async *watchEvents(request, context) {
      const { id, nodeId } = request.id === "" ? { id: "", nodeId: undefined } : view.locate(request.id);
      if (nodeId === undefined) yield* local.watchEvents({ ...request, id }, context);
      else yield* remote(nodeId).watchEvents({ ...request, id }, sessionOptions(context));
    },
  };
}

function sessionOptions(context: HandlerContext): CallOptions {
  return { signal: context.signal, timeoutMs: NO_TIMEOUT, headers: onBehalfOf(clientName(context)) };
}

/** Forwards an exec or attach session to the workload's node. The first message names the workload. */
async function* session<R extends ExecRequest | AttachRequest, A>(
  requests: AsyncIterable<R>,
  context: HandlerContext,
  to: {
    view: ForwardingParts["view"];
    local: (requests: AsyncIterable<R>, context: HandlerContext) => AsyncIterable<A>;
    remote: (nodeId: string, requests: AsyncIterable<R>) => AsyncIterable<A>;
  },
): AsyncGenerator<A> {
  const iterator = requests[Symbol.asyncIterator]();
  const first = await iterator.next();
  if (first.done || first.value.request.case !== "start") {
    throw new ConnectError(
      "Cannot open the session: the first message must be its start",
      Code.InvalidArgument,
    );
  }
  const { id, nodeId } = to.view.locate(first.value.request.value.id);
  first.value.request.value.id = id;
  const sent = chain(first.value, iterator);
  yield* nodeId === undefined ? to.local(sent, context) : to.remote(nodeId, sent);
}

async function* chain<T>(first: T, rest: AsyncIterator<T>): AsyncGenerator<T> {
  yield first;
  for (let next = await rest.next(); !next.done; next = await rest.next()) yield next.value;
}
