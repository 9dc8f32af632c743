/**
 * Makes this node an application's home node, which has the project directory, without a deployment. Each
 * step is idempotent.
 */

import { existsSync, readdirSync, statSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { RootAccess } from "../../../../agent/node/root_access.ts";
import { adviseNodeLost } from "../../../../agent/spec/advice.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { withHome } from "../../../../agent/spec/home/project_home.ts";
import {
  type AppFolders,
  AppService,
  type GetFoldersResponse,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import type { Project } from "../../../../proto/gen/hypercore/v1/project_pb.ts";
import { sleep } from "../../../../runtime/lib/async.ts";
import { MOVING, readOperations, showProgress } from "../../../client/operations.ts";
import { enteredDirectory } from "../../../compose/managed_directories.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import { ownSharedVolumes, sharedVolumePath } from "../mounts/shared_volumes.ts";
import { lacksFiles } from "../mounts/left_files.ts";
import type { Checkout } from "./stored_files.ts";

/**
 * How long the command waits while no data is being transferred, in milliseconds. Long enough for a failover
 * to happen first.
 */
const STALL_TIMEOUT_MS = 180_000;
const POLL_MS = 500;

/** The plan for making this node an application's home node. {@linkcode takeHome} carries it out. */
export interface NewHomeNode {
  readonly node: string;
  /** Absolute path of the new project directory, without symbolic links. */
  readonly folder: string;
  /** Whether the whole project directory is a managed directory. */
  readonly isCovered: boolean;
  /** Whether the project directory already exists as a plain directory with files. Those files are kept. */
  readonly hasFiles: boolean;
  readonly isEmpty: boolean;
  /**
   * The application's record of managed directories and mounts, as it will be after the change of home node.
   */
  readonly record: AppFolders;
  /**
   * The volumes to mount on this node: the managed directories, and the volumes shared with other
   * applications.
   */
  readonly mounts: readonly { path: string; volume: string; isShared?: boolean }[];
  /**
   * Paths at which this node has mounted the application's volumes until now, and which will no longer be
   * used.
   */
  readonly formerPaths: readonly string[];
}

/**
 * Plans making this node the application's home node, the node that has the project directory. Returns
 * undefined if the application needs no home node. Throws {@linkcode CommandError} if a volume cannot be
 * mounted at its host path, or would hide files there.
 */
export async function planNewHomeNode(
  known: GetFoldersResponse,
  checkout: Checkout,
): Promise<NewHomeNode | undefined> {
  const { application, action, options } = checkout;
  const { folders, node, nodeId } = known;
  const shared = ownSharedVolumes({ known }).map((volume) => ({
    volume,
    path: sharedVolumePath(volume, checkout),
    isShared: true,
  }));
  const hasHome = known.hasHome || folders?.home !== undefined;
  if (!hasHome && !folders?.volumes.length && shared.length === 0) return undefined;
  const refusal = (path: string, reason: string) =>
    new CommandError(printable(`${action} to "${path}": ${reason}`, Infinity));
  const root = new RootAccess(options.dataDir, application);
  const present = (await root.managedDirectories()).map(({ path, movedTo }) => ({ path: movedTo ?? path }));
  // Check first whether the path lies in a managed directory. Resolving the path would fail if that
  // directory's volume is unavailable.
  const entered = enteredDirectory(checkout.folder, present);
  if (entered?.rest) {
    throw refusal(checkout.folder, `it is inside ${entered.path}; choose a directory outside that path`);
  }
  const folder = entered?.path ?? await root.realPath(checkout.folder);
  if (folder === undefined) {
    throw refusal(checkout.folder, "a workload could redirect that path with a symbolic link");
  }
  const record = withHome(folders!, { node, nodeId, folder });
  const mounts = [...record.volumes.map(({ path, volume }) => ({ path, volume })), ...shared];
  for (const { path } of mounts.filter(({ path }) => !present.some((each) => each.path === path))) {
    const blocker = await root.managedDirectoryBlocker(path);
    if (blocker !== undefined) throw refusal(path, blocker);
    if (isOccupied(path)) {
      throw refusal(
        path,
        "it is not empty, and mounting the application's files there would hide its contents; rename it",
      );
    }
  }
  const isCovered = mounts.some(({ path }) => path === folder);
  if (entered !== undefined && !isCovered) {
    throw refusal(folder, "it is one of the application's managed directories; choose another directory");
  }
  const exists = !isCovered && existsSync(folder);
  if (exists && !statSync(folder).isDirectory()) throw refusal(folder, "it is not a directory");
  const hasFiles = exists && readdirSync(folder).length > 0;
  const formerPaths = present.map(({ path }) => path).filter((path) =>
    !mounts.some((each) => each.path === path)
  );
  return { node, folder, isCovered, hasFiles, isEmpty: exists && !hasFiles, record, mounts, formerPaths };
}

/**
 * Records this node as the application's home node, on which it normally runs. Then waits until the volumes
 * are mounted at the managed directories. Returns the lines of the report. Throws {@linkcode CommandError}.
 */
export async function takeHome(
  { node, folder, mounts, formerPaths }: NewHomeNode,
  checkout: Checkout,
): Promise<string[]> {
  const { application, action, interrupt, options, api } = checkout;
  const fail = api.failure(action, interrupt);
  const root = new RootAccess(options.dataDir, application);
  // No timeout, because the call may have to fail over many volumes to their mirrors.
  const call = { ...interrupt.callOptions, timeoutMs: 0 };
  await api.client(AppService).getProject({ application, homeFolder: folder }, call).catch(fail);
  for (const { path, isShared } of mounts) {
    // As in Docker, only root can access the files of a shared volume.
    await Deno.mkdir(dirname(path), { recursive: true, mode: isShared ? 0o700 : 0o755 }).catch(fail);
  }
  await root.allowManagedDirectories(mounts, { isAsked: true }).catch(fail);
  await awaitFiles(checkout);
  for (const path of formerPaths) await root.endManagedDirectory(path).catch(fail);
  await api.client(CoverService).settle({ application, awaitsInspection: true }, interrupt.callOptions).catch(
    fail,
  );
  return [
    `${folder} on ${node} is now the project directory of ${application}`,
    ...mounts.map(({ path }) =>
      `${path} now shows the application's live files; run "cd ." in each shell that is in that directory`
    ),
    ...formerPaths.map((path) => `the former path ${path} is no longer used`),
    ...await unavailableVolumes(checkout),
  ];
}

/** Returns a warning for each volume of the application's inventory whose node is unreachable. */
async function unavailableVolumes({ application, action, interrupt, api }: Checkout): Promise<string[]> {
  const { volumes } = await api.client(AppService).getInventory({ application }, interrupt.callOptions)
    .catch(api.failure(action, interrupt));
  return volumes.filter(({ node }) => node?.isReachable === false).map(({ name, node }) =>
    `warning: the volume ${name} is on ${
      node!.name
    }, which is unreachable, and no mirror has taken it over. ` +
    `Start ${node!.name}. If it is gone for good, ${adviseNodeLost(node!.name)}`
  );
}

/** Returns warnings about bind mounts whose files are still on the previous home node. */
export function lackingPaths({ node, record }: NewHomeNode): string[] {
  const lines = record.rootMounts
    .filter(({ mount, leftAt }) =>
      mount!.type === "bind" && !["", `${node}:${mount!.source}`].includes(leftAt)
    )
    .flatMap(({ mount, leftAt }) => {
      if (lacksFiles(mount!)) return `missing: ${mount!.source}, whose files are at ${leftAt}`;
      return mount!.readOnly ? [] : `warning: ${mount!.source} may be older than ${leftAt}`;
    });
  return lines.length === 0 ? [] : [
    ...new Set(lines),
    'the services use the former paths until the next "up"; before you deploy, run "down", and copy the files listed above here, preserving their owners',
  ];
}

/**
 * Returns the stored Compose project without the files that a checkout must not write. These are the files
 * that managed directories already provide, and the files that services modify, whose stored copies would be
 * stale.
 */
export function withoutLiveFiles(project: Project, { folder, record, isCovered }: NewHomeNode): Project {
  const live = [
    ...record.volumes.map(({ path }) => path),
    ...record.rootMounts.filter(({ mount }) => !mount!.readOnly).map(({ mount }) => mount!.source),
  ];
  const files = project.files.filter(({ path, service }) =>
    // Do not check out files over live data, that is, in managed directories or writable bind mounts. Compose
    // files (`service` is empty) are skipped only in managed directories, because they are needed even inside
    // a writable bind mount like `.:/app`.
    !(service === "" ? record.volumes.map(({ path }) => path) : live).some((each) =>
      isWithin(resolve(folder, path), each)
    )
  );
  // If the whole project directory is a managed directory, its volume supplies all files with relative paths.
  // In that case, report only variables and absolute paths as missing. Version 0.5.0 has stored only the texts.
  const isInside = (text: string) => project.isMissingInside[text] ?? !/^the variable |(^| )\//.test(text);
  const missing = project.missing.filter((text) => !isCovered || !isInside(text));
  return { ...project, files, missing, dataFolders: [] };
}

async function awaitFiles({ application, action, interrupt, api, io }: Checkout): Promise<void> {
  const fail = api.failure(
    `Cannot wait for the files of "${application}" (they still move to this node)`,
    interrupt,
  );
  await using _progress = showProgress(api, { io, application, kinds: MOVING });
  let idleMs = 0;
  for (let isFirst = true;; isFirst = false) {
    const { covers } = await api.client(CoverService).settle({ application }, interrupt.callOptions).catch(
      fail,
    );
    const awaited = covers.find(({ state }) => state !== "live");
    if (awaited === undefined) return;
    if (isFirst) await io.err("waiting for the files to move to this node\n");
    idleMs = (await readOperations(api, { application })).length > 0 ? 0 : idleMs + POLL_MS;
    if (idleMs >= STALL_TIMEOUT_MS) {
      const { home } = await api.client(AppService).getFolders({ application }).catch(fail);
      const reason = awaited.problem || home?.folders.find(({ absence }) => absence !== "")?.absence;
      throw new CommandError(printable(
        `${action}: this node is now its home node, but ${awaited.path} is unavailable: ${
          reason ?? "its volume is not mounted"
        }; ` +
          `if the node with the files is gone for good, ${adviseNodeLost()}`,
        Infinity,
      ));
    }
    await sleep(POLL_MS, interrupt.signal).catch(fail);
  }
}

function isOccupied(directory: string): boolean {
  return existsSync(directory) && readdirSync(directory).some((name) => name !== "lost+found");
}
