/**
 * The steps that convert directories to managed directories, in order. The command stores root's consent on
 * the node, and the agent creates the mounts.
 */

import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService, type CoverStatus } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { sleep } from "../../../../runtime/lib/async.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import { type Interrupt, untilInterrupted } from "../../../interrupt.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { Attempt } from "../plan/planned.ts";
import { followRollout } from "../rollout/rollout.ts";
import type { ManagedDirectoryPlan } from "../mounts/managed_directory_plan.ts";
import { knownDirectories } from "../mounts/known_directories.ts";
import { createPaths } from "../mounts/bind_mounts.ts";
import { rootAccess } from "../deployment/root.ts";

/**
 * How long the command waits for volumes to move here from other nodes, in milliseconds. The move continues
 * after that.
 */
const ARRIVAL_MS = 60_000;
const POLL_MS = 500;

type ConvertingDeployment = Deployment & { managedPlan: ManagedDirectoryPlan };

/**
 * Records on the node that root allows the application's managed directories. The agent then mounts them as
 * soon as the services have their volumes, even if this command dies.
 */
export async function consentToManage(managing: ConvertingDeployment): Promise<void> {
  const { managedPlan: { folders, sharedVolumes }, api, action } = managing;
  if (pathsOf(managing.managedPlan).length === 0) return;
  await withdrawUnusedConsents(managing);
  for (const { path } of folders) {
    await rootAccess(managing)!.requireConvertible(path).catch(api.failure(action));
  }
  await createPaths(folders.map(({ path }) => path).filter((path) => !existsSync(path)), managing);
  // As in Docker, only root can access the files of a volume, which may include private keys.
  for (const { path } of sharedVolumes) await Deno.mkdir(dirname(path), { recursive: true, mode: 0o700 });
  const all = [...folders, ...sharedVolumes].map(({ path, volume }) => ({ path, volume }));
  await rootAccess(managing)!.allowManagedDirectories(all).catch(api.failure(action));
}

/**
 * Stops the services that still mount the directories which are being converted to managed directories.
 * Called before the last changes of those directories are copied. Throws {@linkcode CommandError}.
 */
export async function stopUsers(
  managing: ConvertingDeployment & Pick<Attempt, "request">,
  { signal }: Interrupt,
): Promise<void> {
  const { managedPlan, project: { application: { name: application } }, journal, api, action, io } = managing;
  if (managedPlan.stoppedServices.length === 0) return;
  const present = (await findApplication(api, application, signal))?.services ?? [];
  const users = present.filter(({ name }) => managedPlan.stoppedServices.includes(name));
  if (users.length === 0) return;
  const running = users.filter(({ stopped, replicas }) => stopped < replicas).map(({ name }) => name);
  const stopped = { application, services: running, isSettled: false };
  await journal.add("stoppedServices", stopped);
  managing.request.application!.sources!.stoppedServices = running;
  const services = users.map(({ name }) => name);
  const code = await followRollout(
    {
      api,
      application,
      action: `Cannot stop the services of "${application}" that use its directories`,
      call: (options) => api.client(AppService).stop({ application, services }, options),
    },
    { ...io, out: () => Promise.resolve() },
  );
  stopped.isSettled = true;
  await journal.save();
  if (code === exitCode.ok) return;
  throw new CommandError(`${action}: its services must stop before their directories are copied`);
}

/**
 * Makes writes to the directories fail, so that no edit misses their last copy. The block lasts until the
 * conversion, or else until `requests` is disposed. Throws {@linkcode CommandError}.
 */
export async function blockWrites(
  managing: ConvertingDeployment,
  { requests, interrupt }: { requests: DisposableStack; interrupt: Interrupt },
): Promise<void> {
  const { managedPlan: { folders }, action } = managing;
  if (folders.length === 0) return;
  for (const { path } of folders) requests.use(await rootAccess(managing)!.requestWriteBlock(path));
  const failed = (await settle(managing, { interrupt })).find(({ state, problem }) =>
    state === "pending" && problem !== ""
  );
  if (failed !== undefined) throw new CommandError(printable(`${action}: ${failed.problem}`, Infinity));
}

