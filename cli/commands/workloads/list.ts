import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { rangeText } from "../../../agent/spec/ports.ts";
import { isPoolMember } from "../../../agent/spec/pool_members.ts";
import { listedName, replicaName } from "../../../agent/spec/replica_name.ts";
import { hasReason } from "../../../agent/spec/state_reasons.ts";
import { ClusterService, type WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { composeJson, composeState } from "../../output/compose_json.ts";
import { type ScheduleJson, type WorkloadJson, workloadsJson } from "../../output/json.ts";
import { formatAge, formatLines, formatTable, printable, terminalWidth, urlText } from "../../output/mod.ts";
import { outlineOfFiles, resolveNames } from "../../current_project/mod.ts";

interface ListOptions extends ClientOptions {
  allApps?: true;
  all?: true;
  /** Whether the members of pools get lines of their own. */
  showsMembers?: true;
  /**
   * Values of `--status`: list only workloads in these Docker container states, such as `running`. States
   * given with `--filter` are in the field `filter`.
   */
  status?: string[];
  filter?: string[];
  services?: true;
  quiet?: true;
  format?: string;
  trunc: boolean;
  json?: true;
}

/**
 * Runs `hypercore list [NAME…]` and `ps`. Prints the named workloads. Without names, prints the current
 * project's workloads, or all workloads outside a project.
 */
export async function list(given: readonly string[], options: ListOptions, io: Io): Promise<number> {
  const names = options.allApps && given.length === 0
    ? []
    : await resolveNames(given, { options, io, isReadOnly: true });
  const api = connectApi(options, io);
  const { states } = await api.client(ClusterService).list({}).catch(api.failure("Cannot list workloads"));
  const all = states.flatMap(({ workloads }) => workloads);
  // Reject a name that matches no workload, unless it is a service of the project. Such a service may just
  // have no replicas.
  const unknown = names.find((name, index) =>
    name === given[index]?.replace(/\/$/, "") && !all.some((each) => namesOf(each).includes(name))
  );
  if (unknown !== undefined) {
    throw new CommandError(`Cannot list "${printable(unknown)}": no workload has this name or belongs to it`);
  }
  const named = all.filter((each) =>
    names.length === 0 || namesOf(each).some((name) => names.includes(name))
  );
  // A pool's line stands for its members, unless they are asked for.
  const hasLine = ({ sourceRequest }: WorkloadState) =>
    names.length > 0 || options.showsMembers || !isPoolMember(sourceRequest);
  const shown = new Set(named.filter((each) => isShown(each, options) && hasLine(each)));
  const workloads = workloadsJson(
    states.map((state) => ({ ...state, workloads: state.workloads.filter((each) => shown.has(each)) })),
  );
  if (given.length === 0 && named.length < all.length && io.stdoutIsTerminal) {
    await io.err(`note: only the workloads of "${names[0]}" are listed; -A lists all\n`);
  }
  if (shown.size < named.length && io.stdoutIsTerminal && !(options.status ?? options.filter)) {
    await io.err(
      `note: -a lists ${
        named.length - shown.size
      } more, which have stopped, or are jobs or members of pools\n`,
    );
  }
  if (options.json) await io.out(`${JSON.stringify(workloads, null, 2)}\n`);
  else if (options.quiet) await io.out(workloads.map(({ id }) => `${id}\n`).join(""));
  else if (options.services || options.format === "json") await printForCompose([...shown], { options, io });
  else {
    await io.out(table(workloads, options.trunc ? terminalWidth(io) : undefined));
    // Standard output has only the table, for scripts.
    await io.err(formatLines([...shown].flatMap(remarks)));
  }
  return exitCode.ok;
}

/** Says why a workload waits for copies, or why a schedule has missed its last run. */
function remarks(workload: WorkloadState): string[] {
  const { id, sourceRequest, reason, schedule } = workload;
  const name = listedName(sourceRequest ?? {}) || id;
  if (schedule?.lastProblem) return [`${name} missed its last run: ${schedule.lastProblem}`];
  return hasReason(workload, "awaits-copies") ? [`${name}: ${reason}`] : [];
}

function isShown(workload: WorkloadState, { all, status = [], filter = [] }: ListOptions): boolean {
  const state = composeState(workload);
  const wanted = [...status, ...filter];
  if (wanted.length > 0) return wanted.includes(state);
  const { application, scheduleId } = workload.sourceRequest?.job ?? {};
  const isOneOff = application && !scheduleId && workload.schedule === undefined;
  return all || (state !== "exited" && state !== "removing" && !isOneOff);
}

/**
 * Prints the output of `--services` and `--format json` as Compose does, naming services by their keys in the
 * Compose files.
 */
async function printForCompose(
  workloads: readonly WorkloadState[],
  { options, io }: { options: ListOptions; io: Io },
): Promise<void> {
  const project = await outlineOfFiles({ options, io });
  const rows = workloads.map((workload) => {
    const { application, service = "" } = workload.sourceRequest?.replica ?? {};
    return composeJson(workload, application === project?.name && project?.keys?.get(service) || service);
  }).sort((a, b) => compareTexts(a.Name, b.Name));
  await io.out(
    options.services
      ? formatLines([...new Set(rows.flatMap(({ Service }) => Service || []))])
      : rows.map((row) => `${JSON.stringify(row)}\n`).join(""),
  );
}

function table(workloads: readonly WorkloadJson[], width: number | undefined): string {
  const now = Date.now();
  const images = imageNames(workloads);
  return formatTable(
    ["ID", "NAME", "IMAGE", "NODE", "STATUS", "PORTS", "RESTARTS", "AGE", "URL"],
    workloads.map((each, i) => [
      each.id,
      each.name,
      images[i],
      each.node,
      statusText(each),
      portsText(each),
      restartsText(each),
      each.createdAt === undefined ? "" : formatAge(now - Date.parse(each.createdAt)),
      urlText(each),
    ]),
    { width, optional: ["URL", "AGE", "RESTARTS", "IMAGE", "PORTS"] },
  );
}

/**
 * Returns the names by which a user can select a workload on the command line, such as its id or
 * `APP/SERVICE`.
 */
function namesOf({ id, sourceRequest }: WorkloadState): string[] {
  const { name = "", replica, job } = sourceRequest ?? {};
  if (replica === undefined) return [id, name, job?.application ?? "", job?.pool ?? ""].filter(Boolean);
  return [id, replica.application, `${replica.application}/${replica.service}`, replicaName(replica)];
}

/**
 * Returns the image column of the table, one name per workload. If workloads run different versions of an image, a short digest is
 * appended to its name.
 */
function imageNames(workloads: readonly Pick<WorkloadJson, "image" | "imageDigest">[]): string[] {
  const versions = new Map<string, Set<string>>();
  for (const { image, imageDigest } of workloads) {
    if (imageDigest !== "") versions.set(image, (versions.get(image) ?? new Set()).add(imageDigest));
  }
  return workloads.map(({ image, imageDigest }) => {
    const isAmbiguous = imageDigest !== "" && versions.get(image)!.size > 1;
    return isAmbiguous ? `${image}@${imageDigest.slice("sha256:".length).slice(0, 12)}` : image;
  });
}

/** Formats the ports in the syntax of `--ports` and `--publish`. Consecutive ports are shown as ranges. */
export function portsText(
  { ports, http2Ports = [], published }: Pick<WorkloadJson, "ports" | "http2Ports" | "published">,
): string {
  const suffix = (host: number) => http2Ports.includes(host) ? "/h2c" : "";
  const continues = (host: number) =>
    ports[host] === ports[host - 1] + 1 && suffix(host) === suffix(host - 1);
  const http = Object.keys(ports).map(Number).filter((host) => !continues(host)).map((host) => {
    let count = 1;
    while (continues(host + count)) count++;
    return `${rangeText(host, count)}:${rangeText(ports[host], count)}${suffix(host)}`;
  });
  return [...http, ...published].join(",");
}

/**
 * Returns the status, with one detail in parentheses: the health of a running workload, or the reason or exit code of a stopped
 * one. Omits the exit if the workload has a newer reason not to run, for example a failed restart.
 */
export function statusText(
  { status, exitCode, exitReason, reasonCode, health, schedule, pool, member }: WorkloadJson,
): string {
  if (schedule !== undefined) return status === "stopped" ? status : scheduleText(schedule);
  if (pool !== undefined) return `pool (${pool.ready} ready, ${pool.claimed} claimed)`;
  if (member !== undefined && status === "running") {
    return member.claimedAt !== undefined
      ? "running (claimed)"
      : member.isReady
      ? "running (ready)"
      : "starting";
  }
  if (health !== undefined && status !== "unreachable" && status !== "stalled") {
    return `${status} (${health})`;
  }
  const end = exitReason ?? exitCode;
  const isLatest = status === "backing-off" ? reasonCode === "exited" : reasonCode !== "cannot-start";
  return end !== undefined && hasStopped(status) && isLatest ? `${status} (${end})` : status;
}

/** Returns the number of restarts. While the workload runs, adds the reason for the last restart in parentheses. */
export function restartsText({ status, restarts, exitReason }: WorkloadJson): string {
  return exitReason === undefined || hasStopped(status) ? String(restarts) : `${restarts} (${exitReason})`;
}

function hasStopped(status: WorkloadState["status"]): boolean {
  return isOneOf(status, ["backing-off", "completed", "failed"]);
}

/** Returns the next due time of a schedule, and the result of its last run. */
function scheduleText({ nextRunAt, lastRunAt, lastStatus }: ScheduleJson): string {
  const minute = (time: string) => `${time.slice(0, 16).replace("T", " ")} UTC`;
  const next = `next run ${nextRunAt === undefined ? "never" : minute(nextRunAt)}`;
  return lastRunAt === undefined ? next : `${next}, last ${lastStatus ?? "removed"} (${minute(lastRunAt)})`;
}
