import EventEmitter, { once } from "node:events";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ResponseMessage } from "./local_call.ts";

/** Time after its start at which an action is cancelled and its response deleted, in milliseconds. */
export const MAX_ACTION_MS = 24 * 3_600_000;
/** Maximum size of an action's response, in bytes. A larger response is not kept, but its action continues. */
export const MAX_ACTION_BYTES = 1 << 20;
/** Maximum number of ended actions that are kept for each token. A new action replaces the oldest ones. */
export const MAX_ENDED_ACTIONS = 20;

/** Identifies an action. Only the token that has started an action can read it. */
export interface ActionKey {
  /** Name of the token. */
  client: string;
  id: string;
}

/** The actions of browsers: calls that continue without a connection, and their responses. */
export class KeptActions implements Disposable {
  /** The actions by the JSON of their keys, the oldest first. */
  readonly #actions = new Map<string, KeptAction>();

  constructor(private readonly log: Log) {}

  /** Starts an action, unless an action with this key exists. */
  start(key: ActionKey, call: (signal: AbortSignal) => AsyncIterable<ResponseMessage>): void {
    const name = nameOf(key);
    if (this.#actions.has(name)) return;
    const ended = [...this.#actions.values()].filter((each) => each.client === key.client && !each.isRunning);
    for (const { life } of ended.slice(0, 1 - MAX_ENDED_ACTIONS)) life.abort();
    const action = new KeptAction(key.client);
    this.#actions.set(name, action);
    const expiry = setTimeout(() => action.life.abort(), MAX_ACTION_MS);
    action.life.signal.addEventListener("abort", () => {
      clearTimeout(expiry);
      this.#actions.delete(name);
    });
    action.record(call(action.life.signal))
      .catch((error) =>
        this.log.debug("an action of the dashboard was interrupted", { error: String(error) })
      );
  }

  /**
   * Yields the response of an action, without the first `received` messages. Throws an Error if the action is
   * unknown or its response is incomplete.
   */
  async *read(
    key: ActionKey,
    options: { received: number; signal: AbortSignal },
  ): AsyncGenerator<ResponseMessage> {
    const action = this.#actions.get(nameOf(key));
    if (action === undefined) throw new Error("Cannot read the action: it is unknown");
    yield* action.read(options);
  }

  [Symbol.dispose](): void {
    for (const { life } of this.#actions.values()) life.abort();
  }
}

function nameOf({ client, id }: ActionKey): string {
  return JSON.stringify([client, id]);
}

class KeptAction {
  /** Aborting cancels the action, and deletes its response. */
  readonly life = new AbortController();
  isRunning = true;
  #isComplete = false;
  readonly #messages: ResponseMessage[] = [];
  readonly #changes = new EventEmitter().setMaxListeners(0);

  constructor(readonly client: string) {}

  async record(response: AsyncIterable<ResponseMessage>): Promise<void> {
    let bytes = 0;
    try {
      for await (const message of response) {
        bytes += message.length;
        if (bytes <= MAX_ACTION_BYTES) this.#messages.push(message);
        this.#changes.emit("change");
      }
      this.#isComplete = bytes <= MAX_ACTION_BYTES;
    } finally {
      this.isRunning = false;
      this.#changes.emit("change");
    }
  }

  async *read(
    { received, signal }: { received: number; signal: AbortSignal },
  ): AsyncGenerator<ResponseMessage> {
    let next = received;
    while (next < this.#messages.length || this.isRunning) {
      if (next < this.#messages.length) yield this.#messages[next++];
      else await once(this.#changes, "change", { signal });
    }
    if (!this.#isComplete) throw new Error("Cannot read the action: its response is incomplete");
  }
}
