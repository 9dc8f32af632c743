import { Fragment } from "preact";
import { useState } from "preact/hooks";
import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import type { Answer, Answers, Finding } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { groupSimilar } from "../../../../runtime/lib/wording/repeats.ts";
import { afterSubject, type Cause, causesOf, sharedOf } from "../../../operations/check/list/grouping.ts";
import { api } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { statusOf, type Tone, toneOf } from "../components/status.tsx";
import { AgentText } from "../components/agent_text.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { formatClock } from "../format.ts";
import { linkTo } from "../route.ts";
import { versionOf } from "./app_list.tsx";

/**
 * Number of causes, lines per cause and subjects per line that are shown before the user expands the list.
 */
const SHOWN = 6;
/** How often findings and forecasts are polled when the cluster state does not change, in milliseconds. */
const FINDINGS_MS = 15_000;
const FORECASTS_MS = 60_000;

interface View {
  cluster: Cluster;
  limit: number;
}

/**
 * Shows the findings of `hypercore check`, grouped by cause, for one application or for the whole cluster.
 * For the cluster, the summary and the forecasts are shown too.
 */
export function ProblemList({ cluster, application }: { cluster: Cluster; application?: string }) {
  const [limit, setLimit] = useState(SHOWN);
  const unwell = cluster.workloads.values().filter((each) =>
    ["bad", "warn"].includes(toneOf(statusOf(each)))
  );
  const present = useFetched(
    (signal) => api.loss.listFindings({ application }, { signal }),
    [usePeriod(FINDINGS_MS), versionOf(cluster, application), ...unwell.map(({ id }) => id)].join(),
  );
  const findings = present.value?.findings ?? [];
  const situation = findings.map(({ topic, subject }) => `${topic} ${subject}`).join();
  const forecast = useFetched(
    async (signal) =>
      application ? undefined : { situation, ...await api.loss.listForecasts({}, { signal }) },
    `${usePeriod(FORECASTS_MS)} ${situation}`,
  );
  // Show the forecasts of what a node failure would cause only if they were fetched together with the current
  // findings, because a failure or a failover makes older ones wrong. A token with a limited scope gets no
  // forecasts.
  const risks = linesOf(forecast.value?.situation === situation ? forecast.value.findings : []);
  const problem = present.problem ?? (forecast.isDenied ? undefined : forecast.problem);
  const causes = causesOf(findings);
  // Hide the cluster's health summary if the latest request for it failed, because the previous summary may
  // be out of date.
  const answers = application === undefined && present.problem === undefined
    ? present.value?.answers
    : undefined;
  const summary = answers && <Summary answers={answers} />;
  if (causes.length + risks.length === 0 && problem === undefined) return summary ?? null;
  const lists = [
    risks,
    causes.map(({ findings }) => findings),
    ...causes.map(({ effects }) => linesOf(effects)),
  ];
  const isCut = [...lists, ...lists.flat()].some(({ length }) => length > limit);
  const view = { cluster, limit };
  return (
    <>
      {summary}
      <section class={causes.at(0)?.status === "critical" ? "panel troubles urgent" : "panel troubles"}>
        <h2>Needs attention</h2>
        <ul>
          {causes.slice(0, limit).map((cause, at) => <CauseItem key={at} cause={cause} {...view} />)}
          {risks.length > 0 && (
            <li>
              <h3 class="status warn">
                Forecast: at risk if {cluster.downNodes.length > 0 ? "another" : "a"} node dies
              </h3>
              <Lines lines={risks} hasRemedies {...view} />
            </li>
          )}
          {problem && <li class="problem">This list may be incomplete. {problem}</li>}
        </ul>
        {isCut && <button type="button" class="quiet" onClick={() => setLimit(Infinity)}>Show all</button>}
      </section>
    </>
  );
}

