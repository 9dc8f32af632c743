import type { FieldChange, Plan, ServiceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Reach } from "../../compose/types.ts";
import { printable } from "../../output/printable.ts";

/** Maximum length of a setting's value in the text of a plan. */
const MAX_VALUE_LENGTH = 60;
/** Symbol and ANSI color for each action of a plan. Actions that are not listed are shown like updates. */
const MARKS: Readonly<Record<string, readonly [mark: string, color: string]>> = {
  create: ["+", "32"],
  remove: ["-", "31"],
  keep: ["=", "2"],
};
const UPDATE = ["~", "33"] as const;
/** Display names of settings whose API names are not obvious. */
const NAMES: Readonly<Record<string, string>> = {
  image_ref: "image",
  image_digest: "image version",
  own_ports: "reserved ports",
};
/** Matches an image digest, and captures its first 12 digits, the short form that Docker shows. */
const DIGEST = /\bsha256:([0-9a-f]{12})[0-9a-f]{52}\b/g;
/** Placeholder that the agent sends for redacted values. */
const HIDDEN = "***";

/**
 * Formats the changes of a plan like a diff: one line per changed setting, or a single line for a service without changed settings.
 */
export function planText({ changes }: Pick<Plan, "changes">, options: { hasColors: boolean }): string {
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
  // `own_ports` repeats the host ports of `ports`.
  const fields = all.filter(({ field }) =>
    field !== "own_ports" || !all.some((each) => each.field === "ports")
  );
  if (fields.length === 0) return [head];
  return fields.map((field, i) => `${i === 0 ? head : " ".repeat(head.length)}  ${fieldText(field)}`);
}

function fieldText({ field, before, after }: FieldChange): string {
  const name = NAMES[field] ?? printable(field);
  if ([before, after].includes(HIDDEN)) {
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

/** Something that a deployment reaches outside its project or application. */
export interface PlannedReach extends Reach {
  /** Whether the user has not allowed it before. */
  isNew: boolean;
}

/** Descriptions of the kinds of reaches, which the name follows. */
const REACHES: Readonly<Record<Reach["kind"], string>> = {
  file: "reads outside the project",
  variable: "reads your variable",
  build: "builds with",
  application: "replaces the application",
  secret: "reads the cluster's secret",
  volume: "mounts the cluster's volume",
  network: "joins the cluster's network",
  folder: "mounts the node's folder",
  device: "uses the node's device",
  privilege: "weakens its containment by",
};

/** Formats reaches, one per line. `!` marks those that need consent. Names are never shortened. */
export function reachesText(reaches: readonly PlannedReach[]): string {
  return reaches.map(({ kind, name, usedBy, isNew }) => {
    const users = `${printable(usedBy.join(", "))}${isNew ? "" : "; allowed before"}`;
    return `${isNew ? "!" : "="} ${REACHES[kind]} ${printable(name, Infinity)} (${users})\n`;
  }).join("");
}
