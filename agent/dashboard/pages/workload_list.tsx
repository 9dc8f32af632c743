import type { ComponentChildren } from "preact";
import type { WorkloadView } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { Spark } from "../components/chart.tsx";
import { type Cluster, runTimeMs, titleOf } from "../cluster.ts";
import { formatCount, formatCpus, formatDuration, formatMib, formatRate } from "../format.ts";
import { linkTo } from "../route.ts";
import { SpawnButton } from "./spawn.tsx";
import { Status, statusOf } from "../components/status.tsx";
import { type Column, Table } from "../components/table.tsx";

export function WorkloadList({ cluster }: { cluster: Cluster }) {
  return (
    <>
      <div class="title">
        <h1>Workloads</h1>
        <div class="actions">
          <SpawnButton cluster={cluster} />
        </div>
      </div>
      <WorkloadTable
        cluster={cluster}
        workloads={[...cluster.workloads.values()]}
        empty={<p>Nothing runs yet. “Run an image” starts the first workload.</p>}
      />
    </>
  );
}

/** Table of workloads with their current resource use and requests. */
export function WorkloadTable(
  { cluster, workloads, empty }: {
    cluster: Cluster;
    workloads: readonly WorkloadView[];
    empty: ComponentChildren;
  },
) {
  return (
    <Table
      caption="Workloads"
      columns={columnsOf(cluster)}
      items={workloads}
      keyOf={(item) => item.id}
      textOf={(item) =>
        [item.id, item.name, item.image, cluster.nodeName(item.nodeId), statusOf(item), item.application]
          .join(" ")}
      empty={empty}
    />
  );
}

function columnsOf(cluster: Cluster): Column<WorkloadView>[] {
  const { figures } = cluster;
  const nowMs = cluster.agentTime(Date.now());
  return [
    {
      title: "Name",
      value: titleOf,
      cell: (item) => (
        <div class="name">
          <a href={linkTo("workloads", item.id)}>{titleOf(item)}</a>
          <small>{item.image}</small>
        </div>
      ),
    },
    {
      title: "Status",
      value: statusOf,
      cell: (item) => (
        <>
          <Status status={statusOf(item)} />
          {item.reason !== "" && <small class="reason">{item.reason}</small>}
        </>
      ),
    },
    {
      title: "Node",
      value: (item) => cluster.nodeName(item.nodeId),
      cell: (item) => cluster.nodeName(item.nodeId),
    },
    {
      title: "CPU",
      isNumber: true,
      value: (item) => figures.of(item.id).cpus,
      cell: ({ id }) => (
        <Spark
          title="CPU"
          values={figures.historyOf(id).cpus}
          now={figures.of(id).cpus}
          format={formatCpus}
        />
      ),
    },
    {
      title: "Memory",
      isNumber: true,
      value: (item) => figures.of(item.id).memoryMib,
      cell: (item) => formatMib(figures.of(item.id).memoryMib),
    },
    {
      title: "Requests",
      isNumber: true,
      value: (item) => figures.of(item.id).requests,
      cell: ({ id }) => (
        <Spark
          title="Requests"
          values={figures.historyOf(id).requests}
          now={figures.of(id).requests}
          format={formatRate}
        />
      ),
    },
    {
      title: "Up",
      isNumber: true,
      value: (item) => runTimeMs(item, nowMs) ?? -1,
      cell: (item) => (
        <>
          {upText(item, nowMs)}
          {item.restarts > 0 && <small class="reason">{formatCount(item.restarts, "restart")}</small>}
        </>
      ),
    },
  ];
}

function upText(workload: WorkloadView, nowMs: number): string {
  const runMs = runTimeMs(workload, nowMs);
  return runMs === undefined ? "–" : formatDuration(runMs);
}
