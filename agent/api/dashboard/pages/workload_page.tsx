import type { NodeMetrics, WorkloadView } from "../../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { countOf } from "../../../../runtime/lib/wording/amounts.ts";
import { ActionButton } from "../components/action.tsx";
import { AgentText } from "../components/agent_text.tsx";
import { api } from "../api.ts";
import { caller } from "../caller.ts";
import { Chart } from "../components/chart.tsx";
import { type Cluster, runTimeMs } from "../cluster.ts";
import { formatBytes, formatCpus, formatDuration, formatMib, formatMs, formatRate } from "../format.ts";
import { PrivateMark } from "./app_list.tsx";
import { LogView } from "./log_view.tsx";
import { TerminalSection } from "./terminal.tsx";
import { followMoves } from "../outcomes.ts";
import { linkTo } from "../route.ts";
import { Status, statusOf } from "../components/status.tsx";
import { previewOf } from "../components/preview.tsx";

/** Page of a workload, with load, requests and log. `name` is its id or its title. */
export function WorkloadPage({ cluster, name }: { cluster: Cluster; name: string }) {
  const workload = cluster.findWorkload(name);
  const id = workload?.id ?? name;
  const title = cluster.workloadTitle(id);
  if (workload === undefined) {
    return (
      <>
        <p class="trail">
          <a href={linkTo("workloads")}>Workloads</a>
        </p>
        <h1>{title}</h1>
        <p class="empty">{absenceText(cluster, name)}</p>
        <LogView cluster={cluster} name={id} />
      </>
    );
  }
  const metrics = cluster.metrics.of(id);
  const history = cluster.metrics.historyOf(id);
  return (
    <>
      <p class="trail">
        <a href={linkTo("workloads")}>Workloads</a>
      </p>
      <div class="title">
        <h1>{title}</h1>
        <Status status={statusOf(workload)} />
        <div class="actions">
          <WorkloadActions cluster={cluster} workload={workload} title={title} />
        </div>
      </div>
      {workload.reason !== "" && (
        <p class="problem">
          <AgentText text={workload.reason} />
        </p>
      )}
      <div class="charts">
        <Chart title="CPU" values={history.cpus} now={metrics.cpus} format={formatCpus} />
        <Chart
          title="Memory"
          values={history.memoryMib}
          now={metrics.memoryMib}
          limit={Number(workload.memoryBytes) / 2 ** 20}
          format={formatMib}
        />
        <Chart title="Requests" values={history.requests} now={metrics.requests} format={formatRate} />
        <Chart title="Latency, 95 %" values={history.p95Ms} now={metrics.p95Ms} format={formatMs} />
      </div>
      <Attributes cluster={cluster} workload={workload} />
      <Requests cluster={cluster} id={id} />
      <TerminalSection id={id} />
      <LogView cluster={cluster} name={id} />
    </>
  );
}

/** Says what is known about a workload that the cluster's state lacks. */
function absenceText(cluster: Cluster, name: string): string {
  if (cluster.hasSeenGo(name)) return "This workload was stopped.";
  if (caller.scope === "") return "No workload has this name or id now.";
  return `Your token sees only the workloads of “${caller.scope}”, and none of them has this name or id now.`;
}

function Attributes({ cluster, workload }: { cluster: Cluster; workload: WorkloadView }) {
  const { id, image, nodeId, url, application, service, restarts, milliCpus, memoryBytes } = workload;
  const node = cluster.nodeName(nodeId);
  const runMs = runTimeMs(workload, cluster.agentTime(Date.now()));
  return (
    <dl class="attributes">
      <dt>Image</dt>
      <dd>{image}</dd>
      <dt>Node</dt>
      <dd>
        <a href={linkTo("nodes", node)}>{node}</a>
      </dd>
      {url !== "" && (
        <>
          <dt>Address</dt>
          <dd>
            <a href={/^https?:/.test(url) ? url : `http://${url}`} rel="noreferrer" target="_blank">{url}</a>
            {workload.isUrlPrivate && <PrivateMark />}
          </dd>
        </>
      )}
      {application !== "" && (
        <>
          <dt>Application</dt>
          <dd>
            <a href={linkTo("apps", application)}>{application}</a>, service {service}
          </dd>
        </>
      )}
      <dt>Limits</dt>
      <dd>
        {milliCpus === 0 ? "all idle CPUs" : countOf(milliCpus / 1000, "vCPU")},{" "}
        {memoryBytes === 0n ? "a share of the node's memory" : formatBytes(memoryBytes)}
      </dd>
      <dt>Running</dt>
      <dd>
        {runMs === undefined ? "no" : `for ${formatDuration(runMs)}`}, {countOf(restarts, "restart")}
      </dd>
      <dt>Id</dt>
      <dd>
        <code>{id}</code>
      </dd>
    </dl>
  );
}