/**
 * Waits until the volumes are mounted at the managed directories. Throws {@linkcode CommandError} if the
 * agent cannot mount one.
 */
export async function awaitManagedDirectories(managing: ConvertingDeployment): Promise<void> {
  const { api, action, io } = managing;
  using interrupt = untilInterrupted(io);
  let states = await settle(managing, { interrupt });
  for (let waitedMs = 0; waitedMs < ARRIVAL_MS; waitedMs += POLL_MS) {
    if (states.every(({ state }) => state !== "away")) break;
    if (waitedMs === 0) await io.err("waiting for the data to move to this node\n");
    await sleep(POLL_MS, interrupt.signal).catch(api.failure(action, interrupt));
    states = await settle(managing, { interrupt });
  }
  io.cwd(); // Re-enter the working directory, because a volume may now be mounted on it.
  const failed = states.find(({ problem }) => problem !== "");
  if (failed === undefined) return;
  throw new CommandError(
    printable(
      `Cannot convert ${failed.path} to a managed directory: ${failed.problem}; the agent keeps trying`,
      Infinity,
    ),
  );
}

/**
 * Withdraws root's consent to mount volumes that no revision uses, including consent left by an interrupted
 * command.
 */
export async function withdrawUnusedConsents(deployment: Deployment): Promise<void> {
  const root = rootAccess(deployment);
  const waiting = (await root?.managedDirectories() ?? []).filter(({ isTaken }) => !isTaken);
  if (waiting.length === 0) return;
  const { volumes = [], origins = [] } = (await knownDirectories(deployment.project, deployment)).folders ??
    {};
  const used = [...volumes, ...origins.filter(({ isIncomplete }) => !isIncomplete)];
  for (const { path, volume } of waiting) {
    if (!used.some((each) => each.volume === volume)) await root!.endManagedDirectory(path);
  }
}

/**
 * Reports which directories are now managed, even after a failed rollout. Ends with a reminder if the user's
 * shell must re-enter its working directory.
 */
export async function reportManagedDirectories(all: readonly ConvertingDeployment[]): Promise<void> {
  const [{ io }] = all;
  using interrupt = untilInterrupted(io);
  const states: CoverStatus[] = [];
  for (const each of all) states.push(...await settle(each, { interrupt, awaitsInspection: true }));
  const taken = states.filter(({ state, problem }) => state !== "pending" && problem === "");
  const warnings = taken.flatMap((each) => [
    ...each.warning.split("\n").filter(Boolean),
    ...each.state === "away"
      ? [`every access to ${each.path} fails until its data has moved to this node`]
      : [],
  ]);
  const isInside = all.some(({ managedPlan }) =>
    taken.some(({ path }) => isWithin(managedPlan.shellDirectory, path))
  );
  await io.err(formatLines([
    ...taken.map(({ path, original }) =>
      `${path} is now a managed directory${original && `; the old directory is at ${original}`}`
    ),
    ...Array.from(new Set(warnings), (text) => `warning: ${text}`),
    ...isInside ? ['run "cd ." in each shell that is in a managed directory, to see its files again'] : [],
  ]));
}

/** Returns the paths at which a plan mounts volumes. */
export function pathsOf({ folders, sharedVolumes }: ManagedDirectoryPlan): string[] {
  return [...folders, ...sharedVolumes].map(({ path }) => path);
}

async function settle(
  { managedPlan, project: { application: { name: application } }, api }: ConvertingDeployment,
  { interrupt, awaitsInspection }: { interrupt: Interrupt; awaitsInspection?: boolean },
): Promise<CoverStatus[]> {
  const paths = pathsOf(managedPlan);
  if (paths.length === 0) return [];
  const { covers } = await api.client(CoverService).settle(
    { application, awaitsInspection },
    interrupt.callOptions,
  )
    .catch(api.failure(`Cannot set up the managed directories of "${application}"`, interrupt));
  return covers.filter(({ path }) => paths.includes(path));
}
