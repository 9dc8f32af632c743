/**
 * `hypercore remove --purge`: deletes an application with everything in its inventory. plan.ts decides what
 * is deleted and what is kept. local_data.ts and docker_leftovers.ts do the parts that need root on a node,
 * and agent/operations/purge does the rest. Each step is idempotent, and the records that list the data are
 * deleted last.
 */

import { resolve } from "node:path";
import { parseServiceName } from "../../../../agent/spec/replica_name.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Inventory, PurgeService } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../../../client/mod.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { CommandError, exitCode, UsageError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { requireConfirmation } from "../../../output/confirmation.ts";
import { formatLines, formatTable, printable } from "../../../output/mod.ts";
import { loadRecovery } from "../docker.ts";
import { JOURNALS, openJournals } from "../journal/files.ts";
import { awaitJournal } from "../journal/cleanup_process.ts";
import { resolveApplication, resolveNames } from "../../../current_project/mod.ts";
import { deleteLocalData, findLocalData, type PurgeCommand } from "./local_data.ts";
import { planPurge, type PurgePlan } from "./plan.ts";
import { deletedRows } from "./rows.ts";

type PurgeOptions = ClientOptions & { purge?: true; offsite?: true; force?: true; grace?: number };

/** A purge, with the builds that it lists and deletes. */
type BuildsCommand = PurgeCommand & { options: PurgeOptions; builds: string[] };

/** An application's inventory of data, and the plan for purging it. */
interface Survey {
  inventory: Inventory;
  plan: PurgePlan;
}

/** Runs `hypercore remove --purge [APP]`. Exits with 1 if something that belongs to the application alone still exists afterwards. */
export async function purge(given: readonly string[], options: PurgeOptions, io: Io): Promise<number> {
  const application = await findApplicationName(given, options, io);
  const api = connectApi(options, io);
  const command = { application, action: `Cannot purge "${application}"`, api, options, io };
  await awaitDeployments(command);
  const builds = await fetchRecords(command);
  const agreed = await survey(command);
  if (options.offsite && !agreed.inventory.hasOffsiteTarget) {
    throw new UsageError(`${command.action}: the cluster has no offsite backups; leave out --offsite`);
  }
  const hasWork = await confirm(agreed, { ...command, options, builds });
  if (agreed.inventory.isDeployed) await removeDeployment(command, options);
  const { problems, withdrawnGrants, plan } = await deleteAgreed(agreed, { ...command, options, builds });
  const left = await survey(command);
  const postponed = [...new Set([...plan.postponed, ...left.plan.postponed])];
  const remaining = problems.length > 0
    ? []
    : deletedRows(left, []).map(([what, node]) =>
      `The ${what}${node && ` on ${node}`} still exists. Run this command again to delete it.`
    );
  const offsite = agreed.inventory.hasOffsiteTarget && !options.offsite
    ? [
      `Offsite backups stay until they expire. To delete them now, run "${commandLine`hypercore remove --purge --offsite ${application}`}".`,
    ]
    : [];
  const unfinished = [...problems, ...remaining, ...postponed];
  const result = unfinished.length > 0
    ? `The application "${application}" is only partly deleted.`
    : hasWork || withdrawnGrants.length > 0
    ? `The application "${application}" is deleted.`
    : describeAbsence(application, plan);
  const withdrawn = withdrawnGrants.length > 0
    ? [`Its grants are withdrawn: ${withdrawnGrants.join(" ")}`]
    : [];
  await io.out(formatLines([result, ...withdrawn, ...unfinished, ...new Set([...plan.kept, ...offsite])]));
  return unfinished.length > 0 ? exitCode.failed : exitCode.ok;
}

function describeAbsence(application: string, { kept }: PurgePlan): string {
  const absence = `Nothing was deleted: the cluster has no application "${application}"`;
  return kept.length > 0 ? `${absence}. Only the following remains.` : `${absence}, and no data of it.`;
}

async function findApplicationName(given: readonly string[], options: PurgeOptions, io: Io): Promise<string> {
  if (!options.purge) throw new UsageError("--offsite needs --purge");
  if (given.length > 1) throw new UsageError("--purge deletes one application at a time; give only one name");
  if (given.length === 0) return await resolveApplication(undefined, { options, io });
  const [name] = await resolveNames(given, { options, io });
  if (!name.includes("/")) return name;
  throw new UsageError(
    `--purge deletes a whole application, and "${printable(given[0])}" is a service; ` +
      `give "${printable(name.split("/")[0])}/" to delete its application`,
  );
}

/** Waits until no migration of the application is in progress. An interrupted one is undone, which gives Docker its data back. */
async function awaitDeployments(command: PurgeCommand): Promise<void> {
  const { application, options, io } = command;
  if (!isRootOnNode(command)) return;
  for (const path of openJournals(resolve(options.dataDir, JOURNALS))) {
    await awaitJournal(path, { application, loadRecovery, io });
  }
}

/**
 * Has the connected node fetch the latest records, so that it knows who uses the data now. Throws if the node
 * is cut off from the others. Returns the application's builds that nothing else uses.
 */
async function fetchRecords({ application, action, api }: PurgeCommand): Promise<string[]> {
  const { builds } = await api.client(PurgeService).prepare({ application }, { timeoutMs: 0 }).catch(
    api.failure(action),
  );
  return builds;
}

async function survey(command: PurgeCommand): Promise<Survey> {
  const { application, action, api } = command;
  const inventory = await api.client(AppService).getInventory({ application }).catch(api.failure(action));
  const local = isRootOnNode(command) ? await findLocalData(inventory, command) : undefined;
  const lastUsers = await findLastUsers(inventory, command);
  return { inventory, plan: planPurge(application, { inventory, local, lastUsers }) };
}

