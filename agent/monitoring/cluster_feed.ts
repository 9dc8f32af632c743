import { create } from "@bufbuild/protobuf";
import {
  type Link,
  type NodeMetrics,
  type NodeView,
  NodeViewSchema,
  type WorkloadView,
  WorkloadViewSchema,
} from "../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { EventFanout } from "../../runtime/lib/channel.ts";
import type { ClusterEventInit, ClusterEvents } from "../cluster/cluster_events.ts";
import { UNREACHABLE } from "../cluster/cluster_view.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { ListedCopy, NodeSummary } from "../cluster/core/reads.ts";
import type { ClusterMetrics } from "./cluster_metrics.ts";

/** Interval at which the cluster state is polled for changes while dashboards are open, milliseconds. */
const COMPARE_MS = 500;

/** Delta of the cluster state since the previous message to a dashboard. The first message contains the complete state. */
export interface ClusterChanges {
  nodes: NodeView[];
  workloads: WorkloadView[];
  goneNodes: NodeView[];
  goneWorkloads: WorkloadView[];
  /** Oldest first. */
  events: readonly ClusterEventInit[];
  metrics: readonly NodeMetrics[];
  links: readonly Link[];
}

/** Dependencies of {@linkcode ClusterFeed}. */
export interface ClusterFeedParts {
  core: Pick<ClusterCore, "nodes" | "list">;
  events: Pick<ClusterEvents, "after">;
  metrics: Pick<ClusterMetrics, "start" | "stop" | "latest" | "take">;
}

/** Polls the cluster state for changes, and broadcasts them to all open dashboards. Stops polling while no dashboard is open. */
export class ClusterFeed {
  readonly #parts: ClusterFeedParts;
  readonly #readers = new EventFanout<ClusterChanges>();
  readonly #nodes = new Map<string, { summary: NodeSummary; view: NodeView }>();
  readonly #workloads = new Map<string, { copy: ListedCopy; view: WorkloadView }>();
  #eventCount = 0;
  #timer: ReturnType<typeof setInterval> | undefined;

  constructor(parts: ClusterFeedParts) {
    this.#parts = parts;
  }

  /** Yields the complete state, then deltas until the signal aborts. Throws `exhausted` if there are too many readers. */
  async *watch(signal: AbortSignal): AsyncGenerator<ClusterChanges> {
    this.#publish();
    const changes = this.#readers.watch(signal);
    this.#timer ??= setInterval(() => this.#tick(), COMPARE_MS);
    this.#parts.metrics.start();
    yield {
      nodes: Array.from(this.#nodes.values(), ({ view }) => view),
      workloads: Array.from(this.#workloads.values(), ({ view }) => view),
      goneNodes: [],
      goneWorkloads: [],
      events: this.#parts.events.after(0).events,
      ...this.#parts.metrics.latest(),
    };
    yield* changes;
  }

  #tick(): void {
    if (this.#readers.readers > 0) return this.#publish();
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#nodes.clear();
    this.#workloads.clear();
    this.#parts.metrics.stop();
  }

  #publish(): void {
    const { events, count } = this.#parts.events.after(this.#eventCount);
    this.#eventCount = count;
    const changes: ClusterChanges = {
      nodes: [],
      workloads: [],
      goneNodes: [],
      goneWorkloads: [],
      events,
      ...this.#parts.metrics.take(),
    };
    this.#compareNodes(changes);
    this.#compareWorkloads(changes);
    if (Object.values(changes).some(({ length }) => length > 0)) this.#readers.publish(changes);
  }

  #compareNodes(changes: ClusterChanges): void {
    const current = this.#parts.core.nodes();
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
    const current = this.#parts.core.list();
    for (const copy of current) {
      const known = this.#workloads.get(copy.workload.id)?.copy;
      // Each change of a workload creates a new state object, so comparing references is sufficient.
      if (
        known?.workload === copy.workload && known.isLive === copy.isLive && known.nodeId === copy.nodeId
      ) continue;
      const view = workloadView(copy);
      this.#workloads.set(view.id, { copy, view });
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
  return create(NodeViewSchema, {
    id,
    name,
    address: member?.address.host ?? header?.node?.ip ?? "",
    status: life,
    isSelf,
    cordoned: header?.cordoned ?? false,
    agentVersion: header?.agentVersion ?? "",
    milliCpus: capacity?.milliCpus ?? 0,
    usedMilliCpus: capacity?.usedMilliCpus ?? 0,
    memoryBytes: capacity?.memoryBytes ?? 0n,
    usedMemoryBytes: capacity?.usedMemoryBytes ?? 0n,
  });
}

function workloadView({ nodeId, isLive, workload }: ListedCopy): WorkloadView {
  const { id, status, health, healthReason, reason, notice, restarts, url, sourceRequest: request } =
    workload;
  const { application, service, slot } = request?.replica ?? {};
  return create(WorkloadViewSchema, {
    id,
    name: request?.name,
    image: request?.imageRef,
    nodeId,
    status: isLive ? status || "running" : UNREACHABLE,
    health,
    reason: reason || (health === "unhealthy" ? healthReason : notice),
    restarts,
    url,
    createdAtMs: workload.createdAtMs,
    startedAtMs: workload.startedAtMs,
    application,
    service,
    slot,
    milliCpus: request?.milliCpus || (request?.cores ?? 0) * 1000,
    memoryBytes: BigInt(request?.memory ?? 0) << 20n,
  });
}
