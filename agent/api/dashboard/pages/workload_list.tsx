import type { ComponentChildren } from "preact";
import type { WorkloadView } from "../../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { countOf } from "../../../../runtime/lib/wording/amounts.ts";
import { api } from "../api.ts";
import { caller } from "../caller.ts";
import { type Cluster, runTimeMs, titleOf } from "../cluster.ts";
import { ActionButton } from "../components/action.tsx";
import { AgentText } from "../components/agent_text.tsx";
import type { RunOptions } from "../components/actions.ts";
import { Spark } from "../components/chart.tsx";
import { Status, statusOf } from "../components/status.tsx";
import { type Column, Table } from "../components/table.tsx";
import { formatCpus, formatDuration, formatMib, formatRate } from "../format.ts";
import { followSpawn } from "../outcomes.ts";
import { linkTo } from "../route.ts";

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
        empty={
          <p>
            {caller.scope === "" ? "Nothing runs yet." : `No workload of “${caller.scope}” runs yet.`}
            {caller.may("WorkloadService/Spawn") && " “Run an image” starts the first workload."}
          </p>
        }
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
  const { metrics } = cluster;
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
          {item.reason !== "" && (
            <small class="reason">
              <AgentText text={item.reason} />
            </small>
          )}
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
      value: (item) => metrics.of(item.id).cpus,
      cell: ({ id }) => (
        <Spark
          title="CPU"
          values={metrics.historyOf(id).cpus}
          now={metrics.of(id).cpus}
          format={formatCpus}
        />
      ),
    },
    {
      title: "Memory",
      isNumber: true,
      value: (item) => metrics.of(item.id).memoryMib,
      cell: (item) => formatMib(metrics.of(item.id).memoryMib),
    },
    {
      title: "Requests",
      isNumber: true,
      value: (item) => metrics.of(item.id).requests,
      cell: ({ id }) => (
        <Spark
          title="Requests"
          values={metrics.historyOf(id).requests}
          now={metrics.of(id).requests}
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
          {item.restarts > 0 && <small class="reason">{countOf(item.restarts, "restart")}</small>}
        </>
      ),
    },
  ];
}

function upText(workload: WorkloadView, nowMs: number): string {
  const runMs = runTimeMs(workload, nowMs);
  return runMs === undefined ? "–" : formatDuration(runMs);
}

/** Button that opens a form to start a workload from an image. */
function SpawnButton({ cluster }: { cluster: Cluster }) {
  const nodes = cluster.nodes.values().filter(({ status, cordoned }) => status === "live" && !cordoned)
    .toArray();
  return (
    <ActionButton
      label="Run an image"
      needs="WorkloadService/Spawn"
      icon="plus"
      isPrimary
      title="Run an image"
      confirm="Run"
      run={spawn}
    >
      <label>
        Image <input name="image" required placeholder="nginx:1.27" autofocus autocomplete="off" />
      </label>
      <label>
        Name <input name="name" placeholder="web" autocomplete="off" />
      </label>
      <div class="pair">
        <label>
          Host port <input name="hostPort" type="number" min="1" max="65535" placeholder="80" />
        </label>
        <label>
          Container port <input name="port" type="number" min="1" max="65535" placeholder="80" />
        </label>
      </div>
      <div class="pair">
        <label>
          vCPUs <input name="cores" type="number" min="1" defaultValue="1" required />
        </label>
        <label>
          Memory, MiB <input name="memory" type="number" min="4" defaultValue="512" required />
        </label>
      </div>
      <label>
        Node
        <select name="node">
          <option value="">any node with capacity</option>
          {nodes.map(({ id, name }) => <option key={id} value={id}>{name}</option>)}
        </select>
      </label>
      <p class="hint">
        <code>hypercore spawn --help</code> has many more options.
      </p>
    </ActionButton>
  );
}

async function spawn(
  form: FormData,
  { report, call }: RunOptions,
): Promise<string> {
  const text = (name: string) => String(form.get(name) ?? "").trim();
  const [hostPort, port] = [Number(text("hostPort")), Number(text("port"))];
  if ((hostPort === 0) !== (port === 0)) throw new Error("Cannot run it: give both ports or none");
  const request = {
    imageRef: text("image"),
    name: text("name"),
    cores: Number(text("cores")),
    memory: Number(text("memory")),
    node: text("node"),
    ports: hostPort === 0 ? {} : { [hostPort]: port },
  };
  const { id, node } = await followSpawn(api.workloads.spawn(request, call), report);
  return `${request.name || id} runs on ${node}`;
}
