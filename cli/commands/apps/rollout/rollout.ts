import type {
  FieldChange,
  Plan,
  RolloutEvent,
  RolloutOutcome,
  RolloutStep,
  ServiceChange,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { type Api, apiError } from "../../../client/mod.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { hasColors, type Io } from "../../../io.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import { isWarning, type Note, type NoteKind } from "../../../output/notes.ts";
import { volumesJson, volumesText } from "../../../output/volume_outcomes.ts";
import { addressLines } from "./addresses.ts";
import { NotePrinter } from "../deployment/notes.ts";

/** Maximum length of a printed problem or log line. */
const MAX_LINE_LENGTH = 2_000;

/** API call that changes an application, and the options for printing its progress. */
export interface Rollout {
  api: Api;
  application: string;
  /** Prefix of error messages, such as `Cannot deploy "shop"`. */
  action: string;
  call: (options: { signal: AbortSignal; timeoutMs: number }) => AsyncIterable<RolloutEvent>;
  json?: true;
  /**
   * The command's note printer; the caller then prints the summary of omitted notes. If absent, all notes are
   * printed.
   */
  notes?: NotePrinter;
  /** Whether the agent only returns its plan, and changes nothing. */
  isDryRun?: boolean;
  /**
   * Whether the calling command undoes the rollout if it can no longer follow the rollout's progress.
   * Otherwise the rollout continues in the cluster.
   */
  isUndone?: boolean;
  /** Fields to add to the rollout's result in the `--json` output. */
  fields?: Record<string, unknown>;
}

/**
 * Follows a rollout: prints its plan, progress and result. Returns the exit code, 1 if the rollout failed. An interrupt ends the
 * command, but not the rollout.
 */
export async function followRollout(rollout: Rollout, io: Io): Promise<number> {
  const { api, action, application, notes = new NotePrinter({ io, isVerbose: true }) } = rollout;
  using interrupt = untilInterrupted(io);
  const view = new RolloutView(io);
  let plan: Plan | undefined;
  let outcome: RolloutOutcome | undefined;
  try {
    for await (const { event } of rollout.call(interrupt.callOptions)) {
      if (event.case === "step" && !io.isQuiet) await view.step(event.value);
      if (event.case === "outcome") outcome = event.value;
      if (event.case === "plan") {
        plan = event.value;
        if (!rollout.json && (!io.isQuiet || rollout.isDryRun)) {
          await io.out(planText(plan, { hasColors: hasColors(io) }));
        }
        await notes.print([
          ...notesOf("detail", plan.details),
          ...notesOf("action", plan.notes),
          ...plan.warnings.flatMap((text) =>
            notesOf(event.value.lastingWarnings.includes(text) ? "warning" : "problem", [text])
          ),
        ]);
      }
    }
  } catch (error) {
    const failure = interrupt.error(action, () => apiError(action, api, error));
    if (plan === undefined || rollout.isUndone) throw failure;
    const text =
      `${failure.message}. The rollout continues; see "${commandLine`hypercore apps ${application}`}"`;
    throw new CommandError(text, failure.code, { cause: error });
  }
  await notes.print(notesOf("problem", outcome?.warnings ?? []));
  if (rollout.json) {
    await io.out(`${JSON.stringify(resultJson(rollout, { plan, outcome, notes: notes.all }), null, 2)}\n`);
  }
  if (outcome !== undefined && outcome.problem !== "") {
    await notes.summarize(); // Print the summary of the notes now, so that the error comes last.
    return await reportFailure(rollout, outcome, io);
  }
  if (outcome === undefined && !rollout.isDryRun) {
    throw new CommandError(`${action}: the agent did not report a result`);
  }
  if (!rollout.json && !io.isQuiet && outcome !== undefined) {
    const text = formatLines(addressLines(outcome, { api, io })) + volumesText(outcome.volumes);
    if (rollout.notes === undefined) await io.out(text);
    else notes.endWith(() => io.out(text));
  }
  return exitCode.ok;
}

function notesOf(kind: NoteKind, texts: readonly string[]): Note[] {
  return texts.map((text) => ({ kind, text: printable(text, MAX_LINE_LENGTH) }));
}

async function reportFailure(
  { action }: Rollout,
  { problem, logs }: RolloutOutcome,
  io: Io,
): Promise<number> {
  const lines = logs.split("\n").filter((line) => line !== "");
  await io.err(
    lines.map((line) => `  | ${printable(line.replaceAll("\t", "  "), MAX_LINE_LENGTH)}\n`).join(""),
  );
  await io.err(`hypercore: ${action}: ${printable(problem, MAX_LINE_LENGTH)}\n`);
  return exitCode.failed;
}

function resultJson(
  { application, fields }: Rollout,
  { plan, outcome, notes: all }: { plan?: Plan; outcome?: RolloutOutcome; notes: readonly Note[] },
) {
  const notes = all.filter(({ kind }) => !isWarning(kind)).map(({ text }) => text);
  const warnings = all.filter(({ kind }) => isWarning(kind)).map(({ text }) => text);
  return {
    application,
    revision: Number(outcome?.revision || plan?.revision || 0n),
    changes: changesJson(plan?.changes ?? []),
    ...fields,
    notes: notes.length > 0 ? notes : undefined,
    warnings: warnings.length > 0 ? warnings : undefined,
    problem: outcome?.problem || undefined,
    logs: outcome?.logs || undefined,
    urls: outcome?.urls ?? [],
    volumes: outcome?.volumes.length ? volumesJson(outcome.volumes) : undefined,
  };
}

/**
 * Shows the progress of a rollout on standard error. On a terminal, updates one line per service in place. Otherwise, prints a new
 * line for each step.
 */
class RolloutView {
  readonly #io: Pick<Io, "err" | "stderrIsTerminal" | "windowSize">;
  /** Latest step of each replica, by service and replica index. Index 0 stands for the whole service. */
  readonly #services = new Map<string, Map<number, string>>();
  #linesDrawn = 0;

  constructor(io: Pick<Io, "err" | "stderrIsTerminal" | "windowSize">) {
    this.#io = io;
  }

  async step({ service, slot, text }: Pick<RolloutStep, "service" | "slot" | "text">): Promise<void> {
    if (!this.#io.stderrIsTerminal) {
      await this.#io.err(`${printable(service)}${slot === 0 ? "" : `.${slot}`}: ${printable(text)}\n`);
      return;
    }
    const slots = this.#services.get(service) ?? new Map<number, string>();
    // A message with `slot` 0 is about the whole service, and replaces the progress messages about its
    // individual replicas.
    if (slot === 0) slots.clear();
    else slots.delete(0);
    this.#services.set(service, slots.set(slot, printable(text)));
    await this.#draw();
  }

  async #draw(): Promise<void> {
    const { columns, rows } = this.#io.windowSize() ?? { columns: 80, rows: 24 };
    const width = Math.max(...Array.from(this.#services.keys(), (name) => name.length));
    const lines = Array.from(
      this.#services,
      ([service, slots]) =>
        `${printable(service).padEnd(width)}  ${summary([...slots.values()])}`.slice(0, columns - 1),
    );
    const up = this.#linesDrawn > 0 ? `\x1b[${this.#linesDrawn}A` : "";
    // Lines that have scrolled off the screen cannot be redrawn.
    const shown = lines.slice(-(rows - 1));
    this.#linesDrawn = shown.length;
    await this.#io.err(`${up}\x1b[J${shown.join("\n")}\n`);
  }
}

/** Summarizes the latest steps of a service's replicas, such as "2 healthy, 1 started". */
function summary(steps: readonly string[]): string {
  if (steps.length === 1) return steps[0];
  const counts = new Map<string, number>();
  for (const step of steps) counts.set(step, (counts.get(step) ?? 0) + 1);
  return Array.from(counts, ([step, count]) => `${count} ${step}`).join(", ");
}

/** Maximum length of a setting's value in the text of a plan. */
const MAX_VALUE_LENGTH = 60;
/** Symbol and ANSI color for each action of a plan. Actions that are not listed are shown like updates. */
const MARKS: Partial<Record<ServiceChange["action"], readonly [mark: string, color: string]>> = {
  create: ["+", "32"],
  remove: ["-", "31"],
  keep: ["=", "2"],
};
const UPDATE = ["~", "33"] as const;
/** Display names of settings whose API names are not obvious. */
const NAMES: Readonly<Record<string, string>> = {
  image_ref: "image",
  image_digest: "image version",
  is_listed: "visible through Docker's socket",
  own_ports: "reserved ports",
  private_labels: "labels for Docker's socket",
  publish: "published ports",
  start_first: "update_config.order: start-first",
  stop_first: "update_config.order: stop-first",
  update_parallelism: "update_config.parallelism",
};
/** The settings that stand for a value of Compose's `order`. */
const ORDERS = ["start_first", "stop_first"];
/** Matches an image digest, and captures its first 12 digits, the short form that Docker shows. */
const DIGEST = /\bsha256:([0-9a-f]{12})[0-9a-f]{52}\b/g;
/** Placeholder that the agent sends for redacted values. */
const HIDDEN = "***";

/**
 * Formats the changes of a plan like a diff: one line per changed setting, or a single line for a service without changed settings.
 */
function planText({ changes }: Pick<Plan, "changes">, options: { hasColors: boolean }): string {
  const widths = [0, 0];
  for (const { service, action } of changes) {
    widths[0] = Math.max(widths[0], service.length);
    widths[1] = Math.max(widths[1], action.length);
  }
  return changes.map((change) => {
    const [mark, color] = MARKS[change.action] ?? UPDATE;
    const text = changeLines(change, widths).map((line, i) => `${i === 0 ? mark : " "} ${line}`.trimEnd());
    return text.map((line) => options.hasColors ? `\x1b[${color}m${line}\x1b[0m\n` : `${line}\n`).join("");
  }).join("");
}

function changeLines({ service, action, fields: all }: ServiceChange, [first, second]: number[]): string[] {
  const head = `${printable(service).padEnd(first)}  ${printable(action).padEnd(second)}`;
  // Leave out the field `own_ports`, which only repeats the host ports that `ports` shows.
  // Also leave out the parallelism of 1, which comes and goes with `order` as the default of `update_config`.
  const has = (...names: string[]) => all.some(({ field }) => names.includes(field));
  const fields = all.filter(({ field, before, after }) =>
    !(field === "own_ports" && has("ports")) &&
    !(field === "update_parallelism" && before + after === "1" && has(...ORDERS))
  );
  if (fields.length === 0) return [head];
  return fields.map((field, i) => `${i === 0 ? head : " ".repeat(head.length)}  ${fieldText(field)}`);
}

function fieldText({ field, before, after }: FieldChange): string {
  const name = NAMES[field] ?? printable(field);
  if ([before, after].includes(HIDDEN) || ORDERS.includes(field)) {
    return `${name} ${before === "" ? "added" : after === "" ? "removed" : "changed"}`;
  }
  const [old, now] = [before, after].map((value) => value.replace(DIGEST, "$1")).map((value) =>
    value.length > MAX_VALUE_LENGTH ? `${printable(value, MAX_VALUE_LENGTH)}…` : printable(value)
  );
  if (old === "") return `${name}: ${now}`;
  return `${name}: ${old} → ${now === "" ? "(none)" : now}`;
}

/** Converts the changes of a plan for `--json`. */
export function changesJson(changes: readonly ServiceChange[]) {
  return changes.map(({ service, action, fields }) => ({
    service,
    action,
    fields: fields.map(({ field, before, after }) => ({ field, before, after })),
  }));
}
