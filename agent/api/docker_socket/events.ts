import { isDeepStrictEqual } from "node:util";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { Alarm, Changes } from "../../../runtime/lib/changes.ts";
import type { Container } from "./containers.ts";

/** How long the list of containers that a Docker API client sees is reused, in milliseconds. */
export const LIST_INTERVAL_MS = 250;
/**
 * Longest expected time between a Docker API client listing the containers and subscribing to events, in
 * milliseconds.
 */
const RECENT_MS = 10_000;
/** Number of past events that are kept for a client. A stream that falls further behind is closed. */
export const MAX_EVENTS = 4096;

/** A change of a container. `action` is Docker's name for it, such as "start" or "health_status: healthy". */
export interface ContainerEvent {
  action: string;
  container: Container;
  atMs: number;
}

/**
 * One client's view of the containers. Derives events by comparing each list with the previous list. The list
 * is computed for requests, and after changes of the cluster while the client has open streams. Each of the two
 * causes it at most once per {@linkcode LIST_INTERVAL_MS}, however many requests and streams there are.
 */
export class ContainerWatch {
  readonly #list: () => Container[];
  readonly #cluster: Pick<Changes, "listen">;
  readonly #updates = new Changes();
  /** The subscription to the cluster's changes, which exists while `#updates` has listeners. */
  #following?: { alarm: Alarm; subscription: Disposable };
  readonly #events: ContainerEvent[] = [];
  /** Number of events that were dropped from the start of `#events`. */
  #dropped = 0;
  #containers?: ReadonlyMap<string, Container>;
  #listedMs = -Infinity;
  #isStale = false;

  /** `cluster` reports when the result of `list` may have changed. */
  constructor(list: () => Container[], cluster: Pick<Changes, "listen">) {
    this.#list = list;
    this.#cluster = cluster;
  }

  /** Returns the current containers by id. */
  current(): ReadonlyMap<string, Container> {
    const isFresh = !this.#isStale && performance.now() - this.#listedMs < LIST_INTERVAL_MS;
    return isFresh ? this.#containers! : this.#update();
  }

  /**
   * Calls `listener` soon, and again after each change of the cluster, until the result is disposed. At each
   * call, {@linkcode current} includes the change.
   */
  listen(listener: () => void): Disposable {
    const listening = this.#updates.listen(listener);
    this.#following ??= this.#followCluster();
    // The reused list may lack a change from before the subscription.
    this.#following.alarm.set(this.#listedMs + LIST_INTERVAL_MS - performance.now());
    return {
      [Symbol.dispose]: () => {
        listening[Symbol.dispose]();
        if (this.#updates.listeners > 0) return;
        this.#following?.alarm[Symbol.dispose]();
        this.#following?.subscription[Symbol.dispose]();
        this.#following = undefined;
      },
    };
  }

  #followCluster(): { alarm: Alarm; subscription: Disposable } {
    const alarm = new Alarm(() => {
      this.#isStale = true;
      this.#updates.notify();
    }, { intervalMs: LIST_INTERVAL_MS });
    return { alarm, subscription: this.#cluster.listen(() => alarm.set()) };
  }

  #update(): ReadonlyMap<string, Container> {
    const after = new Map(this.#list().map((container) => [container.id, container]));
    const before = this.#containers ?? after;
    const atMs = Date.now();
    for (const [id, container] of new Map([...before, ...after])) {
      for (const action of actionsOf(before.get(id), after.get(id))) {
        this.#events.push({ action, container, atMs });
      }
    }
    this.#dropped += this.#events.splice(0, this.#events.length - MAX_EVENTS).length;
    this.#listedMs = performance.now();
    this.#isStale = false;
    return this.#containers = after;
  }

  /**
   * Yields the events from `sinceMs` to `untilMs`, both in milliseconds since the epoch. Without `sinceMs`,
   * yields the changes since the client's last list, if that was recent. A client that lists and then
   * subscribes therefore misses no change.
   */
  async *follow(
    { sinceMs, untilMs = Infinity, signal }: { sinceMs?: number; untilMs?: number; signal: AbortSignal },
  ): AsyncGenerator<ContainerEvent> {
    if (performance.now() - this.#listedMs > RECENT_MS) this.current();
    let next = this.#dropped + (sinceMs === undefined ? this.#events.length : 0);
    let wake = () => {};
    using stack = new DisposableStack();
    stack.use(this.listen(() => wake()));
    const end = stack.use(new Alarm(() => wake(), { intervalMs: 0 }));
    signal.addEventListener("abort", () => stack.dispose(), { once: true });
    while (true) {
      const woken = new Promise<void>((resolve) => wake = resolve);
      this.current();
      if (next < this.#dropped) return;
      const events = this.#events.slice(next - this.#dropped);
      next += events.length;
      yield* events.filter(({ atMs }) => atMs >= (sinceMs ?? 0) && atMs <= untilMs);
      if (Date.now() >= untilMs) return;
      end.set(untilMs - Date.now());
      await untilAborted(woken, signal);
    }
  }
}

/**
 * Returns the actions of the Docker events, such as "start" or "die", that describe a container's change from
 * `before` to `after`.
 */
function actionsOf(before: Container | undefined, after: Container | undefined): string[] {
  const wasRunning = before?.state === "running";
  const actions = before === undefined ? ["create"] : [];
  if (after?.state !== "running") {
    if (wasRunning) actions.push("die", "stop");
    return after === undefined ? [...actions, "destroy"] : actions;
  }
  // Emit "start" also if a running container's labels, variables or address have changed. That cannot happen in Docker,
  // so proxies such as Traefik reread them only at a "start" event.
  if (!wasRunning || !isDeepStrictEqual(routingOf(before), routingOf(after))) actions.push("start");
  else if (after.workload?.startedAtMs && after.workload.startedAtMs !== before.workload?.startedAtMs) {
    actions.push("restart");
  }
  if (after.health !== before?.health && isOneOf(after.health, ["healthy", "unhealthy"])) {
    actions.push(`health_status: ${after.health}`);
  }
  return actions;
}

function routingOf({ name, labels, variables, networks, address, exposedPorts, request }: Container) {
  return [name, labels, variables, networks, address, exposedPorts, request.publish];
}

/** Returns an object of `GET /events`. The fields in lower case are for clients of old API versions. */
export function eventMessage({ action, container, atMs }: ContainerEvent) {
  const { id, name, labels, request: { imageRef: image }, workload } = container;
  const exit = action === "die" && { exitCode: String(workload?.exitCode ?? 0) };
  return {
    status: action,
    id,
    from: image,
    Type: "container",
    Action: action,
    Actor: { ID: id, Attributes: { ...labels, ...exit, image, name } },
    scope: "local",
    time: Math.floor(atMs / 1000),
    timeNano: atMs * 1e6,
  };
}
