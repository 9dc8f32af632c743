import type { Subject } from "../memberlist/broadcast_queue.ts";

/**
 * Maximum number of subjects for which the latest user event is remembered, so that a newer event about the
 * same subject can replace a queued one. The least recently used subject is evicted.
 */
export const MAX_SUBJECTS = 16_384;

/**
 * Returns the subject of a user event: a later event with the same subject supersedes an earlier one. Undefined for an
 * event that is never superseded.
 */
export type EventSubject = (event: { name: string; payload: Uint8Array }) => string | undefined;

/** Tracks the latest user event of each subject, so that a newer event replaces a queued older one. */
export class EventSubjects {
  readonly #of: EventSubject | undefined;
  readonly #known = new Map<string, { ltime: number; subject: Subject }>();

  constructor(of: EventSubject | undefined) {
    this.#of = of;
  }

  get size(): number {
    return this.#known.size;
  }

  /**
   * Records a user event. Returns the subject under which to queue it, so that a newer event can replace it,
   * or undefined if it has no subject. Returns false if a newer event with the same subject is already known.
   */
  take(event: { ltime: number; name: string; payload: Uint8Array }): Subject | undefined | false {
    const name = this.#of?.(event);
    if (name === undefined) return undefined;
    const known = this.#known.get(name);
    if (known !== undefined && known.ltime > event.ltime) return false;
    const subject = known?.subject ?? { queued: undefined };
    this.#known.delete(name);
    this.#known.set(name, { ltime: event.ltime, subject });
    if (this.#known.size > MAX_SUBJECTS) this.#known.delete(this.#known.keys().next().value!);
    return subject;
  }
}
