/** Why a service has not converged after a round. Each function returns undefined if it finds nothing. */
import type { ListedVolume } from "../e2e/support/mirrored_volumes.ts";
import { time } from "./history.ts";
import { isRepaired } from "./mirrors/copies.ts";
import { nodeName } from "./model.ts";
import type { Service } from "./service.ts";

/** An application in the response of `AppService/List`, whose JSON omits zeros. */
export interface Listed {
  name: string;
  revision?: string;
  status: string;
  problem?: string;
  services?: {
    name: string;
    replicas?: number;
    ready?: number;
    workloadIds?: string[];
    volumes?: Record<string, string>;
    restoredAtMs?: Record<string, string>;
  }[];
}

/** For each member: how it lists an application, and the ids of the workloads that run on it. */
interface Reports {
  members: readonly number[];
  listed: readonly (Listed | undefined)[];
  shims: readonly string[][];
}

/** Returns what a node reports wrongly or has not reached yet. Notes in `service` where it runs. */
export function findFalseReport(service: Service, { members, listed, shims }: Reports): string | undefined {
  const { name, volumes, history } = service, names = members.map(nodeName);
  const [first] = listed;
  const other = listed.findIndex((each) => summary(each) !== summary(first));
  if (other >= 0) {
    return `${names[0]} lists ${name} as ${summary(first)}, ${names[other]} as ${summary(listed[other])}`;
  }
  // After a failed update, the revision before it serves.
  const isReady = first?.status === "running" &&
    first.services?.every(({ ready, replicas, workloadIds }) =>
      ready && ready === replicas && ready === workloadIds?.length
    );
  if (!isReady) return `${name} is ${summary(first)} ${first?.problem ?? ""}`;
  const nodesOf = (id: string) => members.filter((_, i) => shims[i].includes(id));
  service.ids = first.services!.flatMap(({ workloadIds = [] }) => workloadIds);
  service.replicas = first.services!.find(({ name }) => name === "db")!.workloadIds!.map((id) => ({
    id,
    node: nodesOf(id)[0] ?? members[0],
    process: history.writes.findLast(({ process }) => name === "postgres" || process.startsWith(id))?.process,
  }));
  for (const id of service.ids) {
    const nodes = nodesOf(id);
    if (nodes.length === 1 && (volumes.length === 0 || nodes[0] === service.node)) continue;
    return `${name} is listed as ready, and ${id} runs on [${nodes.map(nodeName)}]`;
  }
  for (const [i, each] of listed.entries()) {
    const primaries = Object.assign({}, ...each!.services!.map(({ volumes }) => volumes));
    const volume = volumes.find((volume) => primaries[volume] !== nodeName(service.node));
    if (volume === undefined) continue;
    return `${name} runs on ${nodeName(service.node)}; ${names[i]} lists ${volume} on ${primaries[volume]}`;
  }
  const times = restoreTimes(first);
  if (times.length > 1) return `the volumes of ${name} are restored as of ${times.map(time).join(" and ")}`;
  history.restoredAsOfMs = times[0];
}

/** Returns which replica has not confirmed a write since a time, or through which node none has. */
export function findSilence(
  { name, outcomes, replicas, history }: Service,
  { members, sinceMs }: { members: readonly number[]; sinceMs: number },
): string | undefined {
  for (const { id, process } of replicas) {
    const last = history.writes.findLast((write) => write.process === process);
    if (last === undefined || last.sentMs < sinceMs) return `${name} (${id}) confirms nothing`;
  }
  if (name === "postgres") return undefined;
  for (const node of members) {
    const outcome = outcomes[node];
    if (typeof outcome !== "object") return `${name} confirms nothing through ${nodeName(node)}: ${outcome}`;
    if (outcome.sentMs >= sinceMs && replicas.some(({ process }) => process === outcome.process)) continue;
    return `${name} confirms nothing through ${nodeName(node)}`;
  }
}

/** Returns a volume that a node does not list once, at the service's node, and with all its copies in sync. */
export function findUnrepaired(
  service: Service,
  { node, listed }: { node: number; listed: readonly ListedVolume[] },
): string | undefined {
  for (const name of service.volumes) {
    const all = service.select(listed).filter((volume) => volume.name === name);
    if (all.length === 1 && isRepaired(all[0]) && all[0].node === nodeName(service.node)) continue;
    const states = all.map(({ node, problem = "", copies = [], wantedCopies = 1 }) =>
      `on ${node}, with [${
        copies.map(({ node, state }) => `${node} ${state}`)
      }] of ${wantedCopies} ${problem}`.trim()
    );
    return `${nodeName(node)} lists ${name} ${states.join(" and ") || "nowhere"}`;
  }
}

/** Returns the times of the backups to which an application's volumes have gone back, milliseconds since the epoch. */
export function restoreTimes(listed: Listed | undefined): number[] {
  const times = listed?.services?.flatMap(({ restoredAtMs = {} }) => Object.values(restoredAtMs).map(Number));
  return [...new Set(times)];
}

function summary(listed?: Listed): string | undefined {
  const services = listed?.services?.map(({ ready = 0, replicas = 0, workloadIds = [] }) =>
    `${ready}/${replicas} ${workloadIds}`
  );
  return listed &&
    `revision ${listed.revision} ${listed.status} ${services} ${restoreTimes(listed).map(time)}`.trim();
}
