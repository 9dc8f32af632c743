import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ClusterEventSchema } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { EventFanout } from "../../../runtime/lib/channel.ts";
import type { WorkloadChange } from "./core/workload_change.ts";

/** A cluster event, with the name of the node that it concerns. */
export type ClusterEventInit = MessageInitShape<typeof ClusterEventSchema>;

/** Number of past events that are kept. */
export const MAX_PAST_EVENTS = 500;

/**
 * Event stream of the cluster as this node sees it. Delivers each event to all subscribers, and stores the latest
 * {@linkcode MAX_PAST_EVENTS} events.
 */
export class ClusterEvents extends EventFanout<ClusterEventInit> {
  readonly #past: ClusterEventInit[] = [];
  /** Number of events so far. */
  #count = 0;

  constructor(readonly nowMs: () => number) {
    super();
  }

  emit(node: string, event: ClusterEventInit["event"]): void {
    const message = { atMs: BigInt(this.nowMs()), node, event };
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
  emitChange(node: string, id: string, change: WorkloadChange): void {
    this.emit(node, { case: "workload", value: { ...change, id, atMs: BigInt(this.nowMs()) } });
  }
}
