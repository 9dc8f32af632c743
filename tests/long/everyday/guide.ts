import assert from "node:assert/strict";
import { codeBlocks } from "../../support/documents.ts";

const PAGE = "docs/guides/everyday.md";

/** The code blocks of the guide, with the addresses of the test's machines. */
export class Guide {
  readonly #blocks = codeBlocks(PAGE).map(({ text }) => unindented(text).replaceAll("10.0.0.", "10.77.0."));
  readonly #unused = new Set(this.#blocks);

  /** Returns the only block that contains `part`. */
  block(part: string): string {
    const found = this.#blocks.filter((text) => text.includes(part));
    assert.equal(found.length, 1, `${PAGE} has ${found.length} blocks with "${part}"`);
    this.#unused.delete(found[0]);
    return found[0];
  }

  /** The blocks that nobody has asked for. */
  get unused(): string[] {
    return [...this.#unused];
  }
}

/** Returns a text after the changes of a block in which each removed line is followed by its replacement. */
export function edited(text: string, diff: string): string {
  for (const [, before, after] of diff.matchAll(/^-(.*\n)\+(.*\n)/gm)) {
    assert(text.includes(`\n${before}`), `the file lacks the line ${before}`);
    text = text.replace(`\n${before}`, `\n${after}`);
  }
  return text;
}

/** Removes the indentation that a block has inside a list. */
function unindented(text: string): string {
  return text.replace(new RegExp(`^${/^ */.exec(text)![0]}`, "gm"), "");
}
