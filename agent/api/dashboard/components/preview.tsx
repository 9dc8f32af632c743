// Shows the agent's preview of an action in a dialog. The agent words all sentences, as it does for the CLI.

import type { ServiceChange } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Preview as AgentPreview } from "../../../../proto/gen/hypercore/v1/preview_pb.ts";
import { formatTime } from "../format.ts";
import { AgentText } from "./agent_text.tsx";
import type { Preview } from "./use_plan.ts";

/** Returns the `preview` of an `ActionButton`, for a call of `PreviewService`. */
export function previewOf(fetch: Preview<AgentPreview>["fetch"]): Preview<AgentPreview> {
  return { fetch, render: (preview) => <PreviewView preview={preview} /> };
}

/**
 * Returns the fields of an action's request that carry the user's consent. The dialog cannot be confirmed before
 * all questions are answered with yes.
 */
export function consentOf({ questions }: AgentPreview): Record<string, true> {
  return Object.fromEntries(questions.filter(({ field }) => field !== "").map(({ field }) => [field, true]));
}

function PreviewView({ preview: { changes, notes, warnings, questions, atMs } }: { preview: AgentPreview }) {
  const local = (text: string) =>
    text.replaceAll(new Date(Number(atMs)).toISOString(), formatTime(Number(atMs), Date.now()));
  const isIdle = [notes, warnings].flat().length === 0 && changes.every(({ action }) => action === "keep");
  return (
    <>
      {isIdle && <p>Nothing will change.</p>}
      <Differences changes={changes} />
      {notes.map((text) => (
        <p key={text}>
          Note: <AgentText text={local(text)} />
        </p>
      ))}
      {warnings.map((text) => (
        <p key={text} class="warn">
          Warning: <AgentText text={local(text)} />
        </p>
      ))}
      {questions.map(({ text, explanation }) => (
        <div key={text}>
          {explanation !== "" && (
            <p class="warn">
              <AgentText text={explanation} />
            </p>
          )}
          <label class="check">
            <input type="checkbox" required /> {text}
          </label>
        </div>
      ))}
    </>
  );
}

/** List of the services that a revision changes, with the old and new values of their fields. */
export function Differences({ changes }: { changes: readonly ServiceChange[] }) {
  const changed = changes.filter(({ action }) => action !== "keep");
  if (changed.length === 0) return null;
  return (
    <ul class="changes">
      {changed.map(({ service, action, fields }) => (
        <li key={service}>
          <strong>{service}</strong> {action}
          {fields.map(({ field, before, after }) => (
            <div key={field}>
              <code>{field}</code> {before !== "" && (
                <del>
                  <AgentText text={before} />
                </del>
              )} {after !== "" && (
                <ins>
                  <AgentText text={after} />
                </ins>
              )}
            </div>
          ))}
        </li>
      ))}
    </ul>
  );
}
