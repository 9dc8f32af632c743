/**
 * The importance of a note, which decides when it is printed:
 *
 * - `problem`: something that the user asked for does not work, or this deployment puts data at risk. Every
 *   deployment prints it.
 * - `warning`: data is at risk as long as the Compose files stay as they are. Deploying them acknowledges the
 *   risk, so it is printed until a deployment with it has succeeded. Later deployments only count it.
 * - `exposure`: something becomes reachable or privileged, so the user must get a chance to object. It is
 *   printed, even without `--verbose`, until a deployment with it has succeeded.
 * - `action`: the application may not work until the user acts. It is printed like an exposure, but at most
 *   {@linkcode MAX_ACTIONS} at a time.
 * - `detail`: nothing needs to be done. Only `--verbose` prints it.
 */
export type NoteKind = "problem" | "warning" | "exposure" | "action" | "detail";

/** Maximum number of notes of the kind `action` that one command prints. */
export const MAX_ACTIONS = 5;
/**
 * When notes that say the same about different subjects are merged into one sentence, the maximum number of
 * subjects that it lists. Does not apply to warnings.
 */
const MAX_SUBJECTS = 8;

/** Something that a command tells the user besides its result. Its texts are safe to print. */
export interface Note {
  kind: NoteKind;
  text: string;
  /** The text without the figures that change by themselves. A deploy shows a note with the same gist only once. */
  gist?: string;
  merging?: Merging;
  /** Whether the note is omitted when the cluster has only one node. */
  isForClusters?: boolean;
}

/** How a note is merged into one sentence with notes that say the same about other subjects. */
export interface Merging {
  subject: string;
  /**
   * Returns the note's sentence, with `subjects` as the list of things that it is about. Two notes are merged
   * if they yield the same sentence for the same `subjects`.
   */
  sentence(subjects: string): string;
}

/** One line of output that combines several notes. `notes` are the original notes. */
export interface MergedNote extends Note {
  notes: readonly Note[];
}

/**
 * Merges notes that say the same about different subjects, in order of first occurrence. A merged warning
 * always lists all its subjects.
 */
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

/** Whether notes of a kind are printed as warnings, which are never limited in number. */
export function isWarning(kind: NoteKind): boolean {
  return kind === "problem" || kind === "warning" || kind === "exposure";
}
