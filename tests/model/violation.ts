/** The three rules in docs/development/testing.md. */
export type Rule = "one writer" | "expected data" | "working site";

/** A breach of a rule. */
export class Violation extends Error {
  /** What stays the same when the same fault occurs in another sequence. */
  readonly kind: string;

  constructor(rule: Rule, symptom: string, details?: string) {
    const kind = `rule "${rule}": ${symptom}`;
    super(details === undefined ? kind : `${kind}: ${details}`);
    this.kind = kind;
  }
}