/**
 * Returns the application that last mounted each volume of the inventory, by the volume's id. Omits volumes
 * that no replica has mounted, and volumes on nodes that are known to be down. Throws if any other volume's
 * node does not respond.
 */
async function findLastUsers(
  inventory: Inventory,
  { action, api }: PurgeCommand,
): Promise<Map<string, string>> {
  const lastUsers = new Map<string, string>();
  for (const { name, node } of inventory.volumes) {
    if (!node?.isReachable) continue;
    const { volumes, missing } = await api.client(VolumeService).list({ name }).catch(api.failure(action));
    if (Object.hasOwn(missing, node.name)) {
      throw new CommandError(
        `${action}: node ${node.name} did not respond, so the last user of the volume ${name} is unknown; run this command again`,
      );
    }
    for (const { id, workload } of volumes) {
      const replica = parseServiceName(workload);
      if (replica !== undefined) lastUsers.set(id, replica.application);
    }
  }
  return lastUsers;
}

/**
 * Lists what will be deleted and what will be kept, and asks for confirmation. Returns false without asking
 * if there is nothing to delete.
 */
async function confirm(found: Survey, command: BuildsCommand): Promise<boolean> {
  const { application, action, api, options, io } = command;
  const sized = [];
  for (const name of new Set(found.plan.volumes.map(({ name }) => name))) {
    const { volumes } = await api.client(VolumeService).list({ name, sizes: true }, { timeoutMs: 0 })
      .catch(api.failure(action));
    sized.push(...volumes);
  }
  const rows = [
    ...deletedRows(found, sized),
    ...command.builds.map((name) => [`build ${name}`, "", ""]),
    ...options.offsite ? [["its data in all offsite backups", "", ""]] : [],
  ];
  if (rows.length === 0) return false;
  await io.err(
    `This deletes the following parts of "${application}" for good:\n${
      formatTable(["WHAT", "NODE", "SIZE"], rows)
    }`,
  );
  const unrecorded = found.inventory.unrecordedApplications.join(", ");
  if (unrecorded !== "" && found.plan.volumes.length > 0) {
    await io.err(formatLines([
      `Version 0.4.0 took these applications down without recording their volumes: ${unrecorded}. None of them was the last to mount a volume above. ` +
      "If one of them still needs such a volume, deploy it before you purge, and the volume stays.",
    ]));
  }
  if (options.force) return true;
  await io.err(formatLines([...found.plan.postponed, ...found.plan.kept]));
  await requireConfirmation(`Delete "${application}" with this data?`, { action, io });
  return true;
}

/**
 * Stops and removes the services and jobs. Unlike `down`, this leaves Docker blocked from starting the
 * project.
 */
async function removeDeployment(
  { application, action, api, io }: PurgeCommand,
  { grace }: PurgeOptions,
): Promise<void> {
  using interrupt = untilInterrupted(io);
  const apps = api.client(AppService);
  const fail = api.failure(action, interrupt);
  if (grace !== undefined) {
    await Array.fromAsync(apps.stop({ application, graceMs: grace }, interrupt.callOptions)).catch(fail);
  }
  await Array.fromAsync(apps.remove({ application }, interrupt.callOptions)).catch(fail);
}

/**
 * Deletes the application's data that the user has agreed to purge. Lists the data again first, because the
 * prompt may have been open for a long time, and throws if there is now more to delete.
 */
async function deleteAgreed(
  agreed: Survey,
  command: BuildsCommand,
): Promise<{ problems: string[]; withdrawnGrants: string[]; plan: PurgePlan }> {
  const { application, action, api, options, io } = command;
  await fetchRecords(command);
  const { inventory, plan } = await survey(command);
  if (inventory.isDeployed) {
    throw new CommandError(`${action}: it has been deployed again meanwhile, so no data was deleted`);
  }
  if (!partsOf({ inventory, plan }).isSubsetOf(partsOf(agreed))) {
    throw new CommandError(
      `${action}: it has more data now than was listed. Its services are removed, and no data was deleted; run this command again`,
    );
  }
  const problems = plan.local === undefined ? [] : await deleteLocalData(plan.local, command);
  using interrupt = untilInterrupted(io);
  const response = await api.client(PurgeService).purge({
    application,
    volumeIds: plan.volumes.map(({ id }) => id),
    secrets: plan.secrets,
    scheduleIds: inventory.schedules.map(({ id }) => id),
    builds: command.builds,
    offsite: options.offsite,
    isNodeCleared: plan.clearsNode && problems.length === 0,
  }, interrupt.callOptions).catch(api.failure(action, interrupt));
  return { ...response, problems: [...problems, ...response.problems], plan };
}

/** Returns a key for each piece of data that a plan deletes, so that two plans can be compared. */
function partsOf({ inventory, plan }: Survey): Set<string> {
  const { oldDirectories = [], docker } = plan.local ?? {};
  return new Set([
    ...plan.volumes.map(({ id }) => `volume ${id}`),
    ...plan.secrets.map((name) => `secret ${name}`),
    ...inventory.schedules.map(({ id }) => `schedule ${id}`),
    ...oldDirectories.map(({ path }) => `directory ${path}`),
    ...(docker?.containers ?? []).map(({ id }) => `Docker container ${id}`),
    ...(docker?.volumes ?? []).map(({ name }) => `Docker volume ${name}`),
  ]);
}
