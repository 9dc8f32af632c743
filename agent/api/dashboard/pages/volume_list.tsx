import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { AgentText } from "../components/agent_text.tsx";
import { api } from "../api.ts";
import { caller } from "../caller.ts";
import type { Cluster } from "../cluster.ts";
import { formatBytes, formatDuration, formatTime } from "../format.ts";
import { linkTo } from "../route.ts";
import { type Column, Table } from "../components/table.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { operationText } from "../../../../runtime/lib/wording/progress_text.ts";
import { volumeTitle } from "../volume_title.ts";

/**
 * How often the list of volumes is refreshed to show new backups and the progress of operations, in
 * milliseconds.
 */
const REFRESH_MS = 15_000;
/**
 * How often the volume sizes are measured, in milliseconds. The interval is long because the nodes must visit
 * every file.
 */
const MEASURE_MS = 300_000;

/** Page that lists all volumes, each with its size and the age of the latest backup. */
export function VolumeList({ cluster }: { cluster: Cluster }) {
  const nowMs = cluster.agentTime(Date.now());
  // Reload the list of volumes after each new "note" event, because node failures and changes to volume
  // copies are announced by such events.
  const noteMs = cluster.events.find(({ event }) => event.case === "note")?.atMs;
  const version = [cluster.workloads.size, cluster.nodes.size, noteMs, Math.floor(nowMs / REFRESH_MS)].join();
  const { value, problem } = useFetched((signal) => api.volumes.list({}, { signal }), version);
  const measured = useFetched(
    async (signal) => value && await api.volumes.list({ sizes: true }, { signal }),
    `${usePeriod(MEASURE_MS)} ${value?.volumes.filter(({ problem }) => problem === "").map(({ id }) => id)}`,
  );
  const sizes = new Map(measured.value?.volumes.map(({ id, sizeBytes }) => [id, sizeBytes]));
  const noSize = (measured.value ?? measured.problem) === undefined ? "measuring…" : "unknown";
  const backupMs = ({ backups, offsiteAtMs }: Volume) =>
    Math.max(Number(backups.at(-1)?.atMs ?? 0), Number(offsiteAtMs));
  const columns: Column<Volume>[] = [
    {
      title: "Name",
      value: volumeTitle,
      cell: (item) => (
        <div class="name">
          <strong>{volumeTitle(item)}</strong>
          {volumeTitle(item) !== item.name && (
            <details>
              <summary>Name in commands</summary>
              <code>{item.name}</code>
            </details>
          )}
          {item.anonymous && <small>declared by the image</small>}
          {value?.operations.filter(({ volume }) => volume === item.name).map((each, index) => (
            <small key={index}>
              <AgentText text={operationText(each)} />
            </small>
          ))}
        </div>
      ),
    },
    { title: "Node", value: (item) => item.node, cell: (item) => item.node },
    {
      title: "Size",
      value: ({ id }) => Number(sizes.get(id) ?? -1),
      cell: ({ id, capacityBytes, grows }) => (
        <>
          {sizes.get(id) === undefined ? <small>{noSize}</small> : formatBytes(sizes.get(id)!)}
          {capacityBytes > 0n && !grows && <small class="reason">of {formatBytes(capacityBytes)}</small>}
        </>
      ),
    },
    {
      title: "Used by",
      value: ({ usedBy }) => usedBy && cluster.workloadTitle(usedBy),
      cell: (item) => {
        if (item.usedBy === "") {
          return <small>nothing{item.workload !== "" && `, last used by ${item.workload}`}</small>;
        }
        return <a href={linkTo("workloads", item.usedBy)}>{cluster.workloadTitle(item.usedBy)}</a>;
      },
    },
    {
      title: "Newest backup",
      value: (item) => backupMs(item) === 0 ? Infinity : nowMs - backupMs(item),
      cell: (item) => (
        <>
          {backupMs(item) === 0 ? "none" : `${formatDuration(nowMs - backupMs(item))} old`}
          {item.backups.length > 0 && (
            <small class="reason">{item.backups.length} on {item.backups.at(-1)!.nodes.join(", ")}</small>
          )}
          {item.offsiteAtMs > 0n && (
            <small class="reason">offsite: {formatDuration(nowMs - Number(item.offsiteAtMs))} old</small>
          )}
        </>
      ),
    },
    {
      title: "Copies",
      cell: ({ copies }) =>
        copies.map(({ node, state, progress }) => (
          <small key={node} class={`reason ${state === "in sync" ? "good" : "warn"}`}>
            {node} {state}
            {state === "catching up" && ` (${Math.floor(100 * progress)} %)`}
          </small>
        )),
    },
    {
      title: "Problem",
      cell: ({ problem, warnings, restoredAtMs }) => (
        <>
          {problem && (
            <span class="bad">
              <AgentText text={problem} />
            </span>
          )}
          {warnings.map((text) => (
            <small key={text} class="reason warn">
              <AgentText text={text} />
            </small>
          ))}
          {restoredAtMs > 0n && (
            <small class="reason bad">restored as of {formatTime(Number(restoredAtMs), nowMs)}</small>
          )}
        </>
      ),
    },
  ];
  const missing = Object.entries(value?.missing ?? {});
  return (
    <>
      <h1>Volumes</h1>
      {problem && <p class="problem" role="alert">{problem}</p>}
      {missing.map(([node, reason]) => (
        <p key={node} class="problem">The volumes of {node} are missing: {reason}</p>
      ))}
      {value && (
        <Table
          caption="Volumes"
          columns={columns}
          items={value.volumes}
          keyOf={(item) => `${item.id} ${item.node}`}
          textOf={(item) => `${volumeTitle(item)} ${item.name} ${item.node} ${item.workload}`}
          empty={<p>There are no volumes{caller.scope !== "" && ` of “${caller.scope}”`}.</p>}
        />
      )}
    </>
  );
}
