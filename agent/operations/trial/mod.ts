/**
 * Whether this node can run a container, found out by running one.
 */

import type { ContainerEngine } from "../../../runtime/engine.ts";
import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { isDiskFull, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";

/** Time after which a trial is given up, milliseconds. */
export const TRIAL_TIMEOUT_MS = 120_000;
/** Time for which a result is reused, milliseconds. A failure expires sooner, because the owner repairs the machine and asks again. */
export const REUSE_MS = { success: 60_000, failure: 10_000 };
/** Errors of a node that is slow, full or restarting, for which there are other reports. */
const INCONCLUSIVE: readonly RuntimeError["code"][] = ["timeout", "canceled", "exhausted", "unavailable"];
const REMEDY =
  'fix that error, or reinstall the packages containerd, runc and containernetworking-plugins, and run "hypercore check"';

/**
 * Starts a real container when `install` or `check` asks, and at no other time. However many ask, one runs at a time, and its result is
 * reused. The result is only reported: it does not keep workloads from the node.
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
   * Returns why a container does not start, with the way out; undefined if nothing speaks against it. If the trial takes longer than
   * `waitMs`, it goes on, and the previous result is returned. Never rejects.
   */
  async failure({ waitMs = TRIAL_TIMEOUT_MS } = {}): Promise<string | undefined> {
    if (performance.now() >= this.#reusedUntilMs) {
      this.#running ??= this.#run().finally(() => this.#running = undefined);
      using patience = new AbortScope([], { timeoutMs: waitMs });
      await untilAborted(this.#running, patience.signal).catch(() => {}); // only the timeout rejects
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
