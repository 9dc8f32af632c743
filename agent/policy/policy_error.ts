import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { Problem } from "./source_text.ts";

/** Thrown for an invalid policy. The message contains the first problem; {@linkcode problems} contains all, ordered by line. */
export class PolicyError extends RuntimeError {
  /** `source` names the policy in the message: the path of its file, or "of the request" for the policy in a spawn request. */
  constructor(readonly source: string, readonly problems: readonly Problem[], options?: ErrorOptions) {
    const more = problems.length > 1 ? ` (and ${problems.length - 1} more)` : "";
    super("invalid", `Cannot use policy "${source}": ${problemText(problems[0])}${more}`, options);
  }
}

/** Formats a problem for messages: `line 12, rules.max_latency_ms: must be a number`. */
export function problemText({ line, path, message }: Problem): string {
  const where = [...line === undefined ? [] : [`line ${line}`], ...path === "" ? [] : [path]].join(", ");
  return where === "" ? message : `${where}: ${message}`;
}
