import type { Io } from "../../../io.ts";
import { printable } from "../../../output/mod.ts";
import { isWarning, MAX_ACTIONS, mergeNotes, type Note } from "../../../output/notes.ts";

export interface NotePrinterOptions {
  io: Pick<Io, "err" | "readTextFile" | "writePrivateFile">;
  /** Whether every note is printed, each on its own line. */
  isVerbose?: boolean;
  /** File with the notes that the user has seen in earlier deployments. Without one, all notes are new. */
  memoryFile?: string;
  /** Whether the cluster has a single node. Notes marked `isForClusters` are then omitted. */
  isOnlyNode?: boolean;
}

/**
 * Prints the notes of one command to standard error. Depending on its kind, a note may be shown only with
 * `--verbose`; the printer counts the notes that it omits.
 */
export class NotePrinter {
  readonly #options: NotePrinterOptions;
  /**
   * The notes that the user has already seen at the last successful deployment, in full or as a count. Stored
   * as a JSON array of their digests.
   */
  readonly #before: string;
  readonly #all: Note[] = [];
  /**
   * Notes of the kind `action` that were omitted because of `MAX_ACTIONS`. They are not marked as seen, so a
   * later deployment prints them.
   */
  readonly #deferred = new Set<Note>();
  #printedActions = 0;
  readonly #endings: (() => Promise<void>)[] = [];
  /**
   * Counts of the notes omitted since the last summary. `answered` counts warnings that the user has seen
   * before.
   */
  #omitted = { answered: 0, actions: 0, details: 0 };

  constructor(options: NotePrinterOptions) {
    this.#options = options;
    try {
      this.#before = options.memoryFile === undefined ? "[]" : options.io.readTextFile(options.memoryFile);
    } catch {
      this.#before = "[]"; // If the file of previously printed notes cannot be read, treat all notes as new.
    }
  }

  /** Every note that was given to {@linkcode print}. */
  get all(): readonly Note[] {
    return this.#all;
  }

  async print(given: readonly Note[]): Promise<void> {
    const notes = given.filter(({ isForClusters }) => !(isForClusters && this.#options.isOnlyNode));
    this.#all.push(...notes);
    const shown = this.#options.isVerbose
      ? notes
      : this.#select(notes, await Promise.all(notes.map(digestOf)));
    const lines = shown.map(({ kind, text }) => `${isWarning(kind) ? "warning" : "note"}: ${text}\n`);
    if (lines.length > 0) await this.#options.io.err(lines.join(""));
  }

  /**
   * Schedules `print`, which prints the command's result, to run after the summary of the deployment's notes.
   * This keeps the result last in the output.
   */
  endWith(print: () => Promise<void>): void {
    this.#endings.push(print);
  }

  /**
   * Prints a line that says how many more warnings and notes `--verbose` would have shown since the last
   * call. Prints no such line if there are none.
   */
  async summarize(): Promise<void> {
    const { answered, actions, details } = this.#omitted;
    this.#omitted = { answered: 0, actions: 0, details: 0 };
    const count = (number: number) => number === 1 ? "1 note that needs" : `${number} notes that need`;
    const parts = [
      answered > 0 && `${answered === 1 ? "1 warning" : `${answered} warnings`} that you have seen before`,
      actions > 0 && `${count(actions)} attention`,
      details > 0 && `${count(details)} no action`,
    ].filter(Boolean);
    if (parts.length > 0) await this.#options.io.err(`--verbose also shows ${parts.join(", and ")}\n`);
    for (const print of this.#endings.splice(0)) await print();
  }

  /**
   * Stores which notes the user has seen, so that the next deployment does not repeat them. Prints a warning
   * if that fails.
   */
  async remember(): Promise<void> {
    const { io, memoryFile } = this.#options;
    const seen = this.#all.filter((note) => !this.#deferred.has(note));
    const text = JSON.stringify([...new Set(await Promise.all(seen.map(digestOf)))]);
    if (memoryFile === undefined || text === this.#before) return;
    try {
      await io.writePrivateFile(memoryFile, text);
    } catch (error) {
      const reason = printable((error as Error).message);
      await io.err(`warning: cannot save these notes, so the next deploy repeats them: ${reason}\n`);
    }
  }

  /**
   * Selects the deployment's notes (hints and warnings for the user) to print without `--verbose`, and puts
   * the warnings last. The omitted notes are only counted.
   */
  #select(notes: readonly Note[], digests: readonly string[]): Note[] {
    const due = notes.filter((note, at) => note.kind === "problem" || !this.#before.includes(digests[at]));
    this.#omitted.answered +=
      mergeNotes(notes.filter((note) => note.kind === "warning" && !due.includes(note))).length;
    const merged = mergeNotes(due.filter(({ kind }) => kind !== "detail"));
    const actions = merged.filter(({ kind }) => kind === "action");
    const deferred = actions.splice(MAX_ACTIONS - this.#printedActions).flatMap(({ notes }) => notes);
    this.#printedActions += actions.length;
    for (const note of deferred) this.#deferred.add(note);
    this.#omitted.actions += deferred.length;
    this.#omitted.details += due.filter(({ kind }) => kind === "detail").length;
    return [...actions, ...merged.filter(({ kind }) => isWarning(kind))];
  }
}

/** Hashes without `node:crypto`, which takes long to load. */
async function digestOf({ text, gist = text }: Note): Promise<string> {
  // Leave out the line and column, which can change while the note's meaning stays the same.
  const bytes = new TextEncoder().encode(gist.replace(/:\d+:\d+/, ""));
  return new Uint8Array(await crypto.subtle.digest("SHA-256", bytes)).toHex();
}
