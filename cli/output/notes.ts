/**
 * How much a note matters, which decides when it is printed:
 *
 * - `problem`: something that the user asks for does not work now, or this deployment puts data at risk. Every deployment prints it.
 * - `warning`: data is at stake as long as the files stay as they are. Who deploys them has answered it, so it is printed until a
 *   deployment with it has succeeded. Later ones only count it.
 * - `exposure`: something becomes reachable or privileged, so the user must get the chance to object. It is never left for `--verbose`,
 *   and is printed until a deployment with it has succeeded.
 * - `action`: the application may not work until the user acts. It is printed as long as an exposure, but at most
 *   {@linkcode MAX_ACTIONS} at a time.
 * - `detail`: nothing needs to be done. Only `--verbose` prints it.
 */
export type NoteKind = "problem" | "warning" | "exposure" | "action" | "detail";

/** Maximum number of notes of the kind `action` that one command prints. */
export const MAX_ACTIONS = 5;
/** Maximum number of subjects that a merged note names, unless it is a warning. */
const MAX_SUBJECTS = 8;

/** Something that a command tells the user besides its result. Its texts are safe to print. */
export interface Note {
  kind: NoteKind;
  text: string;
  merging?: Merging;
  /** Whether a deployment to a single node omits it. */
  isForClusters?: boolean;
}

/** How a note becomes one sentence with those that say the same about other subjects. */
export interface Merging {
  subject: string;
  /** Returns the sentence for a list of several subjects. Notes merge if their sentences are equal. */
  sentence(subjects: string): string;
}

/** A line for the user, and the notes for which it stands. */
export interface MergedNote extends Note {
  notes: readonly Note[];
}

/** Merges notes that repeat, in the order of their first ones. A warning names all its subjects. */
export function mergeNotes(notes: readonly Note[]): MergedNote[] {
  const groups = Map.groupBy(notes, ({ kind, text, merging }) => `${kind} ${merging?.sentence("") ?? text}`);
  return Array.from(groups.values(), (group) => {
    const [{ kind, text, merging }] = group;
    const subjects = [...new Set(group.map((each) => each.merging?.subject ?? ""))];
    if (merging === undefined || subjects.length === 1) return { kind, text, notes: group };
    const named = isWarning(kind) ? subjects : subjects.slice(0, MAX_SUBJECTS);
    const more = subjects.length - named.length;
    const list = named.join(", ") + (more > 0 ? ` and ${more} more (see --verbose)` : "");
    return { kind, text: merging.sentence(list), notes: group };
  });
}

/** Reports whether notes of a kind are printed as warnings, whatever their number. */
export function isWarning(kind: NoteKind): boolean {
  return kind === "problem" || kind === "warning" || kind === "exposure";
}
