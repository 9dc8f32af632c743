import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  type DashboardService,
  type Link,
  type NodeMetrics,
  type NodeView,
  NodeViewSchema,
  type WorkloadView,
  WorkloadViewSchema,
} from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { EventFanout } from "../../../runtime/lib/channel.ts";
import { type Loop, repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterEventInit, ClusterEvents } from "../../cluster/state/cluster_events.ts";
import { UNREACHABLE } from "../../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { pendingMoveText } from "../../cluster/core/pending_move_text.ts";
import type { ListedInstance, NodeSummary } from "../../cluster/core/reads.ts";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reportedInstance } from "../../cluster/core/reported_instance.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { parseIngress } from "../../network/ingress/core/published.ts";
import { scopeOf } from "../../rpc/principal.ts";
import { Scope } from "../../rpc/scope.ts";
import { ClusterMetrics } from "./cluster_metrics.ts";
import type { ReportState } from "../../calls/report_state.ts";

export interface DashboardOptions extends ClusterFeedOptions {
  metrics: ClusterMetrics;
  createLogin: ServiceImpl<typeof DashboardService>["createLogin"];
}

/** Returns the API service for the dashboard in the browser. */
export function dashboardService(
  { core, events, metrics, reportState, createLogin }: DashboardOptions,
): ServiceImpl<typeof DashboardService> {
  const feed = new ClusterFeed({ core, events, metrics, reportState });
  return {
    createLogin,
    async *watch(_request, context) {
      const { signal } = context;
      const limited = scopeOf(context);
      const scope = limited && new ScopedChanges(limited);
      for await (const all of feed.watch(signal)) {
        const { goneNodes, goneWorkloads, ...changes } = scope?.limit(all) ?? all;
        const gone = [...goneNodes, ...goneWorkloads].map(({ id }) => id);
        yield {
          nowMs: BigInt(Date.now()),
          nodes: changes.nodes,
          workloads: changes.workloads,
          gone,
          events: [...changes.events],
          metrics: [...changes.metrics],
          links: [...changes.links],
        };
      }
    },
    async readHistory({ ids }, context) {
      const scope = scopeOf(context);
      // Drop the ids outside the token's scope instead of rejecting the call. The dashboard requests all load
      // histories of a page at once, including some that the token may not see, such as those of nodes.
      const visible = ids.filter((id) => scope === undefined || scope.includes(id));
      return { series: await metrics.readHistory(visible, context.signal) };
    },
  };
}

/** Filters changes of the cluster state by the scope of a client's token. */
class ScopedChanges {
  readonly #scope: Scope;
  /** Ids of the workloads that the client's token may see. */
  readonly #ids = new Set<string>();

  constructor(scope: Scope) {
    this.#scope = scope;
  }

  limit(changes: ClusterChanges): ClusterChanges {
    const isCovered = ({ application, name }: WorkloadView) =>
      application ? this.#scope.covers(application) : this.#scope.coversWorkload(name);
    const workloads = changes.workloads.filter(isCovered);
    const goneWorkloads = changes.goneWorkloads.filter(isCovered);
    for (const { id } of workloads) this.#ids.add(id);
    for (const { id } of goneWorkloads) this.#ids.delete(id);
    const withoutOthers = (metrics: NodeMetrics): NodeMetrics => ({
      ...metrics,
      workloads: metrics.workloads.filter(({ id }) => this.#ids.has(id)),
    });
    const metrics = changes.metrics.map(withoutOthers);
    // Send no events to a client with a scoped token, because an event can mention workloads outside its
    // scope.
    return { ...changes, workloads, goneWorkloads, events: [], metrics };
  }
}

/** How often the cluster state is polled for changes while dashboards are open, in milliseconds. */
const COMPARE_MS = 500;
/** Number of polls without a change after which an empty message tells the browsers that this node is alive. */
const KEEPALIVE_POLLS = 10;

/** Delta of the cluster state since the previous message to a dashboard. The first message contains the complete state. */
interface ClusterChanges {
  nodes: NodeView[];
  workloads: WorkloadView[];
  goneNodes: NodeView[];
  goneWorkloads: WorkloadView[];
  /** New cluster events, oldest first. */
  events: readonly ClusterEventInit[];
  metrics: readonly NodeMetrics[];
  links: readonly Link[];
}

export interface ClusterFeedOptions {
  core: Pick<ClusterCore, "nodes" | "list">;
  events: Pick<ClusterEvents, "after">;
  metrics: Pick<ClusterMetrics, "start" | "stop" | "latest" | "take">;
  reportState: ReportState;
}

/** Polls the cluster state for changes, and broadcasts them to all open dashboards. Stops polling while no dashboard is open. */
class ClusterFeed {
  readonly #options: ClusterFeedOptions;
  readonly #readers = new EventFanout<ClusterChanges>();
  readonly #nodes = new Map<string, { summary: NodeSummary; view: NodeView }>();
  readonly #workloads = new Map<
    string,
    { instance: ListedInstance; reported: WorkloadState; view: WorkloadView }
  >();
  #eventCount = 0;
  #quietPolls = 0;
  #ticks: Loop | undefined;

  constructor(options: ClusterFeedOptions) {
    this.#options = options;
  }

