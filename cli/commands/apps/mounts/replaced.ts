/**
 * Detects services that still see the old files of a mounted path that was replaced while they were running.
 * See docs/guides/files.md.
 */

import { Code, ConnectError } from "@connectrpc/connect";
import { hostPathOf } from "../../../../agent/spec/home/project_home.ts";
import { canBeReplaced, replacedText } from "../../../../agent/spec/home/replaced_mounts.ts";
import {
  type InspectResponse,
  type ReplacedMount,
  WorkloadService,
} from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import { Semaphore } from "../../../../runtime/lib/locks.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import type { Api } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError } from "../../../exit.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { Deployment, Mounting } from "../deployment/deployment.ts";
import { confirmDespiteYes } from "../../../output/confirmation.ts";
import type { Paragraph } from "../deployment/question.ts";
import type { PathRow } from "./decide.ts";
import { rowsInPlace } from "./bind_mounts.ts";
import { rootAccess } from "../deployment/root.ts";

/** Maximum number of replicas that are inspected at the same time. */
const MAX_PARALLEL = 16;
/** Timeout for inspecting one replica, in milliseconds. */
const INSPECT_MS = 10_000;
/**
 * Error codes that mean that a replica is gone or its node does not respond. They are ignored, so that the
 * other services can still be deployed.
 */
const ABSENT = [Code.NotFound, Code.Unavailable, Code.DeadlineExceeded];

/** A replica's mount whose source path has been replaced since the replica started. */
export interface StaleMount {
  service: string;
  workloadId: string;
  mount: ReplacedMount;
}

/**
 * Returns the services that must be recreated because a host path that they mount has been replaced, and a
 * paragraph about them for the confirmation prompt. Call this once the services have their final mounts.
 *
 * Throws {@linkcode CommandError} if the path's file system was unmounted, because a recreated service would
 * get the directory beneath the mount point.
 */
export async function planReplacedMounts(
  deployment: Deployment,
): Promise<{ services: string[]; paragraph?: Paragraph }> {
  const { project: { application }, known, services } = deployment;
  if (!known.isDeployed || application.merge?.keepsExisting) return { services: [] };
  const volumes = [application.folders, known.folders].flatMap((directories) => directories?.volumes ?? []);
  const planned = application.services.filter(({ name }) => services.length === 0 || services.includes(name))
    .flatMap(({ name, template }) => template.mounts.map((mount) => ({ service: name, mount })))
    .filter(({ mount }) => canBeReplaced(mount));
  const replicas = await inspectReplicas(application.name, {
    ...deployment,
    services: planned.map(({ service }) => service),
  });
  // Find the running mounts whose source was replaced on the host. Ignore a mount if the Compose file now
  // gives it another source, because the user has then chosen which files the service gets.
  const stale = replicas.flatMap(staleMountsOf).filter(({ service, mount: { source, target } }) =>
    planned.some(({ mount, ...each }) =>
      each.service === service && mount.target === target &&
      // Only the application's home node mounts a managed directory at its host path. Any other node reports
      // the path inside the volume's storage instead.
      (hostPathOf(mount, { volumes }) === source || source.endsWith(`/${mount.source}/data/${mount.subpath}`))
    )
  );
  requireMounted(stale, { ...deployment, application: application.name });
  return { services: [...new Set(stale.map(({ service }) => service))], paragraph: paragraphOf(stale) };
}

/** Inspects the replicas of these services. Omits replicas whose nodes do not respond. */
export async function inspectReplicas(
  application: string,
  { services, api, action }: { services: readonly string[]; api: Api; action: string },
): Promise<InspectResponse[]> {
  const state = services.length === 0 ? undefined : await findApplication(api, application);
  const ids = (state?.services ?? []).filter(({ name }) => services.includes(name))
    .flatMap(({ workloadIds }) => workloadIds);
  const calls = new Semaphore(MAX_PARALLEL);
  const inspect = (id: string) =>
    api.client(WorkloadService).inspect({ id }, { timeoutMs: INSPECT_MS }).catch((error) =>
      ABSENT.includes(ConnectError.from(error).code) ? undefined : api.failure(action)(error)
    );
  const found = await Promise.all(ids.map((id) => calls.run(() => inspect(id))));
  return found.filter((each) => each !== undefined);
}

