import { ConnectError } from "@connectrpc/connect";
import type { Member } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import {
  type Blocker,
  type ClusterView,
  copyBlockers,
  HealthWait,
  isCause,
  nodeBlockers,
  STABLE_MS,
} from "./health.ts";
import type { ReachedNode } from "./machines.ts";
import { BUSY } from "./node_session.ts";

/** Interval between health checks of the cluster, in milliseconds. */
const CHECK_INTERVAL_MS = 1_000;
/** Number of health checks between progress messages about what the command is waiting for. */
const REPORT_CHECKS = 15;
/** Maximum number of cluster health problems that a message lists as reasons why the upgrade is waiting. */
const MAX_SHOWN = 3;

/**
 * Listens for SIGINT and SIGTERM until disposed. While a node is being upgraded, the first signal only
 * requests a stop after that node, and a second one exits at once.
 */
export class StopRequest implements Disposable {
  readonly #controller = new AbortController();
  readonly #removers: (() => void)[];
  /** Aborted when the command must exit at once. */
  readonly signal = this.#controller.signal;
  isRequested = false;
  /** Name of the node that is currently being upgraded. */
  current?: string;

  constructor(io: Pick<Io, "onSignal" | "err">) {
    const listener = () => {
      if (this.isRequested || this.current === undefined) this.#controller.abort();
      else {
        void io.err(
          `stopping after ${this.current}; press Ctrl-C again to exit now, and let that node finish on its own\n`,
        );
      }
      this.isRequested = true;
    };
    this.#removers = (["SIGINT", "SIGTERM"] as const).map((name) => io.onSignal(name, listener));
  }

  [Symbol.dispose](): void {
    for (const remove of this.#removers) remove();
  }
}

export interface RolloutOptions {
  /** All nodes, including the ones that need no upgrade. */
  members: readonly Member[];
  readCluster(): Promise<ClusterView>;
  /** A monotonic clock. */
  nowMs(): number;
  stop: StopRequest;
  io: Pick<Io, "out" | "err" | "sleep">;
}

/**
 * Upgrades prepared nodes one at a time. Each upgrade starts only when all nodes are healthy and all volume
 * copies are in sync. At the first failure, rolls back the node that caused it and throws {@linkcode
 * CommandError}.
 */
export async function rollOut(nodes: readonly ReachedNode[], options: RolloutOptions): Promise<void> {
  const { members, stop } = options;
  let upgraded = members.length - nodes.length;
  try {
    // If some nodes are already upgraded, require the cluster to stay healthy for a while, because an
    // interrupted `upgrade --all` may have just restarted an agent.
    const blockers = await waitUntilHealthy(upgraded > 0 ? STABLE_MS : 0, options);
    if (blockers.length > 0) throw new Error(`${blockersText(blockers)}; see "hypercore check"`);
    for (const node of nodes) {
      if (stop.isRequested) throw new Error("interrupted");
      stop.current = printable(node.member.name);
      const others = await upgradeNode(node, options);
      stop.current = undefined;
      upgraded++;
      await node.session[Symbol.asyncDispose]();
      if (others.length > 0) throw new Error(`${blockersText(others)}; see "hypercore check"`);
    }
  } catch (cause) {
    const action = `Cannot upgrade ${stop.current === undefined ? "the cluster" : `"${stop.current}"`}`;
    const left = stop.current === undefined ? "" : "; that node finishes its upgrade on its own";
    throw new CommandError(
      `${action}: ${stop.signal.aborted ? `interrupted${left}` : reasonOf(cause)}. ` +
        `${upgraded} of ${members.length} nodes are upgraded, and running the same command again upgrades the rest`,
      stop.isRequested ? exitCode.interrupted : exitCode.failed,
      { cause },
    );
  }
}

/** Describes the first few blockers in one line. */
export function blockersText(blockers: readonly Blocker[]): string {
  const shown = blockers.slice(0, MAX_SHOWN).map(({ text, progress }) =>
    progress ? `${text} (${Math.floor(progress * 100)}%)` : text
  );
  const more = blockers.length - shown.length;
  return [...shown, ...more > 0 ? [`and ${more} more`] : []].join(", ");
}

/**
 * Upgrades a node, and waits until the cluster is healthy. Returns any remaining blockers that other nodes
 * cause. Throws an Error for any other failure.
 */
async function upgradeNode(node: ReachedNode, options: RolloutOptions): Promise<readonly Blocker[]> {
  const { io } = options;
  const { member, description, session } = node;
  const name = printable(member.name);
  await io.out(`upgrade ${name} from ${printable(description.version)}\n`);
  const { isOk, message } = await session.upgrade().catch((cause) => {
    throw new Error(`${reasonOf(cause)}; that node finishes its upgrade on its own`, { cause });
  });
  if (!isOk) throw new Error(message === BUSY ? message : `${message}; ${await restore(node)}`);
  if (message !== "") await io.err(`${name}: ${message}\n`);
  const blockers = await waitUntilHealthy(STABLE_MS, options);
  if (blockers.length === 0) await io.out(`${name} is upgraded and healthy\n`);
  // If another node is at fault, do not roll this one back, because another restart would only add to the
  // harm.
  if (!isCause(member.name, blockers)) return blockers;
  throw new Error(`after its upgrade, ${blockersText(blockers)}; ${await restore(node)}`);
}

/**
 * Rolls a node back to its previous version, unless it has already done so itself. Returns a message about
 * the outcome.
 */
async function restore({ session, description }: ReachedNode): Promise<string> {
  const { isOk, message } = await session.restore().catch((error) => ({
    isOk: false,
    message: reasonOf(error),
  }));
  const version = printable(description.version);
  return isOk ? `it was rolled back to ${version}` : `the rollback to ${version} has failed: ${message}`;
}

/**
 * Waits until the cluster has been healthy for `stableMs`. Returns the remaining blockers if the wait times
 * out.
 */
async function waitUntilHealthy(stableMs: number, options: RolloutOptions): Promise<readonly Blocker[]> {
  const { io, stop, nowMs } = options;
  const wait = new HealthWait(stableMs);
  const startMs = nowMs();
  for (let count = 1;; count++) {
    const blockers = await findBlockers(options);
    stop.signal.throwIfAborted();
    if (wait.next(blockers, nowMs() - startMs) !== "waiting") return blockers;
    if (blockers.length > 0 && count % REPORT_CHECKS === 0) {
      await io.err(`waiting: ${blockersText(blockers)}\n`);
    }
    await io.sleep(CHECK_INTERVAL_MS, stop.signal);
  }
}

async function findBlockers({ members, readCluster }: RolloutOptions): Promise<Blocker[]> {
  let view: ClusterView;
  try {
    view = await readCluster();
  } catch (error) {
    if (!(error instanceof ConnectError || error instanceof CommandError)) throw error;
    const name = members.find(({ isSelf }) => isSelf)?.name ?? "";
    return [{ nodes: [name], text: `the API of ${printable(name)} fails: ${printable(reasonOf(error))}` }];
  }
  return [...nodeBlockers(view, members), ...copyBlockers(view)];
}