  /** Yields the complete state, then deltas until the signal aborts. Throws `exhausted` if there are too many readers. */
  async *watch(signal: AbortSignal): AsyncGenerator<ClusterChanges> {
    this.#publish();
    const changes = this.#readers.watch(signal);
    this.#ticks ??= repeat(() => this.#tick(), { pauseMs: COMPARE_MS });
    this.#options.metrics.start();
    yield {
      nodes: Array.from(this.#nodes.values(), ({ view }) => view),
      workloads: Array.from(this.#workloads.values(), ({ view }) => view),
      goneNodes: [],
      goneWorkloads: [],
      events: this.#options.events.after(0).events,
      ...this.#options.metrics.latest(),
    };
    yield* changes;
  }

  #tick(): void {
    if (this.#readers.readers > 0) return this.#publish();
    this.#ticks?.[Symbol.dispose]();
    this.#ticks = undefined;
    this.#nodes.clear();
    this.#workloads.clear();
    this.#options.metrics.stop();
  }

  #publish(): void {
    const { events, count } = this.#options.events.after(this.#eventCount);
    this.#eventCount = count;
    const changes: ClusterChanges = {
      nodes: [],
      workloads: [],
      goneNodes: [],
      goneWorkloads: [],
      events,
      ...this.#options.metrics.take(),
    };
    this.#compareNodes(changes);
    this.#compareWorkloads(changes);
    const isEmpty = Object.values(changes).every(({ length }) => length === 0);
    if (isEmpty && ++this.#quietPolls < KEEPALIVE_POLLS) return;
    this.#quietPolls = 0;
    this.#readers.publish(changes);
  }

  #compareNodes(changes: ClusterChanges): void {
    const current = this.#options.core.nodes();
    for (const summary of current) {
      const known = this.#nodes.get(summary.id)?.summary;
      if (known?.header === summary.header && known?.life === summary.life && known?.name === summary.name) {
        continue;
      }
      const view = nodeView(summary);
      this.#nodes.set(summary.id, { summary, view });
      changes.nodes.push(view);
    }
    if (this.#nodes.size === current.length) return;
    const ids = new Set(current.map(({ id }) => id));
    for (const [id, { view }] of this.#nodes) {
      if (ids.has(id)) continue;
      this.#nodes.delete(id);
      changes.goneNodes.push(view);
    }
  }

  #compareWorkloads(changes: ClusterChanges): void {
    const current = this.#options.core.list().map(reportedInstance);
    for (const instance of current) {
      const { instance: known, reported: before } = this.#workloads.get(instance.workload.id) ?? {};
      const reported = this.#options.reportState(instance.workload);
      // Each change of a workload creates a new state object, so comparing references is sufficient.
      if (
        known?.workload === instance.workload && known.isLive === instance.isLive &&
        known.nodeId === instance.nodeId && known.impairment?.reason === instance.impairment?.reason &&
        before?.reason === reported.reason && before.isUrlPrivate === reported.isUrlPrivate
      ) continue;
      const view = workloadView({ ...instance, workload: reported });
      this.#workloads.set(view.id, { instance, reported, view });
      changes.workloads.push(view);
    }
    if (this.#workloads.size === current.length) return;
    const ids = new Set(current.map(({ workload }) => workload.id));
    for (const [id, { view }] of this.#workloads) {
      if (ids.has(id)) continue;
      this.#workloads.delete(id);
      changes.goneWorkloads.push(view);
    }
  }
}

function nodeView({ id, name, life, isSelf, member, header }: NodeSummary): NodeView {
  const { capacity } = header ?? {};
  const { standings = {} } = parseIngress(header?.tags[TAG.entry]) ?? {};
  return create(NodeViewSchema, {
    id,
    name,
    address: member?.address.host ?? header?.node?.ip ?? "",
    status: life,
    isSelf,
    cordoned: header?.cordoned ?? false,
    entry: Object.keys(standings).filter((subject) =>
      life === "live" && standings[subject].term !== undefined
    ),
    agentVersion: header?.agentVersion ?? "",
    milliCpus: capacity?.milliCpus ?? 0,
    usedMilliCpus: capacity?.usedMilliCpus ?? 0,
    memoryBytes: capacity?.memoryBytes ?? 0n,
    usedMemoryBytes: capacity?.usedMemoryBytes ?? 0n,
  });
}

function workloadView({ nodeId, nodeName, isLive, workload, impairment }: ListedInstance): WorkloadView {
  const { id, status, health, healthReason, reason, notice, restarts, url, sourceRequest: request } =
    workload;
  const { application, service, slot } = request?.replica ?? {};
  const pendingMove = isLive && workload.pendingMove
    ? pendingMoveText("it", { nodeName, ...workload.pendingMove })
    : undefined;
  return create(WorkloadViewSchema, {
    id,
    name: request?.name,
    image: request?.imageRef,
    nodeId,
    status: isLive ? status || "running" : UNREACHABLE,
    health,
    reason: reason || (health === "unhealthy" ? healthReason : pendingMove ?? notice),
    ...impairment,
    restarts,
    url,
    isUrlPrivate: workload.isUrlPrivate,
    createdAtMs: workload.createdAtMs,
    startedAtMs: workload.startedAtMs,
    application,
    service,
    slot,
    milliCpus: request?.milliCpus || (request?.cores ?? 0) * 1000,
    memoryBytes: workload.memoryShareBytes || BigInt(request?.memory ?? 0) << 20n,
  });
}
