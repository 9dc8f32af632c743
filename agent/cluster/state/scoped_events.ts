/** The part of the cluster's events that a token with a scope may follow. */

import { MAX_EVENT_READERS } from "../../../runtime/lib/channel.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import type { Scope } from "../../rpc/scope.ts";
import type { ClusterEventInit, ClusterEvents } from "./cluster_events.ts";

/** Streams the events of scopes. One token cannot occupy all of the node's readers of events. */
export class ScopedEvents {
  readonly #events: Pick<ClusterEvents, "watch">;
  readonly #slots = new Slots("streams of events", MAX_EVENT_READERS / 4);

  constructor(events: Pick<ClusterEvents, "watch">) {
    this.#events = events;
  }

  /** Yields the future events about the applications and workloads in a scope, on all nodes. */
  async *watch(scope: Pick<Scope, "name" | "covers">, signal: AbortSignal): AsyncGenerator<ClusterEventInit> {
    using _slot = this.#slots.take(scope.name);
    for await (const each of this.#events.watch(signal)) {
      const { atMs, node, name = "", event } = each;
      if (!scope.covers(name.split("/")[0])) continue;
      if (event?.case === "workload") yield each;
      if (event?.case === "note") {
        yield { atMs, node, name, event: { case: "note", value: noteWithoutReason(event.value) } };
      }
    }
  }
}

/**
 * Removes the reason from a note "Cannot …: reason". The reason can name other users' workloads, such as the
 * owner of a port.
 */
export function noteWithoutReason(note: string): string {
  return note.replace(/^(Cannot .*?): .*/s, "$1");
}
