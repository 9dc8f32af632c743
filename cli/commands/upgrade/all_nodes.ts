import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { OLD_FORMAT_ADVICE } from "../../../runtime/lib/formats.ts";
import { type Api, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import { type Candidate, readVerified } from "../install/executable.ts";
import { type ClusterView, liveNodes, nodeBlockers, tooOldNodes } from "./health.ts";
import {
  connector,
  type MachineOptions,
  ownNodeAddresses,
  type ReachedNode,
  reachNodes,
} from "./machines.ts";
import { chooseFiles, openRelease, type Release } from "./release_files.ts";
import { blockersText, rollOut, StopRequest } from "./rollout.ts";

const ACTION = "Cannot upgrade the cluster";
/** Timeout of each API call that checks the cluster, in milliseconds. */
const CHECK_TIMEOUT_MS = 15_000;

export interface UpgradeAllOptions extends MachineOptions {
  binary: string;
  sha256?: string;
  dryRun?: true;
}

/** A node to upgrade, with the verified executable or package that it gets. */
type PlannedNode = ReachedNode & { path: string; file: Candidate };

/**
 * Runs `hypercore upgrade --all`. Checks the cluster, the ssh logins and the release files, and has each node
 * test its file. Only then upgrades the nodes, one at a time. The API is used only for reading; the right to
 * change a machine comes from ssh.
 */
export async function upgradeAll(options: UpgradeAllOptions, io: Io): Promise<number> {
  const release = await openRelease(options);
  const api = connectApi(options, io);
  const view = await readCluster(api).catch(api.failure(ACTION));
  const members = liveNodes(view.members);
  checkCluster(view);
  using stop = new StopRequest(io);
  await using stack = new AsyncDisposableStack();
  const prepare = async () => {
    const connect = connector(options, { stack, io, signal: stop.signal });
    const nodes = await reachNodes(members, { options, connect, ownAddresses: ownNodeAddresses() });
    const planned = await withFiles(nodes, { release, sha256: options.sha256 });
    return options.dryRun ? await printPlan(planned, io) : await prepareNodes(planned, io);
  };
  const due = await prepare().catch((cause) => {
    if (!stop.signal.aborted) throw cause;
    throw new CommandError(`${ACTION}: interrupted; nothing was changed`, exitCode.interrupted, { cause });
  });
  if (due === undefined) return exitCode.ok;
  await rollOut(due.nodes, {
    members,
    readCluster: () => readCluster(api, stop.signal),
    nowMs: () => performance.now(),
    stop,
    io,
  });
  const now = await api.client(ClusterAdminService).members({}).catch(api.failure("Cannot list members"));
  const joined = liveNodes(now.members).find(({ id }) => !members.some((each) => each.id === id));
  if (joined !== undefined) {
    throw new CommandError(
      `${ACTION}: ${printable(joined.name)} has joined meanwhile; run the command again`,
    );
  }
  await io.out(`all nodes have hypercore ${due.version}\n`);
  return exitCode.ok;
}

/** Fetches the members, failed nodes and volumes from the agent. API errors are passed on unchanged. */
export async function readCluster(api: Api, signal?: AbortSignal): Promise<ClusterView> {
  const call = { signal, timeoutMs: CHECK_TIMEOUT_MS };
  const [{ members }, { nodes: down }, { volumes, missing }] = await Promise.all([
    api.client(ClusterAdminService).members({}, call),
    api.client(LossService).getOutage({}, call),
    api.client(VolumeService).list({}, call),
  ]);
  return { members, down, volumes, missing };
}

/**
 * Throws {@linkcode CommandError} if the cluster is not in a state in which its agents can be upgraded and
 * restarted one at a time.
 */
function checkCluster(view: ClusterView): void {
  const tooOld = printable(tooOldNodes(view.members).join(", "));
  if (tooOld !== "") {
    throw new CommandError(
      `${ACTION}: this build cannot read the data of ${tooOld}; ${OLD_FORMAT_ADVICE.data}`,
    );
  }
  const blockers = nodeBlockers(view);
  if (blockers.length === 0) return;
  throw new CommandError(
    `${ACTION}: ${blockersText(blockers)}; nothing was changed. "hypercore check" says what to do, ` +
      'and "hypercore upgrade" without --all upgrades one node despite these problems',
  );
}

/**
 * Chooses the release file with which to upgrade each node, and verifies its checksum. A file that several
 * nodes get is read only once.
 */
async function withFiles(
  nodes: readonly ReachedNode[],
  { release, sha256 }: { release: Release; sha256?: string },
): Promise<PlannedNode[]> {
  const needs = nodes.map(({ member, description }) => ({ ...description, name: printable(member.name) }));
  const paths = chooseFiles(release, needs);
  const files = new Map<string, Candidate>();
  for (const path of new Set(paths)) files.set(path, await readVerified(path, sha256));
  return nodes.map((node, at) => ({ ...node, path: paths[at], file: files.get(paths[at])! }));
}

async function printPlan(nodes: readonly PlannedNode[], io: Io): Promise<undefined> {
  for (const { member, description, path, file } of nodes) {
    const change = file.sha256 === description.sha256 ? "which is" : "and would get";
    await io.out(`${printable(member.name)} has ${printable(description.version)}, ${change} ${path}\n`);
  }
}

/**
 * Uploads each node's release file and has the node test it. Returns the nodes that still need the upgrade,
 * and the new version. Throws {@linkcode CommandError}.
 */
async function prepareNodes(
  nodes: readonly PlannedNode[],
  io: Io,
): Promise<{ nodes: ReachedNode[]; version: string }> {
  const due: ReachedNode[] = [];
  const pathsByVersion = new Map<string, string>();
  for (const node of nodes) {
    const { member, description, session, path, file } = node;
    const name = printable(member.name);
    let prepared = { version: description.version, isDone: file.sha256 === description.sha256 };
    if (!prepared.isDone) {
      await io.out(`copy ${path} to ${name}\n`);
      prepared = await session.prepare(file).catch((cause) => {
        throw new CommandError(`Cannot upgrade "${name}": ${reasonOf(cause)}; nothing was changed`, 1, {
          cause,
        });
      });
    }
    const version = printable(prepared.version);
    pathsByVersion.set(version, path);
    if (prepared.isDone) await io.out(`${name} has ${version} already\n`);
    else due.push(node);
  }
  if (pathsByVersion.size === 1) return { nodes: due, version: [...pathsByVersion.keys()][0] };
  const versions = Array.from(pathsByVersion, ([version, path]) => `${path} is ${version}`).join(", and ");
  throw new CommandError(`${ACTION}: ${versions}; use the files of one release. Nothing was changed`);
}
