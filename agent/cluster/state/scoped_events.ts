/** The part of the cluster's events that a token with a scope may follow. */

import { MAX_EVENT_READERS } from "../../../runtime/lib/channel.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import type { Scope } from "../../rpc/scope.ts";
import { scopeKey } from "../../spec/scope_names.ts";
import { type ClusterEventInit, type ClusterEvents, splitNote } from "./cluster_events.ts";

/** Maximum number of streams of all scopes for one API method. A further stream gets `resource_exhausted`. */
const MAX_SCOPED_STREAMS = MAX_EVENT_READERS / 4;
/** Maximum number of these streams for one scope, however many tokens it has. */
export const MAX_STREAMS_PER_SCOPE = 8;

/** Streams the events of scopes. One scope cannot occupy the streams of the others. */
export class ScopedEvents {
  readonly #events: Pick<ClusterEvents, "watch">;
  readonly #slots = new Slots("streams of events", MAX_SCOPED_STREAMS);
  readonly #byScope = new Map<string, Slots>();

  constructor(events: Pick<ClusterEvents, "watch">) {
    this.#events = events;
  }

  /** Yields the future events about the applications and workloads in a scope, on all nodes. */
  async *watch(scope: Pick<Scope, "name" | "covers">, signal: AbortSignal): AsyncGenerator<ClusterEventInit> {
    using _slot = this.#take(scopeKey(scope.name));
    for await (const each of this.#events.watch(signal)) {
      const { atMs, node, name = "", event, publicLength } = each;
      if (!scope.covers(name.split("/")[0])) continue;
      if (event?.case === "workload") yield each;
      if (event?.case === "note") {
        yield { atMs, node, name, event: { case: "note", value: splitNote(event.value, publicLength).text } };
      }
    }
  }

  #take(key: string): Disposable {
    const own = this.#byScope.get(key) ??
      new Slots("streams of events for this scope", MAX_STREAMS_PER_SCOPE);
    using held = new DisposableStack();
    held.defer(() => void (own.used === 0 && this.#byScope.delete(key)));
    held.use(own.take());
    held.use(this.#slots.take(key));
    this.#byScope.set(key, own);
    return held.move();
  }
}
