// The actions of this page. They belong to the page and not to a component, so that an action outlives its
// dialog, its button and the current route.

import type { CallOptions } from "@connectrpc/connect";
import { useEffect, useReducer } from "preact/hooks";
import { reasonOf } from "../api.ts";
import type { Outcome, Report } from "../outcomes.ts";

/** Maximum number of progress messages of an action. Older ones are removed. */
const MAX_STEPS = 12;

export interface RunOptions {
  report: Report;
  /** Options for the one call to the agent that performs the action. */
  call: CallOptions;
}

export type ActionState =
  | { status: "running" }
  | { status: "done"; outcome: Outcome }
  | { status: "failed"; problem: string };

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

  start(title: string, run: (options: RunOptions) => Promise<Outcome | string>): Action {
    const id = crypto.getRandomValues(new BigUint64Array(2)).join("-");
    const action: Action = { id, title, steps: [], state: { status: "running" } };
    this.all = [...this.all, action];
    void this.#follow(action, run);
    this.#changed();
    return action;
  }

  dismiss(action: Action): void {
    this.all = this.all.filter((each) => each !== action);
    this.#changed();
  }

  /** Calls `listener` after each change. Returns a function that removes the listener. */
  listen(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  async #follow(action: Action, run: (options: RunOptions) => Promise<Outcome | string>): Promise<void> {
    const report = (step: string) => {
      action.steps = [...action.steps, step].slice(-MAX_STEPS);
      this.#changed();
    };
    try {
      const result = await run({ report, call: {} });
      const outcome = typeof result === "string" ? { text: result, warnings: [] } : result;
      action.state = { status: "done", outcome };
    } catch (error) {
      action.state = { status: "failed", problem: reasonOf(error) };
    }
    this.#changed();
  }

  #changed(): void {
    for (const listener of this.#listeners) listener();
  }
}

export const actions: Actions = new Actions();

/** Hook that returns the actions, and renders the component again when one of them changes. */
export function useActions(): readonly Action[] {
  const [, draw] = useReducer((count: number) => count + 1, 0);
  useEffect(() => actions.listen(() => draw(undefined)), []);
  return actions.all;
}