/** Colour of each state in the summary. Any other state is shown as a warning. */
const TONES: Partial<Record<Answer["state"], Tone>> = {
  running: "good",
  intact: "good",
  current: "good",
  none: "good",
  down: "bad",
  lost: "bad",
};

/**
 * Summary panel that answers three questions: whether everything is running, whether data was lost, and how
 * old the last backup is.
 */
function Summary(
  { answers: { running, data, backup } }: { answers: Answers },
) {
  return (
    <section class="panel answers" aria-label="Summary">
      {[running, data, backup].map((answer, at) =>
        answer && (
          <p key={at} class={`status ${TONES[answer.state] ?? "warn"}`}>
            <AgentText text={answer.text} />
          </p>
        )
      )}
    </section>
  );
}

function CauseItem({ cause: { status, findings, effects }, ...view }: View & { cause: Cause }) {
  const [{ claim, commands, probedAtMs }] = findings;
  const { text, remedy } = wordingOf(findings);
  const advice = commands.length > 0 ? `${remedy}: ${commands.join("; ")}` : remedy;
  const head = claim !== "" && text.startsWith(claim) ? claim : text;
  return (
    <li>
      <h3 class={`status ${toneOf(status)}`}>
        <Statement like={findings} text={head} {...view} />
        {head !== text && (
          <span class="details">
            <AgentText text={text.slice(head.length)} />
          </span>
        )}
      </h3>
      {effects.length > 0 && <Lines lines={linesOf(effects)} {...view} />}
      {remedy && (
        <p>
          What to do: <AgentText text={advice} />
        </p>
      )}
      {probedAtMs > 0 && (
        <p>
          As of {formatClock(probedAtMs)}. To look again now, run "hypercore check" on{" "}
          {view.cluster.servedBy}.
        </p>
      )}
    </li>
  );
}

function Lines({ lines, hasRemedies, ...view }: View & { lines: Finding[][]; hasRemedies?: boolean }) {
  return (
    <ul>
      {lines.slice(0, view.limit).map((like, at) => {
        const { text, remedy } = wordingOf(like);
        return (
          <li key={at}>
            <Statement like={like} text={hasRemedies && remedy ? `${text} → ${remedy}` : text} {...view} />
          </li>
        );
      })}
    </ul>
  );
}

/**
 * Shows the subjects of similar findings, followed by the shared text. A single subject replaces the leading
 * "it" of the text, as in "n1 is down".
 */
function Statement(
  { like, text, cluster, limit }: View & { like: readonly Finding[]; text: string },
) {
  return (
    <>
      {like.slice(0, limit).map((finding, at) => {
        const link = linkOf(finding, cluster);
        return (
          <Fragment key={at}>
            {at > 0 && ", "}
            {link === undefined || link === location.hash
              ? <AgentText text={finding.subject} />
              : <a href={link}>{finding.subject}</a>}
          </Fragment>
        );
      })}
      {like.length > limit && ` and ${like.length - limit} more`}
      <AgentText text={afterSubject(text, like.length === 1 ? "" : "each")} />
    </>
  );
}

function linesOf(findings: readonly Finding[]): Finding[][] {
  return groupSimilar(findings, (each) => JSON.stringify(sharedOf(each)));
}

function wordingOf(like: readonly Finding[]): Pick<Finding, "text" | "remedy"> {
  return like.length === 1 ? like[0] : sharedOf(like[0]);
}

/** Returns the link to the dashboard page of a finding's subject, or undefined if there is no such page. */
function linkOf({ topic, subject }: Finding, { nodes, workloads }: Cluster): string | undefined {
  if (isOneOf(topic, ["application", "replicas", "rollout"])) return linkTo("apps", subject);
  if (topic === "workload") {
    const workload = workloads.values().find(({ id, name }) => (name || id) === subject);
    return workload && linkTo("workloads", workload.id);
  }
  return nodes.values().some(({ name }) => name === subject) ? linkTo("nodes", subject) : undefined;
}
