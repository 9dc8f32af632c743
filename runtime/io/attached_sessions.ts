import type { AttachSession } from "./attach_session.ts";
import { LOST_EXIT_CODE } from "./task_process.ts";

/** The attach sessions that read the logs of containers. */
export class AttachedSessions {
  readonly #sessions = new Map<string, Set<AttachSession>>();

  add(id: string, session: AttachSession): AttachSession {
    const sessions = this.#sessions.get(id) ?? new Set();
    this.#sessions.set(id, sessions.add(session));
    void session.drained.then(() => {
      sessions.delete(session);
      if (sessions.size === 0) this.#sessions.delete(id);
    });
    return session;
  }

  /**
   * Reports the exit code of a container's process to its sessions before a restart. A session that is still reconnecting to
   * containerd would otherwise wait for the next process.
   */
  exited(id: string, code = LOST_EXIT_CODE): void {
    for (const session of this.#sessions.get(id) ?? []) session.exited(code);
  }

  /**
   * Limits the sessions of a container to the output that is in its log now. Must be called after the deletion of its task, which
   * flushes the output, and before the creation of the next one, which writes to the same log.
   */
  limitOutput(id: string): void {
    for (const session of this.#sessions.get(id) ?? []) session.limitOutput();
  }
}
