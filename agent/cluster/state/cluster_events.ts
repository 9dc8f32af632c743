import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ClusterEventSchema } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { EventFanout } from "../../../runtime/lib/channel.ts";
import type { WorkloadChange } from "./core/workload_change.ts";

/** A cluster event, with the name of the node that it concerns. */
export type ClusterEventInit = MessageInitShape<typeof ClusterEventSchema>;

/** Circumstances of an event. */
export interface EventOptions {
  /** Name of the workload or application that it concerns. For a note, by default that of the first workload in its text. */
  name?: string;
  /** Set if other nodes cannot derive the event, so that it is gossiped. Never set it for a fact that every node reports. */
  isShared?: boolean;
}

/** The event of a member whose machine begins to shut down. */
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
  /** Number of events so far. */
  #count = 0;

  readonly #listeners = new Set<(event: ClusterEventInit, options: EventOptions) => void>();

  /** `nameOf` returns the name of the workload with an id; empty if it has none. */
  constructor(readonly nowMs: () => number, readonly nameOf: (id: string) => string = () => "") {
    super();
  }

  /** Calls `listener` during each later `emit`. Unlike a reader, it misses none. Returns a function that removes it. */
  listen(listener: (event: ClusterEventInit, options: EventOptions) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Publishes an event. In the text of a note, the ids of workloads become their names. */
  emit(node: string, event: ClusterEventInit["event"], options: EventOptions = {}): void {
    let { name = "" } = options;
    if (event?.case === "note") {
      const text = event.value;
      const value = text.replace(WORKLOAD_ID, (id) => {
        const own = this.nameOf(id);
        name ||= own;
        // A note that has the name already needs the id to tell two workloads apart.
        return own === "" || text.includes(`"${own}"`) ? id : own;
      });
      event = { case: "note", value };
    }
    const message = { atMs: BigInt(this.nowMs()), node, name, event };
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
