import { Fragment } from "preact";
import { useRef, useState } from "preact/hooks";
import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Finding, Outage } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { api, isDenied } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { statusOf, toneOf } from "../components/status.tsx";
import { type Fetched, useFetched, usePeriod } from "../components/use_fetched.ts";
import { linkTo } from "../route.ts";
import { versionOf } from "./app_list.tsx";
import { type Line, type Subject, type Trouble, troublesOf, troublesOfApp } from "./troubles.ts";

/** Number of causes, of lines of a cause, and of subjects of a line that are shown without a click. */
const SHOWN = 6;
/** Interval of the check, which calls every node, milliseconds. */
const CHECK_MS = 60_000;
/** Interval of the questions about an outage, and of the check while copies catch up, milliseconds. */
const OUTAGE_MS = 15_000;

/** What needs attention in the cluster, grouped by cause. */
export function ClusterTroubles({ cluster }: { cluster: Cluster }) {
  const isCatchingUp = useRef(false);
  const period = usePeriod(isCatchingUp.current ? OUTAGE_MS : CHECK_MS);
  const apps = useFetched((signal) => api.apps.list({}, { signal }), `${period} ${versionOf(cluster)}`);
  const outage = useOutage(cluster);
  const isSwitching = outage.value?.workloads.some(({ outcome }) => outcome === "switches") === true;
  const situation = `${cluster.downNodes.map(({ id }) => id)} ${isSwitching}`;
  // Results from before a failure or a switch would be false.
  const check = useFetched(
    async (signal) => ({ situation, findings: await findings(signal) }),
    `${period} ${situation}`,
  );
  const current = check.value?.situation === situation ? check.value.findings : [];
  isCatchingUp.current = current.some(({ text }) => text.includes("is catching up"));
  const troubles = troublesOf({
    nodes: cluster.nodes,
    workloads: cluster.workloads,
    apps: apps.value?.applications ?? [],
    outage: outage.value,
    findings: current,
  });
  return <TroubleList troubles={troubles} problem={apps.problem ?? outage.problem ?? check.problem} />;
}

/** What needs attention in one application, grouped by cause. */
export function AppTroubles({ cluster, app }: { cluster: Cluster; app: AppState }) {
  const { value: outage, problem } = useOutage(cluster);
  const troubles = troublesOfApp(app, { nodes: cluster.nodes, workloads: cluster.workloads, outage });
  return <TroubleList troubles={troubles} problem={problem} />;
}

/** Hook that returns what happens next to the workloads of unreachable nodes. */
function useOutage(cluster: Cluster): Fetched<Outage> {
  const down = cluster.downNodes.map(({ id, status }) => `${id} ${status}`);
  const pending = down.length === 0 ? [] : cluster.workloads.values()
    .filter((each) => toneOf(statusOf(each)) !== "good").map((each) => `${each.id} ${statusOf(each)}`);
  const period = usePeriod(down.length === 0 ? CHECK_MS : OUTAGE_MS);
  return useFetched((signal) => api.loss.getOutage({}, { signal }), [period, ...down, ...pending].join());
}

/** Returns the results of the check; none for a token with a scope, which may not see them. */
async function findings(signal: AbortSignal): Promise<Finding[]> {
  try {
    return (await api.loss.check({}, { signal })).findings;
  } catch (error) {
    if (isDenied(error)) return [];
    throw error;
  }
}

function TroubleList({ troubles, problem }: { troubles: readonly Trouble[]; problem?: string }) {
  const [limit, setLimit] = useState(SHOWN);
  if (troubles.length === 0 && problem === undefined) return null;
  const isCut = troubles.length > limit ||
    troubles.some(({ lines }) =>
      lines.length > limit || lines.some(({ subjects }) => subjects.length > limit)
    );
  return (
    <section class={troubles.some(({ tone }) => tone === "bad") ? "panel troubles urgent" : "panel troubles"}>
      <h2>Needs attention</h2>
      <ul>
        {troubles.slice(0, limit).map(({ tone, title, route, lines, next }) => (
          <li key={title}>
            <h3 class={`status ${tone}`}>
              <Name name={title} route={route} />
            </h3>
            {lines.length > 0 && (
              <ul>
                {lines.slice(0, limit).map((line) => <LineItem key={line.text} line={line} limit={limit} />)}
              </ul>
            )}
            {next && <p>{next}</p>}
          </li>
        ))}
        {problem && <li class="problem">This list may be incomplete. {problem}</li>}
      </ul>
      {isCut && (
        <button
          type="button"
          class="quiet"
          onClick={() => setLimit(Infinity)}
        >
          Show all
        </button>
      )}
    </section>
  );
}

function LineItem({ line: { subjects, text }, limit }: { line: Line; limit: number }) {
  return (
    <li>
      {subjects.slice(0, limit).map(({ name, route }, at) => (
        <Fragment key={name}>
          {at > 0 && ", "}
          <Name name={name} route={route} />
        </Fragment>
      ))}
      {subjects.length > limit && ` and ${subjects.length - limit} more`}
      {subjects.length > 0 && text !== "" && ": "}
      {text}
    </li>
  );
}

/** A name that links to its page, unless that is the current one. */
function Name({ name, route }: Subject) {
  const link = route && linkTo(...route);
  return link === undefined || link === location.hash ? <>{name}</> : <a href={link}>{name}</a>;
}
