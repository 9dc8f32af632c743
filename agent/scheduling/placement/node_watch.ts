/**
 * Lets a move outlast a short silence of a node, and still notice that the node has failed. See
 * docs/explanations/applications.md.
 *
 * @module
 */
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { WITH_GRACE } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";

/**
 * How long a move waits for a node that counts as unreachable, in milliseconds. This delays only the move's
 * error. A failover does not wait for the move, and neither does the restart of the workload on its old node.
 */
export const UNREACHABLE_WAIT_MS = 10_000;
/** How often a call checks whether its node is reachable, in milliseconds. */
const POLL_MS = 500;

type Core = Pick<ClusterCore, "unreachable">;

/** Tracks how long a node has been unreachable. The caller polls {@linkcode NodeWatch.check}. */
export class NodeWatch {
  /** Whether any check has found the node unreachable. */
  wasUnreachable = false;
  readonly #core: Core;
  readonly #nodeId: string;
  #unreachableSinceMs: number | undefined;

  constructor(core: Core, nodeId: string) {
    this.#core = core;
    this.#nodeId = nodeId;
  }

  /** Returns `lost` once the node has been unreachable for {@linkcode UNREACHABLE_WAIT_MS} without a break. */
  check(): "reachable" | "unreachable" | "lost" {
    if (this.#core.unreachable([this.#nodeId]).length === 0) {
      this.#unreachableSinceMs = undefined;
      return "reachable";
    }
    this.wasUnreachable = true;
    this.#unreachableSinceMs ??= performance.now();
    return performance.now() - this.#unreachableSinceMs < UNREACHABLE_WAIT_MS ? "unreachable" : "lost";
  }
}

/**
 * Makes a call that continues if the node misses a keepalive ping. `call` must send the given headers. Throws
 * `unavailable` once the node is lost, see {@linkcode NodeWatch.check}.
 */
export async function callWithGrace<T>(
  call: (options: { signal: AbortSignal; headers: Record<string, string> }) => Promise<T>,
  { core, node, signal }: { core: Core; node: { id: string; name: string }; signal?: AbortSignal },
): Promise<T> {
  const watch = new NodeWatch(core, node.id);
  const lost = new AbortController();
  using scope = new AbortScope([signal, lost.signal]);
  using _checks = repeat(() => watch.check() === "lost" && lost.abort(), { pauseMs: POLL_MS });
  try {
    return await call({ signal: scope.signal, headers: { [WITH_GRACE]: "1" } });
  } catch (cause) {
    if (!lost.signal.aborted) throw cause;
    throw cannot(`reach node "${node.name}"`, "unavailable", "it does not respond", { cause });
  }
}
