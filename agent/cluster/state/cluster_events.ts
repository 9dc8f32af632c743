import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ClusterEventSchema } from "../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import { EventFanout } from "../../../runtime/lib/channel.ts";
import type { WorkloadChange } from "../core/workload_change.ts";

/** A cluster event, with the name of the node that it concerns. */
export type ClusterEventInit = MessageInitShape<typeof ClusterEventSchema>;

/** Options for emitting a cluster event. */
export interface EventOptions {
  /**
   * Name of the workload or application that the event concerns. For a note, defaults to the name of the
   * first workload mentioned in the text.
   */
  name?: string;
  /**
   * Whether to gossip the event, because other nodes cannot observe it themselves. Never set this for a fact
   * that every node reports.
   */
  isShared?: boolean;
  /**
   * Follows the text of a note after a colon, but not for a token with a scope. Give here every reason that can name
   * what belongs to others, such as the owner of a port.
   */
  privateReason?: string;
  /** The volume or application that a note is about. A token whose scope has it finds the note in the history. */
  subject?: string;
  /** Set if a note reports that its node has failed, has left, or sends no heartbeats. */
  absence?: "failed" | "left" | "silent";
}

/**
 * Splits a note that was sent or stored into its text and its {@linkcode EventOptions.privateReason}. A note of 0.5.0 has
 * no `publicLength`, so all that follows its first colon counts as private.
 */
export function splitNote(
  note: string,
  publicLength = note.indexOf(": "),
): { text: string; privateReason?: string } {
  if (publicLength < 0 || publicLength >= note.length) return { text: note };
  return { text: note.slice(0, publicLength), privateReason: note.slice(publicLength + ": ".length) };
}

/** The reverse of {@linkcode splitNote}. */
export function joinNote(text: string, privateReason?: string): string {
  return privateReason ? `${text}: ${privateReason}` : text;
}

/** Text of the event that is emitted when a member's machine begins to shut down. */
export const SHUTDOWN_EVENT = "shutting down";

const WORKLOAD_ID = /(?<![\w-])[0-9a-f]{12}(?![\w-])/g;

/** Number of past events that are kept in memory, for the dashboard. */
export const MAX_PAST_EVENTS = 500;

/**
 * Event stream of the cluster as this node sees it. Delivers each event to all subscribers, and stores the latest
 * {@linkcode MAX_PAST_EVENTS} events.
 */
export class ClusterEvents extends EventFanout<ClusterEventInit> {
  readonly #past: ClusterEventInit[] = [];
  /** Number of cluster events that have been emitted so far. */
  #count = 0;

  readonly #listeners = new Set<(event: ClusterEventInit, options: EventOptions) => void>();

  /**
   * `nowMs` returns the current time. `nameOf` returns the name of the workload with the given id, or an
   * empty string if the workload has no name.
   */
  constructor(readonly nowMs: () => number, readonly nameOf: (id: string) => string = () => "") {
    super();
  }

  /**
   * Calls `listener` synchronously for each future event. Unlike a subscriber of the stream, a listener never
   * misses an event. Returns a function that removes the listener.
   */
  listen(listener: (event: ClusterEventInit, options: EventOptions) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Publishes an event. Workload ids in the text of a note are replaced with the workloads' names. */
  emit(node: string, event: ClusterEventInit["event"], options: EventOptions = {}): void {
    const { name = "", privateReason = "", subject = "", absence = "" } = options;
    const message: ClusterEventInit = { atMs: BigInt(this.nowMs()), node, name, event };
    if (event?.case === "note") {
      message.name ||= event.value.match(WORKLOAD_ID)?.map((id) => this.nameOf(id)).find(Boolean) ?? "";
      const whole = joinNote(event.value, privateReason);
      const [text, reason] = [event.value, privateReason].map((part) =>
        part.replace(WORKLOAD_ID, (id) => {
          const own = this.nameOf(id);
          // Replace the workload's id with its name, unless the text already contains that name. The id is then
          // needed to distinguish two workloads with the same name.
          return own === "" || whole.includes(`"${own}"`) ? id : own;
        })
      );
      message.event = { case: "note", value: joinNote(text, reason) };
      Object.assign(message, { publicLength: text.length, subject, absence });
    }
    for (const listener of this.#listeners) listener(message, options);
    this.publish(message);
    this.#past.push(message);
    if (this.#past.length > MAX_PAST_EVENTS) this.#past.shift();
    this.#count++;
  }

  /**
   * Returns the stored events after the cursor `count`, oldest first, and the cursor for the next call. The cursor is the number of
   * events emitted so far; 0 returns all stored events.
   */
  after(count: number): { events: ClusterEventInit[]; count: number } {
    const isNew = this.#count - count;
    return { events: isNew > 0 ? this.#past.slice(-isNew) : [], count: this.#count };
  }

  /** Emits an event for a change of another node's workload. */
  emitChange(node: string, { id, name, change }: { id: string; name: string; change: WorkloadChange }): void {
    this.emit(node, { case: "workload", value: { ...change, id, atMs: BigInt(this.nowMs()) } }, { name });
  }
}
