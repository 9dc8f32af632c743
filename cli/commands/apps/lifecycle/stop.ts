import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import { MAX_GRACE_MS } from "../../../../agent/spec/limits.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService, type AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { WorkloadService } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import { allDone } from "../../../../runtime/lib/async.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { CALL_TIMEOUT_MS, connectApi } from "../../../client/mod.ts";
import { exitCode, UsageError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import { volumesJson, volumesText } from "../../../output/volume_outcomes.ts";
import { mayHaveDockerBlock, removeUnneededDockerBlock } from "../docker_engine/docker_block.ts";
import { ambiguity, outlineOfFiles, resolveApplication } from "../../../current_project/mod.ts";
import { confirmEarlierRemoval } from "./earlier_removal.ts";
import { type ProjectPart, projectPart } from "./project_part.ts";
import { isRemoved, renewVolumes, volumesToRenew } from "./renewed_volumes.ts";
import { deleteProjectVolumes } from "./service_volumes.ts";
import { findTargets, perform, type Selection, type TargetOptions, type Targets } from "./targets.ts";

/**
 * Runs `hypercore stop`. Services and replicas are only stopped, and keep their data. Standalone workloads
 * are also removed.
 */
export async function stop(given: readonly string[], options: TargetOptions, io: Io): Promise<number> {
  const targets = await findTargets(given, { verb: "stop", options, io });
  const { api, selections, ids } = targets;
  const graceMs = options.grace;
  const isReplica = (id: string) => id.includes("/");
  if (options.volumes && (selections.length > 0 || ids.some(isReplica))) {
    throw new UsageError(
      '--volumes: stopped services keep their data; "hypercore down --volumes" deletes it',
    );
  }
  return await perform(targets, {
    done: (id) => isReplica(id) ? "Stopped" : "Stopped and removed",
    onServices: (selection, call) => api.client(AppService).stop({ ...selection, graceMs }, call),
    async onWorkload(id) {
      if (!isReplica(id)) return { ...await removeWorkload(id, targets), removed: true };
      await api.client(WorkloadService).suspend({ id, graceMs }, { timeoutMs: stopTimeoutMs(options) });
    },
  });
}

/**
 * Runs `hypercore down`. With arguments, it is the same as `remove`. Without arguments, it removes the
 * services of the project's active profiles, and the whole application if no other services remain. As in
 * Compose, it succeeds if the application does not exist.
 */
export async function down(
  given: readonly string[],
  options: TargetOptions & { removeOrphans?: true },
  io: Io,
): Promise<number> {
  if (given.length > 0 || options.id !== undefined) return await remove(given, options, io);
  const name = await resolveApplication(undefined, { options, io, removes: true });
  const api = connectApi(options, io);
  const { applications } = await api.client(AppService).list({}).catch(
    api.failure(`Cannot remove "${name}"`),
  );
  const application = applications.find((each) => each.name === name);
  if (application !== undefined) {
    const orphans = options.removeOrphans ? "remove" : "as configured";
    const part = await projectPart(application, { options, io, orphans });
    if (part.isExact) return await remove([`${name}/`], options, io);
    return await removePart(application, { ...part, api, options, io });
  }
  await confirmEarlierRemoval({ application: name, services: [] }, api);
  if (options.volumes) await deleteProjectVolumes(name, { api, options, io });
  await removeUnneededDockerBlock(name, { options, api, io });
  await io.err(`note: there is no application "${name}"\n`);
  return exitCode.ok;
}

/**
 * Runs `down` for an application that has services besides those in the current Compose files. Deletes only
 * the volumes that these files name for active services.
 */
async function removePart(
  { name: application, revision, status }: AppState,
  { own, others, ...command }: ProjectPart & Pick<Targets, "api" | "options" | "io">,
): Promise<number> {
  const { api, options, io } = command;
  // Keep the application's other services, unless it has never been deployed successfully (revision 0). In
  // that case remove all of it, because removing only some services would retry the failed deployment of the
  // others.
  const staying = revision === 0n ? [] : others;
  const services = staying.length === 0 ? [] : own.map(({ name }) => name);
  if (services.length > 0 && isOneOf(status, ["running", "sleeping", "partly stopped"])) {
    // Stop the services first, because stopping follows the order of `depends_on`, and removing replicas does
    // not.
    const stops = api.client(AppService).stop({ application, services, graceMs: options.grace });
    await Array.fromAsync(stops).catch(api.failure(`Cannot stop "${application}"`));
  }
  const selections = staying.length > 0 && own.length === 0 ? [] : [{ application, services }];
  if (selections.length === 0) await confirmEarlierRemoval({ application, services }, api);
  const code = await removeTargets(
    { ...command, selections, ids: [], verb: "remove", options: { ...options, volumes: undefined } },
    { renewsVolumes: !options.volumes },
  );
  if (code !== exitCode.ok) return code;
  if (options.volumes) {
    await deleteProjectVolumes(application, {
      ...command,
      kept: staying.flatMap(({ volumes }) => Object.keys(volumes)),
    });
  }
  if (staying.length > 0) {
    const project = (await outlineOfFiles(command))?.composeName ?? application;
    const names = staying.map(({ name }) => name).join(", ");
    await io.err(
      formatLines([
        `note: ${names} stayed deployed, from other profiles or Compose files; "${commandLine`hypercore -p ${project} down`}" removes everything`,
      ]),
    );
  }
  return code;
}

async function remove(given: readonly string[], options: TargetOptions, io: Io): Promise<number> {
  const targets = await findRemovable(given, options, io);
  if (options.volumes && targets.selections.some(({ services }) => services.length > 0)) {
    throw new UsageError('--volumes is for whole applications; "hypercore volume remove" deletes one volume');
  }
  return await removeTargets(targets);
}

/**
 * Resolves the names given to `remove` to applications, services and workloads, with {@linkcode findTargets}.
 * Rejects a name that could mean either an application or its service of the same name.
 */
export async function findRemovable(
  given: readonly string[],
  options: TargetOptions,
  io: Io,
): Promise<Targets> {
  const targets = await findTargets(given, { verb: "remove", options, io });
  for (const { application: name, services } of targets.selections) {
    if (given.includes(name) && services.includes(name)) {
      throw ambiguity(name, { service: `${name}/${name}`, application: `${name}/` });
    }
  }
  return targets;
}

/**
 * Removes applications, services and workloads, and returns the exit code. A removed service has no replicas
 * until the next deployment. Unless the command deletes volumes, anonymous volumes that are mounted inside
 * bind mounts are replaced by empty ones.
 */
export async function removeTargets(
  targets: Targets,
  { renewsVolumes = !targets.options.volumes } = {},
): Promise<number> {
  const { options } = targets;
  const renewals = new Map<Selection, string[]>();
  for (const selection of renewsVolumes ? targets.selections : []) {
    renewals.set(selection, await volumesToRenew(selection, targets));
  }
  const renewed = [...renewals.values()].flat();
  const apps = targets.api.client(AppService);
  const removal = perform(targets, {
    done: "Removed",
    async *onServices({ application, services }, call) {
      if (options.grace !== undefined) {
        await Array.fromAsync(apps.stop({ application, services, graceMs: options.grace }, call));
      }
      const replicas = Object.fromEntries(services.map((name) => [name, 0]));
      const messages = services.length > 0
        ? apps.scale({ application, replicas }, call)
        : apps.remove({ application, removeVolumes: options.volumes }, call);
      for await (const message of messages) {
        // Do not report the anonymous volumes that are about to be replaced with fresh ones as kept. They are
        // renamed in a moment, so the reported names would be wrong.
        if (message.event.case === "outcome") {
          const { value } = message.event;
          value.volumes = value.volumes.filter(({ name }) => !renewed.includes(name));
        }
        yield message;
      }
    },
    onWorkload: (id) => removeWorkload(id, targets),
  });
  // Ask Docker during the removal, because that starts several processes.
  const [code, blocked] = await allDone([removal, blockedInDocker(targets)]);
  for (const application of blocked) await removeUnneededDockerBlock(application, targets);
  // A removal that failed because of an unreachable node is stored all the same, and no later command knows
  // its volumes.
  const due: string[] = [];
  for (const [selection, names] of renewals) {
    if (names.length > 0 && (code === exitCode.ok || await isRemoved(selection, targets))) due.push(...names);
  }
  await renewVolumes(due, targets);
  return code;
}

/** Returns the names of the applications that are removed completely, and that Docker may be blocked from starting. */
async function blockedInDocker(targets: Targets): Promise<string[]> {
  const blocked: string[] = [];
  for (const { application, services } of targets.selections) {
    if (services.length === 0 && await mayHaveDockerBlock(application, targets)) blocked.push(application);
  }
  return blocked;
}

/**
 * Returns the timeout of an API call that stops a process, in milliseconds. Without `--grace`, allows for the
 * longest grace period that a workload can have.
 */
export function stopTimeoutMs({ grace = MAX_GRACE_MS }: TargetOptions): number {
  return CALL_TIMEOUT_MS + grace;
}

async function removeWorkload(id: string, { api, options, io }: Targets): Promise<object> {
  const request = { id, graceMs: options.grace, removeVolumes: options.volumes };
  const node = await api.client(ClusterService).stop(request, {
    timeoutMs: options.volumes ? 0 : stopTimeoutMs(options),
  });
  // Print the volumes on standard error, so that standard output has only ids, for scripts.
  if (!options.json) await io.err(volumesText(node.volumes));
  return {
    node: node.name || node.id,
    volumes: node.volumes.length > 0 ? volumesJson(node.volumes) : undefined,
  };
}
