import { useState } from "preact/hooks";
import type { Incident } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { AgentText } from "../components/agent_text.tsx";
import { api } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { formatTime } from "../format.ts";
import { linkTo } from "../route.ts";
import { versionOf } from "./app_list.tsx";
import type { LogChoice } from "./app_log.tsx";
import { type Episode, episodesOf, periodOf } from "./past.ts";

/** Number of episodes (groups of related incidents) that are shown before the user expands the list. */
const SHOWN = 5;
/**
 * For each failure in the list, the number of resulting incidents that are shown before the user expands it.
 */
const SHOWN_AFFECTED = 3;
/** Number of downtime rows per episode that are shown before the user expands the list. */
const SHOWN_ROWS = 10;
/** Number of incidents to fetch. This is also the maximum that the agent sends. */
const LIMIT = 200;
/** How often the incidents are polled when the cluster state does not change, in milliseconds. */
const REFRESH_MS = 10_000;
/**
 * How far the displayed log extends past the start of an incident, in milliseconds. The timestamps of log
 * lines can be two seconds late.
 */
const LOG_AFTER_MS = 5_000;

interface IncidentsProps {
  cluster: Cluster;
  /**
   * Application whose incidents are shown. Absent to show the incidents of all applications and workloads.
   */
  application?: string;
  onShowLog?: (choice: LogChoice) => void;
}

/**
 * Lists the latest incidents: when each happened, what failed, how the cluster reacted, and how long the
 * outage lasted.
 */
export function Incidents({ cluster, application, onShowLog }: IncidentsProps) {
  const [count, setCount] = useState(SHOWN);
  const { value, problem } = useFetched(
    (signal) => api.history.listIncidents({ name: application, limit: LIMIT }, { signal }),
    `${usePeriod(REFRESH_MS)} ${versionOf(cluster, application)}`,
  );
  const episodes = episodesOf(value?.incidents ?? []);
  const nowMs = cluster.agentTime(Date.now());
  return (
    <section class="panel">
      <h2>Incidents</h2>
      {problem && <p class="problem" role="alert">{problem}</p>}
      {value?.incidents.length === 0 && (
        <p class="hint">
          None. The history of {cluster.servedBy} begins at{" "}
          {formatTime(Number(value.recordedSinceMs), nowMs)}.
        </p>
      )}
      <ol class="incidents">
        {episodes.slice(0, count).map((episode) => (
          <EpisodeItem
            key={`${episode.startedAtMs} ${episode.title} ${episode.incidents[0].application}`}
            {...{ cluster, episode, application, onShowLog }}
          />
        ))}
      </ol>
      {episodes.length > count && (
        <button type="button" class="quiet" onClick={() => setCount(Infinity)}>
          Show earlier incidents
        </button>
      )}
      {value?.truncated && episodes.length <= count && <p class="hint">These are the latest {LIMIT}.</p>}
    </section>
  );
}

function EpisodeItem({ cluster, episode, application, onShowLog }: IncidentsProps & { episode: Episode }) {
  const { title, startedAtMs, endedAtMs, incidents } = episode;
  const [{ kind, services }] = incidents;
  const [isWhole, setWhole] = useState(false);
  const rows = incidents.toSorted((a, b) => Number(b.outageMs - a.outageMs)).flatMap((incident) => {
    const prefix = application === undefined && incident.services.length > 0
      ? `${incident.application}/`
      : "";
    return incident.downtimes.flatMap(({ services, text }) =>
      services.map((service) => ({ name: prefix + service, text }))
    );
  });
  // For a failed update, the log is shown up to the end of the incident, because the lines that explain the
  // failure come last.
  const untilMs = (kind === "failed-update" ? endedAtMs ?? startedAtMs : startedAtMs) + LOG_AFTER_MS;
  const tone = endedAtMs === undefined
    ? "bad"
    : incidents.some(({ outageMs }) => outageMs > 0n)
    ? "warn"
    : "idle";
  return (
    <li>
      <div class="head">
        <span class={`status ${tone}`}>
          <AgentText text={title} />
        </span>
        <time dateTime={new Date(startedAtMs).toISOString()}>
          {periodOf(episode, cluster.agentTime(cluster.heardMs))}
        </time>
        {onShowLog && (
          <button
            type="button"
            onClick={() => onShowLog({ service: services.length === 1 ? services[0] : "", untilMs })}
          >
            Log at that time
          </button>
        )}
      </div>
      {rows.length > 0 && (
        <table aria-label="Downtimes">
          <tbody>
            {rows.slice(0, isWhole ? undefined : SHOWN_ROWS).map(({ name, text }) => (
              <tr key={name}>
                <th scope="row">{name}</th>
                <td>{text}</td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
      {incidents.slice(0, isWhole ? undefined : SHOWN_AFFECTED).map((incident) => (
        <p key={`${incident.application} ${incident.services}`}>
          {application === undefined && <Owner cluster={cluster} incident={incident} />}
          {application === undefined && ": "}
          <AgentText text={`${incident.failure} ${incident.response} ${incident.impact}`} />
        </p>
      ))}
      {!isWhole && (incidents.length > SHOWN_AFFECTED || rows.length > SHOWN_ROWS) && (
        <button
          type="button"
          class="quiet"
          onClick={() => setWhole(true)}
        >
          Show all affected services
        </button>
      )}
    </li>
  );
}

/** Name of an incident's application or workload, as a link if it still exists. */
function Owner({ cluster, incident: { application: name } }: { cluster: Cluster; incident: Incident }) {
  const found = cluster.workloads.values().find((each) =>
    (each.application || each.name || each.id) === name
  );
  const link = found && (found.application === "" ? linkTo("workloads", found.id) : linkTo("apps", name));
  return <>{link ? <a href={link}>{name}</a> : name}</>;
}
