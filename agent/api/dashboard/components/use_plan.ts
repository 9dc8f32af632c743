import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { reasonOf } from "../api.ts";

/** Time without typing after which the plan is fetched again, in milliseconds. */
const TYPING_MS = 250;
/** Timeout of the request for a plan, in milliseconds. */
const TIMEOUT_MS = 60_000;

/** What a dialog shows about an action before the user confirms it. */
export interface Preview<Plan> {
  /** Asks the agent what the action would do with these values. Throws if the agent refuses the action. */
  fetch: (form: FormData, options: { signal: AbortSignal }) => Promise<Plan>;
  /**
   * Renders the plan. It may contain questions, such as required checkboxes. `run` finds the answers in its
   * form. An answer does not fetch the plan again, and a new plan clears the answers.
   */
  render: (plan: Plan) => ComponentChildren;
}

export type PlanState<Plan> =
  | { status: "absent" | "loading" }
  | { status: "ready"; plan: Plan }
  | { status: "refused"; problem: string };

/** Values of a form. `isTyped` is set if the user has just changed them, and may still be typing. */
export interface Values {
  form: FormData;
  isTyped: boolean;
}

/** Hook that fetches the plan for `values`. It never returns the plan for earlier values. */
export function usePlan<Plan>(
  preview: Preview<Plan> | undefined,
  values: Values | undefined,
): PlanState<Plan> {
  const [fetched, setFetched] = useState<{ values: Values; state: PlanState<Plan> }>();
  useEffect(() => {
    if (preview === undefined || values === undefined) return;
    const outdated = new AbortController();
    const timer = setTimeout(async () => {
      const signal = AbortSignal.any([outdated.signal, AbortSignal.timeout(TIMEOUT_MS)]);
      let state: PlanState<Plan>;
      try {
        state = { status: "ready", plan: await preview.fetch(values.form, { signal }) };
      } catch (error) {
        state = { status: "refused", problem: reasonOf(error) };
      }
      if (!outdated.signal.aborted) setFetched({ values, state });
    }, values.isTyped ? TYPING_MS : 0);
    return () => {
      clearTimeout(timer);
      outdated.abort();
    };
  }, [values]);
  if (preview === undefined || values === undefined) return { status: "absent" };
  return fetched?.values === values ? fetched.state : { status: "loading" };
}
