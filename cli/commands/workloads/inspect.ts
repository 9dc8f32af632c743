import { type InspectResponse, WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { readIncidents } from "../../client/incidents.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { incidentJson, incidentsText } from "../../output/incidents.ts";
import { type WorkloadJson, workloadJson } from "../../output/json.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { formatAge, formatAttributes, printable, urlText } from "../../output/mod.ts";
import { portsText, restartsText, statusText } from "./list.ts";
import { resolveName } from "../../current_project/mod.ts";

/** Maximum length of a value that `hypercore inspect` prints without `--json`. */
const MAX_VALUE_LENGTH = 2_000;

/** Maximum number of incidents that `hypercore inspect` shows. */
const INCIDENTS = 3;

/** Runs `hypercore inspect ID`. With `--json`, prints all data about the workload. */
export async function inspect(
  given: string | undefined,
  options: ClientOptions & { id?: string; json?: true },
  io: Io,
): Promise<void> {
  const id = requireId(await resolveName(given ?? options.id, { options, io, isReadOnly: true }));
  const api = connectApi(options, io);
  const answer = await api.client(WorkloadService).inspect({ id })
    .catch(api.failure(`Cannot inspect "${id}"`));
  if (answer.workload === undefined) {
    throw new CommandError(`Cannot inspect "${id}": the agent's response is empty`);
  }
  const workload = workloadJson(answer.workload, answer.node?.name || answer.node?.id || "");
  // Look up a replica's incidents by its name rather than its id, because a failover or update replaces the
  // container.
  const name = answer.workload.sourceRequest?.replica ? workload.name : workload.id;
  const history = await readIncidents(api, { name, limit: INCIDENTS });
  if (!options.json) {
    const past = history.incidents.length ? `\n${incidentsText(history, { name, nowMs: Date.now() })}` : "";
    await io.out(formatAttributes(attributesOf(workload, answer)) + past);
    return;
  }
  const { address, pid, imageDigest, runtime, logPath } = answer;
  const spec = answer.specJson === "" ? null : JSON.parse(answer.specJson);
  const limits = limitsOf(answer.workload.sourceRequest);
  const vm = answer.vm &&
    { provider: answer.vm.provider, accelerator: answer.vm.accelerator, kernel: answer.vm.kernel };
  const incidents = history.incidents.map(incidentJson);
  const all = { ...workload, limits, runtime, vm, address, pid, imageDigest, logPath, spec, incidents };
  await io.out(`${JSON.stringify(all, null, 2)}\n`);
}

/** Returns the label and value of each row that is printed without `--json`. Missing values are empty strings. */
function attributesOf(
  workload: WorkloadJson,
  { address, imageDigest, vm }: InspectResponse,
): [string, string][] {
  const { createdAt, startedAt, expiresAt, backupAt, reason } = workload;
  const age = (time: string | undefined) => time && `${formatAge(Date.now() - Date.parse(time))} ago`;
  const attributes: [string, string | undefined][] = [
    ["id", workload.id],
    ["name", workload.name],
    ["status", statusText(workload)],
    ["size", workload.pool && `${workload.pool.size} ready on each eligible node`],
    ["claimed", age(workload.member?.claimedAt)],
    ["reason", reason || workload.healthReason],
    ["notice", workload.notice],
    ["URL", urlText(workload)],
    ["ports", portsText(workload)],
    ["node", workload.node],
    ["image", workload.image],
    ["digest", imageDigest],
    ["created", age(createdAt)],
    ["started", age(startedAt)],
    [
      "expires",
      expiresAt && `${expiresAt}, in ${formatAge(Math.max(0, Date.parse(expiresAt) - Date.now()))}`,
    ],
    ["restarts", restartsText(workload)],
    ["limits", limitsText(workload)],
    ["VM", vm && `${vm.provider}, ${vm.accelerator}, kernel ${vm.kernel}`],
    ["sleep", workload.lastSleep],
    ["address", address],
    ["networks", workload.networks.join(", ")],
    ["labels", Object.entries(workload.labels).map(([key, value]) => `${key}=${value}`).join(", ")],
    ["backup", workload.backupProblem ?? age(backupAt)],
  ];
  return attributes.map(([name, value = ""]) => [name, printable(value, MAX_VALUE_LENGTH)]);
}

function limitsText({ cpus, memoryMib }: { cpus: number; memoryMib: number }): string {
  const memory = memoryMib === 0 ? "a share of the node's memory" : `${memoryMib} MiB`;
  return `${cpus === 0 ? "all idle CPUs" : `${cpus} vCPU`}, ${memory}`;
}

/** Returns the limits that `inspect --json` prints in addition to the fields of `list --json`. Unset limits are null. */
function limitsOf(request: VmSpawnRequest | undefined) {
  return {
    processes: request?.pidsLimit || null,
    connections: request?.connectionsLimit || null,
    openFilesPerProcess: request?.openFilesLimit || null,
    diskBytes: Number(request?.diskBytes) || null,
    diskBytesPerSecond: Number(request?.diskBytesPerSecond) || null,
  };
}
