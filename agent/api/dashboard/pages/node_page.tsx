import { caller } from "../caller.ts";
import type { Cluster } from "../cluster.ts";
import { ActionButton } from "../components/action.tsx";
import { api } from "../api.ts";
import { Chart } from "../components/chart.tsx";
import { formatBytes, formatCpus, formatMib, formatMs, formatRate } from "../format.ts";
import { followMoves } from "../outcomes.ts";
import { linkTo } from "../route.ts";
import { Status, Tile } from "../components/status.tsx";
import { WorkloadTable } from "./workload_list.tsx";
import { previewOf } from "../components/preview.tsx";

/** Page of a node: its load, its workloads, and the round-trip times to other nodes. */
export function NodePage({ cluster, name }: { cluster: Cluster; name: string }) {
  const node = cluster.nodes.values().find((each) => each.name === name);
  if (node === undefined) return <h1>There is no node “{name}”</h1>;
  const { id, status, cordoned } = node;
  const metrics = cluster.metrics.of(id);
  const history = cluster.metrics.historyOf(id);
  const measured = cluster.metrics.nodes.get(id);
  const cpus = measured?.cpus || 1;
  const others = cluster.nodes.values().filter((other) => other.id !== id).toArray();
  const workloads = cluster.workloads.values().filter(({ nodeId }) => nodeId === id).toArray();
  return (
    <>
      <p class="trail">
        <a href={linkTo()}>Cluster</a>
      </p>
      <div class="title">
        <h1>{name}</h1>
        <Status status={cordoned && status === "live" ? "cordoned" : status} />
        {status === "live" && (
          <div class="actions">
            <NodeActions cluster={cluster} name={name} cordoned={cordoned} />
          </div>
        )}
      </div>
      {caller.scope === ""
        ? (
          <div class="charts">
            <Chart
              title="CPU"
              values={history.cpus.map((busy) => busy / cpus)}
              now={metrics.cpus / cpus}
              limit={1}
              format={formatCpus}
            />
            <Chart
              title="Memory"
              values={history.memoryMib}
              now={metrics.memoryMib}
              limit={Number(measured?.memoryBytes ?? 0) / 2 ** 20}
              format={formatMib}
            />
            <Chart
              title="Requests received"
              values={history.requests}
              now={metrics.requests}
              format={formatRate}
            />
          </div>
        )
        : (
          // A token with a scope gets neither the node's history nor the requests of other workloads.
          <dl class="tiles">
            <Tile title="CPU" value={formatCpus(metrics.cpus / cpus)} />
            <Tile title="Memory" value={formatMib(metrics.memoryMib)} />
          </dl>
        )}
      <dl class="attributes">
        <dt>Address</dt>
        <dd>{node.address}</dd>
        <dt>Id</dt>
        <dd>
          <code>{id}</code>
        </dd>
        <dt>Version</dt>
        <dd>{node.agentVersion || "–"}</dd>
        <dt>Allocated</dt>
        <dd>
          {node.usedMilliCpus / 1000} of {node.milliCpus / 1000} vCPUs, {formatBytes(node.usedMemoryBytes)} of
          {" "}
          {formatBytes(node.memoryBytes)}
        </dd>
        {others.length > 0 && cluster.links.length > 0 && (
          <>
            <dt>Round trips</dt>
            <dd>
              {others.map((other) => {
                const rttMs = cluster.rttMs(id, other.id);
                return `${other.name} ${rttMs === undefined ? other.status : formatMs(rttMs)}`;
              }).join(", ")}
            </dd>
          </>
        )}
      </dl>
      <h2>Workloads</h2>
      <WorkloadTable
        cluster={cluster}
        workloads={workloads}
        empty={
          <p>
            {caller.scope === ""
              ? "This node runs nothing."
              : `No workload of “${caller.scope}” runs on this node.`}
          </p>
        }
      />
    </>
  );
}

function NodeActions({ cluster, name, cordoned }: { cluster: Cluster; name: string; cordoned: boolean }) {
  if (cordoned) {
    return (
      <ActionButton
        label="Uncordon"
        needs="ClusterAdminService/Cordon"
        title={`Accept workloads on ${name} again?`}
        confirm="Uncordon"
        run={async (_form, { call }) => {
          await api.admin.cordon({ node: name, cordoned: false }, call);
          return `${name} accepts workloads`;
        }}
      />
    );
  }
  return (
    <>
      <ActionButton
        label="Cordon"
        needs="ClusterAdminService/Cordon"
        title={`Keep new workloads away from ${name}?`}
        confirm="Cordon"
        preview={previewOf((_form, call) => api.previews.cordon({ node: name }, call))}
        run={async (_form, { call }) => {
          await api.admin.cordon({ node: name, cordoned: true }, call);
          return `${name} accepts no new workloads`;
        }}
      />
      <ActionButton
        label="Drain"
        needs="ClusterAdminService/Drain"
        icon="move"
        title={`Move all workloads away from ${name}?`}
        confirm="Drain"
        preview={previewOf((_form, call) => api.previews.drain({ node: name }, call))}
        run={async (_form, { report, call }) => {
          const titleOf = (id: string) => cluster.workloadTitle(id);
          await followMoves(api.admin.drain({ node: name }, call), { report, titleOf });
          return `${name} is drained`;
        }}
      />
    </>
  );
}
