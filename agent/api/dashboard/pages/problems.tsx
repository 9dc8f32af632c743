import { Code, ConnectError } from "@connectrpc/connect";
import { useState } from "preact/hooks";
import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Finding } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { api } from "../api.ts";
import { type Cluster, titleOf } from "../cluster.ts";
import { Status, statusOf, toneOf } from "../components/status.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { linkTo } from "../route.ts";
import { versionOf } from "./app_list.tsx";

/** Number of entries that are shown without a click. */
const SHOWN = 8;
/** Interval of the check, which calls every node, milliseconds. */
const CHECK_MS = 60_000;

interface Problem {
  name: string;
  status: string;
  reason: string;
  link?: string;
}

/** What needs attention: applications, nodes and workloads in trouble, then the results of `hypercore check`, such as late backups. */
export function Problems({ cluster }: { cluster: Cluster }) {
  const [limit, setLimit] = useState(SHOWN);
  const nodes = [...cluster.nodes.values()].filter(({ status }) => status === "failed" || status === "stale");
  const period = usePeriod(CHECK_MS);
  const apps = useFetched((signal) => api.apps.list({}, { signal }), `${period} ${versionOf(cluster)}`);
  const check = useFetched(findings, `${period} ${nodes.length}`);
  const problems: Problem[] = [
    ...apps.value?.applications.flatMap(problemsOfApp) ?? [],
    ...nodes.map(({ name, status }) => ({ name, status, reason: "", link: linkTo("nodes", name) })),
    ...cluster.workloads.values().filter((workload) => isTrouble(statusOf(workload))).map((workload) => ({
      name: titleOf(workload),
      status: statusOf(workload),
      reason: workload.reason,
      link: linkTo("workloads", workload.id),
    })),
    ...Object.entries({ applications: apps.problem, check: check.problem })
      .flatMap(([name, reason]) => reason ? { name, status: "unknown", reason } : []),
    ...(check.value ?? []).filter(({ status }) => isTrouble(status))
      .map(({ subject, status, text, remedy, commands }) => ({
        name: subject,
        status,
        reason: `${text} → ${remedy}${commands.length > 0 ? `: ${commands.join("; ")}` : ""}`,
      })),
  ];
  if (problems.length === 0) return null;
  return (
    <section class="panel problems">
      <h2>Needs attention</h2>
      <ul>
        {problems.slice(0, limit).map(({ name, status, reason, link }) => (
          <li key={link ?? name + reason}>
            {link ? <a href={link}>{name}</a> : name} <Status status={status} /> <small>{reason}</small>
          </li>
        ))}
      </ul>
      {problems.length > limit && (
        <button type="button" class="quiet" onClick={() => setLimit(Infinity)}>
          {problems.length - limit} more
        </button>
      )}
    </section>
  );
}

/** Returns the results of the check, its forecasts last; none for a token with a scope, which may not see them. */
async function findings(signal: AbortSignal): Promise<Finding[]> {
  try {
    const { findings } = await api.loss.check({}, { signal });
    return findings.toSorted((a, b) => Number(a.outcome !== "") - Number(b.outcome !== ""));
  } catch (error) {
    if (ConnectError.from(error).code === Code.PermissionDenied) return [];
    throw error;
  }
}

function problemsOfApp({ name, status, problem, troubles }: AppState): Problem[] {
  if (problem === "" && troubles.length === 0 && !isTrouble(status)) return [];
  const reason = [...troubles, ...problem ? [`the last rollout failed: ${problem}`] : []].join("; ");
  return [{ name, status, reason, link: linkTo("apps", name) }];
}

function isTrouble(status: string): boolean {
  return ["bad", "warn"].includes(toneOf(status));
}
