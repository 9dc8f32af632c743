import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { reasonOf } from "../api.ts";
import { Icon, type IconName } from "./icon.tsx";

/** Maximum number of displayed progress messages. Older ones are removed. */
const MAX_STEPS = 12;

export interface ActionProps {
  label: string;
  icon?: IconName;
  /** Title of the confirmation dialog. It can be a question. */
  title: string;
  /** Content of the dialog: what the action does, what cannot be undone, and input fields. */
  children?: ComponentChildren;
  /** Label of the button that confirms the dialog and starts the action. */
  confirm: string;
  isDestructive?: boolean;
  isPrimary?: boolean;
  /**
   * Performs the action. Returns a message about the result, which is shown to the user. Each call of `report` adds a line to the
   * displayed progress.
   */
  run: (form: FormData, options: { report: (step: string) => void; signal: AbortSignal }) => Promise<string>;
}

/** A button that opens a confirmation dialog, which also shows the progress and errors of the action. */
export function ActionButton(props: ActionProps) {
  const { label, icon, isDestructive, isPrimary } = props;
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button
        type="button"
        class={isPrimary ? "primary" : isDestructive ? "danger" : undefined}
        onClick={() => setOpen(true)}
      >
        {icon && <Icon name={icon} />}
        {label}
      </button>
      {isOpen && <ActionDialog {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function ActionDialog(
  { title, children, confirm, isDestructive, run, onClose }: ActionProps & { onClose: () => void },
) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [steps, setSteps] = useState<readonly string[]>([]);
  const [problem, setProblem] = useState("");
  const [running, setRunning] = useState<AbortController>();
  useEffect(() => dialog.current?.showModal(), []);

  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    const abort = new AbortController();
    setRunning(abort);
    setProblem("");
    setSteps([]);
    const report = (step: string) => setSteps((before) => [...before, step].slice(-MAX_STEPS));
    try {
      notify(await run(form, { report, signal: abort.signal }));
      dialog.current?.close();
    } catch (error) {
      if (!abort.signal.aborted) setProblem(reasonOf(error));
      setRunning(undefined);
    }
  };
  const close = () => {
    running?.abort();
    onClose();
  };
  return (
    <dialog ref={dialog} onClose={close} aria-labelledby="dialog-title">
      <form onSubmit={submit}>
        <h2 id="dialog-title">{title}</h2>
        <fieldset disabled={running !== undefined}>{children}</fieldset>
        <div role="status">
          {steps.length > 0 && <ol class="steps">{steps.map((step) => <li key={step}>{step}</li>)}</ol>}
        </div>
        {problem !== "" && <p class="problem" role="alert">{problem}</p>}
        <div class="buttons">
          <button type="button" onClick={() => dialog.current?.close()}>
            {running ? "Close" : "Cancel"}
          </button>
          <button
            type="submit"
            class={isDestructive ? "danger solid" : "primary"}
            disabled={running !== undefined}
          >
            {running ? "Working…" : confirm}
          </button>
        </div>
      </form>
    </dialog>
  );
}

/** Time for which a notice is visible, milliseconds. */
const SHOWN_MS = 8_000;
/** Display time per character of a long notice, in milliseconds. */
const CHARACTER_MS = 100;

let show: (text: string) => void = () => {};

/** Shows a short message about the result of an action. */
export function notify(text: string): void {
  show(text);
}

/** Area that shows the messages of {@linkcode notify}. */
export function Notices() {
  const [text, setText] = useState("");
  useEffect(() => {
    show = setText;
    return () => void (show = () => {});
  }, []);
  useEffect(() => {
    // Hide the notice only if it is still the same one. Effects are cleaned up after rendering, so this timer
    // can still fire when a newer notice is already shown.
    const hide = () => setText((shown) => shown === text ? "" : shown);
    const timer = setTimeout(hide, Math.max(SHOWN_MS, text.length * CHARACTER_MS));
    return () => clearTimeout(timer);
  }, [text]);
  return <div class="notices" role="status">{text !== "" && <p>{text}</p>}</div>;
}
