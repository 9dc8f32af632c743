/** `hypercore check --safe-to-reboot`: lets a script reboot the machines of a cluster one after another. See docs/guides/maintenance.md. */

import { Code, ConnectError } from "@connectrpc/connect";
import { withDirectoryPaths } from "../../../runtime/lib/wording/directory_names.ts";
import { LossService, type RebootState } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Volume } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { checkCode, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatLines, formatTime } from "../../output/mod.ts";
import { readCluster } from "../upgrade/all_nodes.ts";
import { type ClusterView, nodeBlockers, STABLE_MS } from "../upgrade/health.ts";
import { directoryPaths } from "../volumes/paths.ts";

const ACTION = "Cannot tell whether a node may reboot";
const POLL_MS = 1_000;
const DEFAULT_TIMEOUT_MS = 30 * 60_000;
/** The smallest cluster that keeps its majority without one node. */
const MIN_MEMBERS = 3;
/** Error codes for which retrying does not help. */
const PERMANENT_CODES = [Code.Unauthenticated, Code.PermissionDenied, Code.Unimplemented];

/** The part of the cluster's state that decides whether a node may reboot. */
type RebootView = ClusterView & Omit<RebootState, "$typeName">;

/**
 * Waits until any single node can safely reboot, and prints what it is waiting for. Returns 0 once that is
 * so, and 1 if `timeout` milliseconds pass first or the cluster is too small. Also waits for an unresponsive
 * agent, whose machine may just have booted.
 */
export async function waitUntilSafeToReboot(
  options: ClientOptions & { timeout?: number; json?: true },
  io: Io,
): Promise<number> {
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  const endMs = performance.now() + (options.timeout ?? DEFAULT_TIMEOUT_MS);
  const conclude = async (lines: string[], blockers: string[]) => {
    const isSafe = blockers.length === 0;
    await io.out(options.json ? `${JSON.stringify({ isSafe, blockers })}\n` : formatLines(lines));
    return isSafe ? checkCode.ok : checkCode.warning;
  };
  const reject = (blockers: string[]) =>
    conclude(["It is not safe to reboot a node:", ...blockers.map((text) => `  ${text}`)], blockers);
  let api = connectApi(options, io);
  let shown: string[] = [];
  let clearSinceMs: number | undefined;
  while (!signal.aborted) {
    const view = await readView(api, signal);
    // Reconnect, because an ssh connection does not survive a reboot.
    if (typeof view === "string") api = connectApi(options, io);
    if (signal.aborted) break;
    if (typeof view !== "string" && view.memberCount < MIN_MEMBERS) {
      return await reject([
        `a cluster of fewer than ${MIN_MEMBERS} nodes loses its majority whenever a node reboots`,
      ]);
    }
    const blockers = typeof view === "string" ? [view] : rebootBlockers(view);
    const nowMs = performance.now();
    if (typeof view !== "string" && blockers.length === 0) {
      // Call the reboot safe only after nothing has blocked it for `STABLE_MS`. A new blocker, such as a node
      // failure or a failback, takes some seconds to become visible.
      clearSinceMs ??= nowMs;
      if (nowMs - clearSinceMs >= STABLE_MS) return await conclude(safeLines(view), []);
    } else {
      clearSinceMs = undefined;
      if (nowMs >= endMs) return await reject(blockers);
      await io.err(
        formatLines(blockers.filter((text) => !shown.includes(text)).map((text) => `Waiting: ${text}`)),
      );
    }
    shown = blockers;
    await sleep(POLL_MS, signal).catch(() => {});
  }
  return exitCode.interrupted;
}

/** Returns the reasons why no node should reboot now. */
function rebootBlockers(view: RebootView): string[] {
  const { liveMemberCount, memberCount, volumes, failbacks } = view;
  const ofNodes = nodeBlockers(view).map(({ text }) => `node ${text}`);
  // If any node has a problem, report only that. Volume copies that are out of sync are then probably just a
  // consequence.
  if (ofNodes.length > 0) return ofNodes;
  if (liveMemberCount < memberCount) return [`only ${liveMemberCount} of ${memberCount} nodes are reachable`];
  const unsynced = volumes.filter((volume) => volume.node !== "" && isMirrored(volume) && !isInSync(volume));
  const short = volumes.filter((volume) =>
    isInSync(volume) && needsAllCopies(volume) && volume.copies.length < volume.wantedCopies
  );
  return [
    ...unsynced.length === 0 ? [] : [`not all copies of ${namesOf(unsynced)} are in sync`],
    ...short.length === 0 ? [] : [`a copy of ${namesOf(short)} is missing, and writes need all the others`],
    ...failbacks.map(({ application, node, dueAtMs }) =>
      `"${application}" has not yet failed back to ${node}, which is due at ${
        formatTime(BigInt(Math.round(dueAtMs)))
      }`
    ),
  ];
}

function safeLines({ volumes, memberCount }: RebootView): string[] {
  const used = volumes.filter(({ usedBy }) => usedBy !== "");
  const plain = used.filter((volume) => !isMirrored(volume));
  const strict = used.filter(needsAllCopies);
  const exposed = used.filter(({ hasDefaultMinimum, minCopies }) => hasDefaultMinimum && minCopies === 1);
  return [
    `It is safe to reboot one node. All ${memberCount} nodes are up, all copies are in sync, and no failback is pending.`,
    ...plain.length === 0 ? [] : [
      `Services that use ${
        namesOf(plain)
      } will stop while their node reboots, because that data has no mirror.`,
    ],
    ...strict.length === 0 ? [] : [
      `Services that use ${
        namesOf(strict)
      } will stop while a node with a copy reboots, because min_copies needs every copy.`,
    ],
    ...exposed.length === 0 ? [] : [
      `Writes to ${
        namesOf(exposed)
      } will be confirmed on one node while the other reboots, because there is no spare copy.`,
    ],
  ];
}

/**
 * Returns the cluster's state, or a message if the agent does not respond. Throws a `CommandError` for errors
 * that retrying cannot fix.
 */
async function readView(api: Api, signal: AbortSignal): Promise<RebootView | string> {
  try {
    const [cluster, state] = await Promise.all([
      readCluster(api, signal),
      api.client(LossService).getRebootState({}, { signal }),
    ]);
    return { ...cluster, ...state };
  } catch (error) {
    if (PERMANENT_CODES.includes(ConnectError.from(error).code)) throw apiError(ACTION, api, error);
    return `the agent at ${api.address} does not respond`;
  }
}

function isMirrored({ wantedCopies }: Volume): boolean {
  return wantedCopies > 1;
}

/** Returns whether a volume confirms no write without any one of its copies. */
function needsAllCopies({ copies, minCopies }: Volume): boolean {
  return minCopies > 1 && copies.length <= minCopies;
}

function isInSync({ copies }: Volume): boolean {
  return copies.length > 1 && copies.every(({ state }) => state === "in sync");
}

function namesOf(volumes: readonly Volume[]): string {
  return withDirectoryPaths(someOf(volumes.map(({ name }) => name).sort()), directoryPaths(volumes));
}
