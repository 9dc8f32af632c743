import { printable } from "../output/printable.ts";
import { positionOf, type Value } from "./value.ts";

/** Maximum length of a note. */
const MAX_LENGTH = 1_000;

/** Collects notes for the user about an application, without duplicates. */
export class Notes {
  readonly #texts = new Set<string>();

  /** Adds a note about a value, with its file, line, column and key. */
  add(value: Value, text: string): void {
    this.#texts.add(`${positionOf(value)}: ${printable(`${value.path}: ${text}`, MAX_LENGTH)}`);
  }

  /** Adds a note about the whole application, without a position. */
  addText(text: string): void {
    this.#texts.add(text);
  }

  get texts(): string[] {
    return [...this.#texts];
  }
}
