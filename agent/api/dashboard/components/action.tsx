import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { caller, type MethodName } from "../caller.ts";
import type { Outcome } from "../outcomes.ts";
import { type Action, actions, type RunOptions, useActions } from "./actions.ts";
import { AgentText } from "./agent_text.tsx";
import { Icon, type IconName } from "./icon.tsx";
import { Notices } from "./notices.tsx";
import { type Preview, usePlan, type Values } from "./use_plan.ts";

export interface ActionProps<Plan = undefined> {
  label: string;
  /** The API method that performs the action. The button is left out if the token may not call it. */
  needs?: MethodName;
  icon?: IconName;
  /** Title of the dialog, and of the action's notices. It can be a question. */
  title: string;
  /** Content of the dialog: what the action does, and input fields. */
  children?: ComponentChildren;
  /** The agent's plan for the values of the fields. The user can confirm only while the plan is shown. */
  preview?: Preview<Plan>;
  /** Label of the button that confirms the dialog and starts the action. */
  confirm: string;
  isDestructive?: boolean;
  isPrimary?: boolean;
  /** Performs the action that the user has confirmed, and returns its outcome. Throws if the action fails. */
  run: (form: FormData, options: RunOptions & { plan: Plan }) => Promise<Outcome | string>;
}

let open: <Plan>(props: ActionProps<Plan>) => void = () => {};

/**
 * A button that opens a confirmation dialog. The dialog keeps the properties that the button had at the click.
 * So no update of the cluster resets a field, changes what the user confirms, or closes the dialog.
 */
export function ActionButton<Plan = undefined>(props: ActionProps<Plan>) {
  const { label, icon, isDestructive, isPrimary, needs } = props;
  if (needs !== undefined && !caller.may(needs)) return null;
  return (
    <button
      type="button"
      class={isPrimary ? "primary" : isDestructive ? "danger" : undefined}
      onClick={() => open(props)}
    >
      {icon && <Icon name={icon} />}
      {label}
    </button>
  );
}

/** The open dialog, and the notices of all actions but the dialog's own. A page has one such area. */
export function ActionArea() {
  const [dialog, setDialog] = useState<ComponentChildren>();
  const [inDialog, setInDialog] = useState<Action>();
  useEffect(() => {
    const close = () => {
      setDialog(undefined);
      setInDialog(undefined);
    };
    open = (props) => setDialog(<ActionDialog {...props} onStart={setInDialog} onClose={close} />);
    addEventListener("hashchange", close);
    return () => removeEventListener("hashchange", close);
  }, []);
  return (
    <>
      {dialog}
      <Notices shown={useActions().filter((action) => action !== inDialog)} />
    </>
  );
}

function ActionDialog<Plan>(
  { title, children, preview, confirm, isDestructive, run, onStart, onClose }: ActionProps<Plan> & {
    onStart: (action: Action) => void;
    onClose: () => void;
  },
) {
  const dialog = useRef<HTMLDialogElement>(null);
  const form = useRef<HTMLFormElement>(null);
  const fields = useRef<HTMLFieldSetElement>(null);
  const [values, setValues] = useState<Values>();
  const [action, setAction] = useState<Action>();
  const planned = usePlan(preview, values);
  useActions();
  const state = action?.state;
  const isRunning = state?.status === "running";
  const canConfirm = !isRunning && (preview === undefined || planned.status === "ready");

  const readValues = ({ isTyped }: { isTyped: boolean }) => {
    const isValid = fields.current!.querySelector(":invalid") === null;
    setValues(isValid ? { form: new FormData(form.current!), isTyped } : undefined);
  };
  useEffect(() => {
    dialog.current!.showModal();
    readValues({ isTyped: false });
  }, []);
  useEffect(() => {
    if (state?.status === "done") dialog.current!.close();
    // An action that failed may have changed the cluster, so a second attempt needs a new plan.
    if (state?.status === "failed") readValues({ isTyped: false });
  }, [state]);

  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    if (!canConfirm) return;
    if (action !== undefined) actions.dismiss(action);
    const answers = new FormData(form.current!);
    const plan = (planned.status === "ready" ? planned.plan : undefined) as Plan;
    const started = actions.start(title.replace(/\?$/, ""), (options) => run(answers, { ...options, plan }));
    setAction(started);
    onStart(started);
  };
  const close = () => {
    // The user has read this failure in the dialog.
    if (action !== undefined && state?.status === "failed") actions.dismiss(action);
    onClose();
  };
  return (
    <dialog ref={dialog} onClose={close} aria-labelledby="dialog-title">
      <form ref={form} onSubmit={submit}>
        <h2 id="dialog-title">{title}</h2>
        <fieldset ref={fields} disabled={isRunning} onInput={() => readValues({ isTyped: true })}>
          {children}
        </fieldset>
        <fieldset class="plan" disabled={isRunning} aria-live="polite">
          {planned.status === "loading" && <p class="hint">Checking what will happen…</p>}
          {planned.status === "ready" && <Planned plan={planned.plan} render={preview!.render} />}
          {planned.status === "refused" && (
            <p class="problem" role="alert">
              <AgentText text={planned.problem} />
            </p>
          )}
        </fieldset>
        <div role="status">
          {action !== undefined && action.steps.length > 0 && (
            <ol class="steps">
              {action.steps.map((step, index) => (
                <li key={index}>
                  <AgentText text={step} />
                </li>
              ))}
            </ol>
          )}
        </div>
        {state?.status === "failed" && (
          <p class="problem" role="alert">
            <AgentText text={state.problem} />
          </p>
        )}
        {isRunning && <p class="hint">The action continues if you close this dialog or this page.</p>}
        <div class="buttons">
          <button type="button" onClick={() => dialog.current!.close()}>
            {action === undefined ? "Cancel" : "Close"}
          </button>
          {planned.status === "refused" && (
            <button
              type="button"
              onClick={() => readValues({ isTyped: false })}
            >
              Check again
            </button>
          )}
          <button type="submit" class={isDestructive ? "danger solid" : "primary"} disabled={!canConfirm}>
            {isRunning ? "Working…" : confirm}
          </button>
        </div>
      </form>
    </dialog>
  );
}

/** Renders a plan once, because rendering it again would reset its fields. */
function Planned<Plan>({ plan, render }: { plan: Plan; render: Preview<Plan>["render"] }) {
  return <>{useMemo(() => render(plan), [plan])}</>;
}
