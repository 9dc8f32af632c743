// The actions of this page. They belong to the page and not to a component, so that an action outlives its
// dialog, its button and the current route.

import { type CallOptions, ConnectError, createContextValues } from "@connectrpc/connect";
import { useEffect, useReducer } from "preact/hooks";
import { WARNING_HEADER } from "../../../rpc/warning_header.ts";
import { isUnreachable, ON_CALL, reasonOf } from "../api.ts";
import { followEarlier, forgetAction, storeAction, storedActions } from "../earlier_actions.ts";
import { type Outcome, type Report, UnknownOutcome } from "../outcomes.ts";
import { ACTION_HEADER } from "../socket_calls.ts";

/** Maximum number of progress messages of an action. Older ones are removed. */
const MAX_STEPS = 12;

export interface RunOptions {
  report: Report;
  /** Options for the one call to the agent that performs the action. The call continues without this page. */
  call: CallOptions;
}

type Run = (options: RunOptions) => Promise<Outcome | string>;

export type ActionState =
  | { status: "running" }
  | { status: "done"; outcome: Outcome }
  /** Without `isCertain`, the action may also have succeeded. */
  | { status: "failed"; problem: string; isCertain: boolean };

export interface Action {
  readonly id: string;
  readonly title: string;
  steps: readonly string[];
  state: ActionState;
}

/** The running actions, and the ended ones that the user has not dismissed. */
class Actions {
  all: readonly Action[] = [];
  readonly #listeners = new Set<() => void>();

  start(title: string, run: Run): Action {
    const id = crypto.getRandomValues(new BigUint64Array(2)).join("-");
    // A new attempt replaces the notice of the previous one.
    for (const each of this.all) {
      if (each.title === title && each.state.status === "failed") this.dismiss(each);
    }
    return this.#add({ id, title }, run);
  }

  /** Follows the actions of earlier pages. `titleOf` returns the display name for a workload's id. */
  resume(titleOf: (id: string) => string): void {
    for (const stored of storedActions()) {
      if (this.all.some(({ id }) => id === stored.id)) continue;
      this.#add(stored, async (options) => ({
        text: `Finished: ${stored.title}`,
        warnings: await followEarlier(stored, { ...options, titleOf }),
      }));
    }
  }

  dismiss(action: Action): void {
    forgetAction(action.id);
    this.all = this.all.filter((each) => each !== action);
    this.#changed();
  }

  /** Calls `listener` after each change. Returns a function that removes the listener. */
  listen(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  #add({ id, title }: Pick<Action, "id" | "title">, run: Run): Action {
    const action: Action = { id, title, steps: [], state: { status: "running" } };
    this.all = [...this.all, action];
    void this.#follow(action, run);
    this.#changed();
    return action;
  }

  async #follow(action: Action, run: Run): Promise<void> {
    const { id, title } = action;
    const report = (step: string) => {
      action.steps = [...action.steps, step].slice(-MAX_STEPS);
      this.#changed();
    };
    const ofHeader: string[] = [];
    const call: CallOptions = {
      headers: { [ACTION_HEADER]: id },
      contextValues: createContextValues()
        .set(ON_CALL, ({ output }) => storeAction({ id, title, responseType: output.typeName })),
      onHeader(headers) {
        if (headers.has(WARNING_HEADER)) ofHeader.push(headers.get(WARNING_HEADER)!);
      },
    };
    try {
      const result = await run({ report, call });
      const { text, warnings } = typeof result === "string" ? { text: result, warnings: [] } : result;
      action.state = { status: "done", outcome: { text, warnings: [...warnings, ...ofHeader] } };
    } catch (error) {
      action.state = failureOf(error, { hasBegun: action.steps.length > 0 });
    }
    // A hidden page has not shown the outcome yet, and may be closed unseen.
    if (!document.hidden) forgetAction(id);
    this.#changed();
  }

  #changed(): void {
    for (const listener of this.#listeners) listener();
  }
}

function failureOf(error: unknown, { hasBegun }: { hasBegun: boolean }): ActionState {
  const cause = error instanceof ConnectError ? error.cause : error;
  if (cause instanceof UnknownOutcome) return { status: "failed", problem: cause.message, isCertain: false };
  // Another node may continue a change whose agent has stopped.
  if (hasBegun && error instanceof ConnectError && isUnreachable(error)) {
    return { status: "failed", problem: new UnknownOutcome(reasonOf(error)).message, isCertain: false };
  }
  return { status: "failed", problem: reasonOf(error), isCertain: true };
}

export const actions: Actions = new Actions();

/** Hook that returns the actions, and renders the component again when one of them changes. */
export function useActions(): readonly Action[] {
  const [, draw] = useReducer((count: number) => count + 1, 0);
  useEffect(() => actions.listen(() => draw(undefined)), []);
  return actions.all;
}
