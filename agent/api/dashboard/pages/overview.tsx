import type { NodeView } from "../../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { countOf } from "../../../../runtime/lib/wording/amounts.ts";
import { caller } from "../caller.ts";
import type { Cluster } from "../cluster.ts";
import { ClusterMap, MAX_MAP_NODES } from "./cluster_map.tsx";
import { formatCpus, formatMib, formatRate } from "../format.ts";
import { linkTo } from "../route.ts";
import { Meter, Status, Tile } from "../components/status.tsx";
import { AppCards } from "./app_list.tsx";
import { ProblemList } from "./problem_list.tsx";
import { Incidents } from "./incident_list.tsx";
import { LatestEvents } from "./timeline.tsx";

/** Maximum number of events on the overview. */
const SHOWN = 8;
/** Maximum number of applications on the overview. */
const SHOWN_APPLICATIONS = 12;

/** Start page: state of the whole cluster at a glance. */
export function Overview({ cluster }: { cluster: Cluster }) {
  const nodes = [...cluster.nodes.values()].sort((a, b) => a.name.localeCompare(b.name));
  const live = nodes.filter(({ status }) => status === "live");
  const workloads = [...cluster.workloads.values()];
  const running = workloads.filter(({ status }) => status === "running");
  const total = { cpus: 0, busy: 0, memory: 0, used: 0, requests: 0, errors: 0 };
  for (const { id } of live) {
    const metrics = cluster.metrics.of(id);
    const node = cluster.metrics.nodes.get(id);
    total.cpus += node?.cpus ?? 0;
    total.busy += metrics.cpus;
    total.memory += Number(node?.memoryBytes ?? 0) / 2 ** 20;
    total.used += metrics.memoryMib;
    total.requests += metrics.requests;
    total.errors += metrics.errors;
  }
  const counts = new Map<string, number>();
  for (const { nodeId } of workloads) counts.set(nodeId, (counts.get(nodeId) ?? 0) + 1);
  const errorShare = total.requests === 0 ? 0 : total.errors / total.requests;
  return (
    <>
      <h1>Cluster</h1>
      {caller.scope !== "" && (
        <p class="hint">Your token sees only the applications and workloads of “{caller.scope}”.</p>
      )}
      <ProblemList cluster={cluster} />
      <h2>Applications</h2>
      <AppCards cluster={cluster} limit={SHOWN_APPLICATIONS} />
      <h2>Load</h2>
      <dl class="tiles">
        <Tile
          title="Nodes"
          value={`${live.length}`}
          detail={live.length < nodes.length ? `of ${nodes.length}` : "live"}
        />
        <Tile
          title={caller.scope === "" ? "Workloads" : "Your workloads"}
          value={`${running.length}`}
          detail={`running of ${workloads.length}`}
        />
        <Tile
          title="CPU"
          value={formatCpus(total.cpus === 0 ? 0 : total.busy / total.cpus)}
          detail={`of ${countOf(total.cpus, "CPU")}`}
        />
        <Tile title="Memory" value={formatMib(total.used)} detail={`of ${formatMib(total.memory)}`} />
        <Tile
          title="Requests"
          value={formatRate(total.requests)}
          detail={errorShare === 0 ? "no errors" : `${(errorShare * 100).toPrecision(2)} % errors`}
        />
      </dl>
      <Incidents cluster={cluster} />
      {live.length > 1 && nodes.length <= MAX_MAP_NODES && (
        <section class="panel">
          <h2>Connections between nodes</h2>
          <ClusterMap cluster={cluster} nodes={nodes} />
        </section>
      )}
      <h2>Nodes</h2>
      <ul class="cards">
        {nodes.map((node) => (
          <NodeCard key={node.id} cluster={cluster} node={node} workloads={counts.get(node.id) ?? 0} />
        ))}
      </ul>
      <section class="panel">
        <h2>Latest events</h2>
        <LatestEvents cluster={cluster} count={SHOWN} />
        <p>
          <a href={linkTo("events")}>All events</a>
        </p>
      </section>
    </>
  );
}

function NodeCard({ cluster, node, workloads }: { cluster: Cluster; node: NodeView; workloads: number }) {
  const { id, name, status, cordoned } = node;
  const metrics = cluster.metrics.of(id);
  const measured = cluster.metrics.nodes.get(id);
  return (
    <li class={status === "live" ? "card" : "card away"}>
      <div class="head">
        <a href={linkTo("nodes", name)}>{name}</a>
        <Status status={cordoned && status === "live" ? "cordoned" : status} />
      </div>
      <Meter
        title="CPU"
        share={metrics.cpus / (measured?.cpus ?? 1)}
        text={formatCpus(metrics.cpus / (measured?.cpus ?? 1))}
      />
      <Meter
        title="Memory"
        share={metrics.memoryMib * 2 ** 20 / Number(measured?.memoryBytes ?? 1)}
        text={formatMib(metrics.memoryMib)}
      />
      <small>
        {caller.scope === "" ? countOf(workloads, "workload") : `${workloads} of your workloads`} ·{" "}
        {formatRate(metrics.requests)}
      </small>
      {node.entry.length > 0 && <small>Ingress: {node.entry.join(", ")}</small>}
    </li>
  );
}
