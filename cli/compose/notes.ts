import { printable } from "../output/mod.ts";
import type { Merging, Note, NoteKind } from "../output/notes.ts";
import { positionOf, type Value } from "./value.ts";

/** Maximum length of a note for the user about a value in a Compose file. */
const MAX_LENGTH = 1_000;

/**
 * The text of a note for the user about a value in a Compose file. If several values have the same plain
 * string as their note, it is printed once, after a list of their keys.
 */
export type Wording = string | Merging & Pick<Note, "text">;

/**
 * Collects the notes about an application, without duplicates. Each method adds one {@linkcode NoteKind}.
 * Each prefixes the note with the value's file, line, column and key.
 */
export class Notes {
  readonly #notes = new Map<string, Note>();

  warning(value: Value, wording: Wording): void {
    this.add(noteOf("warning", value, wording));
  }

  exposure(value: Value, wording: Wording): void {
    this.add(noteOf("exposure", value, wording));
  }

  action(value: Value, wording: Wording): void {
    this.add(noteOf("action", value, wording));
  }

  detail(value: Value, wording: Wording): void {
    this.add(noteOf("detail", value, wording));
  }

  /** Adds a note about the whole application, without a position. */
  add(note: Note): void {
    this.#notes.set(note.text, note);
  }

  /**
   * Removes the note with this text about a value in the Compose file. Does nothing if there is no such note.
   */
  withdraw(value: Value, text: string): void {
    this.#notes.delete(lineOf(value, text));
  }

  get all(): Note[] {
    return [...this.#notes.values()];
  }
}

function noteOf(kind: NoteKind, value: Value, wording: Wording): Note {
  const { text, subject, sentence } = typeof wording === "string"
    ? { text: wording, subject: value.path, sentence: (keys: string) => `${keys}: ${wording}` }
    : wording;
  const merging = {
    subject: printable(subject, MAX_LENGTH),
    sentence: (subjects: string) => printable(sentence(subjects), Infinity),
  };
  return {
    kind,
    text: lineOf(value, text),
    merging,
  };
}

function lineOf(value: Value, text: string): string {
  return `${positionOf(value)}: ${printable(`${value.path}: ${text}`, MAX_LENGTH)}`;
}
