import { useEffect } from "preact/hooks";
import { AgentText } from "./agent_text.tsx";
import { type Action, actions } from "./actions.ts";

/** Time for which the notice of a success is visible, in milliseconds. */
const SHOWN_MS = 8_000;
/** Display time per character of a long notice, in milliseconds. */
const CHARACTER_MS = 100;

/** Area that shows the progress and the outcome of actions. Failures and warnings stay until they are dismissed. */
export function Notices({ shown }: { shown: readonly Action[] }) {
  return (
    <div class="notices" role="status">
      {shown.map((action) => <Notice key={action.id} action={action} />)}
    </div>
  );
}

function Notice({ action }: { action: Action }) {
  const { title, steps, state } = action;
  useEffect(() => {
    if (state.status !== "done" || state.outcome.warnings.length > 0) return;
    const shownMs = Math.max(SHOWN_MS, state.outcome.text.length * CHARACTER_MS);
    let timer: ReturnType<typeof setTimeout> | undefined;
    const waitWhileVisible = () => {
      clearTimeout(timer);
      if (!document.hidden) timer = setTimeout(() => actions.dismiss(action), shownMs);
    };
    waitWhileVisible();
    document.addEventListener("visibilitychange", waitWhileVisible);
    return () => {
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", waitWhileVisible);
    };
  }, [state]);
  const dismiss = <button type="button" onClick={() => actions.dismiss(action)}>Dismiss</button>;
  switch (state.status) {
    case "running":
      return (
        <div class="notice">
          <strong>In progress: {title}</strong>
          {steps.length > 0 && (
            <p>
              <AgentText text={steps.at(-1)!} />
            </p>
          )}
        </div>
      );
    case "failed":
      return (
        <div class="notice failed" role="alert">
          <strong>{state.isCertain ? "Failed" : "Outcome unknown"}: {title}</strong>
          <p>
            <AgentText text={state.problem} />
          </p>
          {dismiss}
        </div>
      );
    case "done": {
      const { text, warnings } = state.outcome;
      return (
        <div class={warnings.length > 0 ? "notice warned" : "notice"}>
          <p>
            <AgentText text={text} />
          </p>
          {warnings.map((warning) => (
            <p key={warning}>
              <AgentText text={warning} />
            </p>
          ))}
          {warnings.length > 0 && dismiss}
        </div>
      );
    }
  }
}
