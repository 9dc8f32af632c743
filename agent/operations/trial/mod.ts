/**
 * Checks whether this node can run containers, by running a short-lived test container. `hypercore install`
 * and `hypercore check` request this test, and report its result to the operator.
 */

import type { ContainerEngine } from "../../../runtime/engine.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { isDiskFull, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";

/** Timeout of a trial container, in milliseconds. */
export const TRIAL_TIMEOUT_MS = 120_000;
/**
 * How long the result of running a test container is reused, in milliseconds. A failure expires sooner,
 * because the operator is likely to repair the machine and check again.
 */
export const REUSE_MS = { success: 60_000, failure: 10_000 };
/**
 * Error codes after which the failure of a test container says nothing about the container runtime. They mean
 * that the node is slow, full or restarting, which is reported elsewhere.
 */
const INCONCLUSIVE: readonly RuntimeError["code"][] = ["timeout", "canceled", "exhausted", "unavailable"];
const REMEDY =
  'fix that error, or reinstall the packages containerd, runc and containernetworking-plugins, and run "hypercore check"';

/**
 * Tests whether this node can run containers by starting one, only when `hypercore install` or `hypercore
 * check` asks for it. Concurrent callers share one test, and its result is reused for a while. A failure is
 * only reported, and does not keep workloads off the node.
 */
export class ContainerTrial implements AsyncDisposable {
  readonly #engine: Pick<ContainerEngine, "tryContainer">;
  readonly #log: Log;
  readonly #stopped = new AbortController();
  #running?: Promise<void>;
  #failure?: string;
  #reusedUntilMs = -Infinity;

  constructor(engine: Pick<ContainerEngine, "tryContainer">, log: Log) {
    this.#engine = engine;
    this.#log = log;
  }

  /**
   * Returns why a container cannot start on this node, with the remedy; undefined if no problem is known. If
   * the trial takes longer than `waitMs`, it continues in the background, and the previous result is
   * returned. Never rejects.
   */
  async failure({ waitMs = TRIAL_TIMEOUT_MS } = {}): Promise<string | undefined> {
    if (performance.now() >= this.#reusedUntilMs) {
      this.#running ??= this.#run().finally(() => this.#running = undefined);
      using patience = new AbortScope([], { timeoutMs: waitMs });
      await untilAborted(this.#running, patience.signal).catch(() => {}); // Ignore the timeout of this wait. The result of the previous test container is then returned.
    }
    return this.#failure;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopped.abort();
    await this.#running;
  }

  async #run(): Promise<void> {
    using scope = new AbortScope([this.#stopped.signal], { timeoutMs: TRIAL_TIMEOUT_MS });
    try {
      await this.#engine.tryContainer(scope.signal);
      this.#failure = undefined;
    } catch (error) {
      const reason = reasonOf(error);
      const isInconclusive = scope.signal.aborted || isDiskFull(error) ||
        (error instanceof RuntimeError && INCONCLUSIVE.includes(error.code));
      this.#log.warn("cannot run a test container", { reason });
      this.#failure = isInconclusive ? undefined : `a test container does not run (${reason}); ${REMEDY}`;
    }
    this.#reusedUntilMs = performance.now() + REUSE_MS[this.#failure === undefined ? "success" : "failure"];
  }
}
