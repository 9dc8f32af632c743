import assert from "node:assert/strict";
import { codeBlocks } from "../../support/documents.ts";

const PAGE = "docs/tutorial.md";

/** A command of the page, and the lines that it shows below it. */
export interface Example {
  command: string;
  lines: string[];
}

/** The commands of the tutorial, which a test takes in their order, and its Compose file. */
export class Page {
  readonly composeFile: string;
  readonly #examples: Example[];

  /** `adapt` replaces what a reader would, such as addresses. */
  constructor(adapt: (text: string) => string) {
    const blocks = codeBlocks(PAGE).map(({ language, text }) => ({ language, text: adapt(text) }));
    this.composeFile = blocks.find(({ language }) => language === "yaml")!.text;
    this.#examples = blocks.filter(({ language }) => language !== "yaml").flatMap(({ text }) =>
      text.replace(/ *\\\n */g, " ").split(/^\$ /m).slice(1).map((example) => {
        const [command, ...lines] = example.trimEnd().split("\n");
        return { command, lines };
      })
    );
  }

  /** Returns the next command, which must contain `part`. */
  next(part: string): Example {
    const example = this.#examples.shift();
    assert(example?.command.includes(part), `${PAGE} has "${example?.command}" in place of "${part}"`);
    return example!;
  }

  /** The commands that were not taken yet. */
  get rest(): string[] {
    return this.#examples.map(({ command }) => command);
  }
}

/** Returns the lines of an example that an output lacks. "…" stands for any text. */
export function missingLines({ lines }: Example, output: string): string[] {
  const printed = output.split("\n").map(generalized);
  return lines.filter((line) => {
    const pattern = new RegExp(`^${generalized(line).split("…").map(RegExp.escape).join(".*")}$`);
    return !printed.some((each) => pattern.test(each));
  });
}

/** Removes from a line what differs between runs: ids, numbers (also those of nodes), units of time and size, and the width of columns. */
function generalized(line: string): string {
  return line.replace(/\b[0-9a-f]{6,}\b/g, "0").replace(/\d+(\.\d+)?( ?(ms|s|min|m|h|d|[kKMG]i?B)\b)?/g, "0")
    .replaceAll("*", "").replace(/\s+/g, " ").trim();
}
