/**
 * The helper of a sandbox: a program inside it that runs commands and moves files, so that a step needs no exec of the
 * container runtime. `program/` is that program, and `copies.ts` brings it into containers. The agent's side is
 * `helper.ts`, on top of `connection.ts`. Both sides share `calls.ts` and `frames.ts`.
 */

import type { ContainerEngine } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";
import { type Log, onFailure, silentLog } from "../lib/log.ts";
import { Helper } from "./helper.ts";

/** The helpers of a node's containers. Disposal leaves them running, and the next agent resumes them. */
export class Helpers implements Disposable {
  readonly #engine: Pick<ContainerEngine, "openHelper">;
  readonly #byId = new Map<string, Helper>();

  constructor(engine: Pick<ContainerEngine, "openHelper">, private readonly log: Log = silentLog) {
    this.#engine = engine;
  }

  /** Returns the helper of a container with `hasHelper`. Its first call connects to it. */
  of(id: string): Helper {
    return this.#byId.getOrInsertComputed(
      id,
      () =>
        new Helper(
          (signal) => this.#engine.openHelper(id, signal),
          onFailure(this.log).warn("cannot reopen the previews of a sandbox", { id }),
        ),
    );
  }

  /** Fails the open calls of a container that has exited or is being removed, and frees their memory. */
  forget(id: string): void {
    this.#byId.get(id)?.close(new RuntimeError("not-found", "the sandbox has ended"));
    this.#byId.delete(id);
  }

  [Symbol.dispose](): void {
    for (const helper of this.#byId.values()) {
      helper.close(new RuntimeError("unavailable", "the agent is stopping"));
    }
  }
}
