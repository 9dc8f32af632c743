import { formatLines } from "../../../output/mod.ts";

/** One section of the single confirmation prompt that a deployment shows. */
export interface Paragraph {
  /**
   * The text of this section of the confirmation prompt, in complete lines. Lines that need the user's
   * consent begin with `!`.
   */
  text: string;
  needsConsent: boolean;
  /** The values of `--grant` that together give this consent. If absent, only `--yes` gives it in advance. */
  grants?: readonly string[];
  /** Sentences that apply to several items or projects. Each is printed only once, after all paragraphs. */
  general?: readonly string[];
  /** Whether the user's consent to this section applies only to this deployment, and is not remembered. */
  isOnce?: boolean;
  /**
   * An alternative to `--yes`, suggested in the error if there is no terminal. For example, "-p NAME selects
   * the application".
   */
  alternative?: string;
}

/** Joins the paragraphs of a deployment plan into the text to print. */
export function textOf(paragraphs: readonly Paragraph[]): string {
  const general = new Set(paragraphs.flatMap(({ general = [] }) => general));
  const markedFirst = [...general].sort((a, b) => Number(b.startsWith("!")) - Number(a.startsWith("!")));
  return paragraphs.map(({ text }) => text).join("") + formatLines(markedFirst);
}
