import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { AgentText } from "../components/agent_text.tsx";
import { api } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { dataOf } from "./copies.ts";
import { operationText } from "../../../../runtime/lib/wording/progress_text.ts";

/** How often backups and the resync progress of volume copies are fetched from all nodes, in milliseconds. */
const REFRESH_MS = 15_000;

/**
 * Lists an application's volumes and directories, with the nodes that store copies of each, and marks data
 * that has no second copy.
 */
export function AppCopies({ cluster, app }: { cluster: Cluster; app: AppState }) {
  const places = app.services.flatMap(({ volumes, copies }) => [volumes, copies].flatMap(Object.entries));
  const { value, problem } = useFetched(
    async (signal) => places.length === 0 ? undefined : await api.volumes.list({}, { signal }),
    `${usePeriod(REFRESH_MS)} ${places}`,
  );
  const data = dataOf(app, {
    volumes: value?.volumes ?? [],
    live: new Set(cluster.nodes.values().filter(({ status }) => status === "live").map(({ name }) => name)),
    nowMs: cluster.agentTime(Date.now()),
  });
  if (data.length === 0) return null;
  return (
    <section class="copies">
      <h2>Copies of its data</h2>
      {problem && <p class="problem" role="alert">{problem}</p>}
      <ul class="cards wide">
        {data.map(({ key, title, services, tone, verdict, places, notes }) => (
          <li key={key} class="card">
            <div class="head">
              <strong>{title}</strong>
              <span class={tone}>{verdict}</span>
            </div>
            <small>Used by {services.join(", ")}</small>
            <div>
              {places.map(({ node, state, tone }) => (
                <span key={node} class={`status ${tone}`}>
                  {state === "" ? `only on ${node}` : `${node} ${state}`}
                </span>
              ))}
            </div>
            {value?.operations.filter(({ volume }) => volume === key).map((each, index) => (
              <small key={index}>
                <AgentText text={operationText(each)} />
              </small>
            ))}
            {notes.length > 0 && (
              <small>
                <AgentText text={notes.join(" ")} />
              </small>
            )}
          </li>
        ))}
      </ul>
    </section>
  );
}