/** Returns a replica's mounts whose source paths have been replaced. */
export function staleMountsOf({ workload, replacedMounts }: InspectResponse): StaleMount[] {
  const { id, sourceRequest } = workload!;
  return replacedMounts.map((mount) => ({
    service: sourceRequest!.replica?.service ?? id,
    workloadId: id,
    mount,
  }));
}

/**
 * Throws {@linkcode CommandError} if a service uses files on a file system that is no longer mounted. A
 * restart would give the service the underlying directory instead.
 */
export function requireMounted(
  stale: readonly StaleMount[],
  { application, action }: { application: string; action: string },
): void {
  const unmounted = stale.find(({ mount }) => mount.cause === "unmounted");
  if (unmounted === undefined) return;
  const { service, mount } = unmounted;
  throw new CommandError(printable(
    `${action}: ${service} ${replacedText(mount)}. Mount that file system again. ` +
      `If the service should use what is at that path now, first run "${commandLine`hypercore stop ${application}/${service}`}"`,
    Infinity,
  ));
}

/**
 * Asks for confirmation, even with `--yes`, if one of the deployed paths used to be on a file system
 * that is no longer mounted. Throws if the user declines or cannot be asked; see {@linkcode
 * confirmDespiteYes}.
 */
export async function confirmUnmountedDisks(rows: readonly PathRow[], mounting: Mounting): Promise<void> {
  const { options, action, io } = mounting;
  const lines = [];
  for (const path of deployedPaths(rows, mounting)) {
    const mountPoint = await rootAccess(mounting)?.sourceDisks.unmountedAt(path);
    if (mountPoint === undefined) continue;
    lines.push(
      `! ${path} was on a file system at ${mountPoint}; its services get the directory beneath that`,
    );
  }
  if (lines.length === 0) return;
  await confirmDespiteYes(formatLines(lines), {
    reason: "a file system was unmounted",
    advice: 'mount it again; if you have moved the files off it, run "hypercore node forget-disk PATH" first',
    isDryRun: options.dryRun,
    action,
    io,
  });
}

/** Records which file system each path of the deployed services is on. */
export async function recordDisks(rows: readonly PathRow[], mounting: Mounting): Promise<void> {
  await rootAccess(mounting)?.sourceDisks.record(deployedPaths(rows, mounting));
}

function deployedPaths(rows: readonly PathRow[], mounting: Mounting): string[] {
  const { services } = mounting;
  return rowsInPlace(rows, mounting)
    .filter(({ mounts }) => services.length === 0 || mounts.some(({ service }) => services.includes(service)))
    .map(({ facts }) => facts!.realPath);
}

function paragraphOf(stale: readonly StaleMount[]): Paragraph | undefined {
  if (stale.length === 0) return undefined;
  const leavesFiles = ({ mount }: StaleMount) => !mount.isReadOnly && mount.hasFiles;
  const lines = stale.map((each) => {
    const { service, workloadId, mount } = each;
    const text = `${service} ${replacedText(mount)}`;
    if (!leavesFiles(each)) return `= ${text}; it is recreated`;
    const hasPath = mount.cause === "renamed" && mount.location !== "";
    const advice = hasPath
      ? ""
      : `; to save them first, run "${commandLine`hypercore cp ${workloadId}:${mount.target} DIRECTORY`}"`;
    return `! ${text}; it is recreated without the files there${advice}`;
  });
  return {
    text: Array.from(new Set(lines), (line) => `${printable(line, Infinity)}\n`).join(""),
    needsConsent: stale.some(leavesFiles),
    isOnce: true,
  };
}