/**
 * Table of a workload's current request rate, error rate and latency, with one row for each node that receives requests from
 * clients.
 */
function Requests({ cluster, id }: { cluster: Cluster; id: string }) {
  const rows = cluster.metrics.nodes.values().flatMap(({ nodeId, workloads }: NodeMetrics) => {
    return workloads.filter((each) => each.id === id && each.requests > 0).map((each) => ({
      nodeId,
      ...each,
    }));
  }).toArray();
  if (rows.length === 0) return null;
  return (
    <section>
      <h2>Requests now</h2>
      <table class="small">
        <thead>
          <tr>
            <th scope="col">Received by</th>
            <th scope="col" class="number">Rate</th>
            <th scope="col" class="number">Errors</th>
            <th scope="col" class="number">50 %</th>
            <th scope="col" class="number">95 %</th>
            <th scope="col" class="number">99 %</th>
          </tr>
        </thead>
        <tbody>
          {rows.map(({ nodeId, requests, errors, p50Ms, p95Ms, p99Ms }) => (
            <tr key={nodeId}>
              <th scope="row">{cluster.nodeName(nodeId)}</th>
              <td class="number">{formatRate(requests)}</td>
              <td class="number">{formatRate(errors)}</td>
              <td class="number">{formatMs(p50Ms)}</td>
              <td class="number">{formatMs(p95Ms)}</td>
              <td class="number">{formatMs(p99Ms)}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </section>
  );
}

function WorkloadActions(
  { cluster, workload, title }: { cluster: Cluster; workload: WorkloadView; title: string },
) {
  const { id, nodeId, application } = workload;
  const others = cluster.nodes.values().filter((node) =>
    node.id !== nodeId && node.status === "live" && !node.cordoned
  ).toArray();
  return (
    <>
      <ActionButton
        label="Restart"
        needs="WorkloadService/Restart"
        icon="restart"
        title={`Restart ${title}?`}
        confirm="Restart"
        preview={previewOf((_form, call) => api.previews.restartWorkload({ id }, call))}
        run={async (_form, { call }) => {
          await api.workloads.restart({ id }, call);
          return `${title} was restarted`;
        }}
      />
      {others.length > 0 && application === "" && (
        <ActionButton
          label="Move"
          needs="ClusterAdminService/Move"
          icon="move"
          title={`Move ${title} to another node?`}
          confirm="Move"
          preview={previewOf((form, call) => api.previews.move({ id, to: String(form.get("to")) }, call))}
          run={async (form, { report, call }) => {
            const events = api.admin.move({ id, to: String(form.get("to")) }, call);
            await followMoves(events, { report, titleOf: () => title });
            return `${title} was moved`;
          }}
        >
          <label>
            Node
            <select name="to">
              <option value="">any node with capacity</option>
              {others.map((node) => <option key={node.id} value={node.id}>{node.name}</option>)}
            </select>
          </label>
        </ActionButton>
      )}
      {application === "" && (
        <ActionButton
          label="Stop"
          needs="ClusterService/Stop"
          icon="stop"
          isDestructive
          title={`Stop ${title} for good?`}
          confirm={`Stop ${title}`}
          preview={previewOf((_form, call) => api.previews.removeWorkload({ id }, call))}
          run={async (_form, { call }) => {
            await api.cluster.stop({ id }, call);
            return `${title} was stopped`;
          }}
        />
      )}
    </>
  );
}
