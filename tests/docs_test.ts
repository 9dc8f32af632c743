import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { buildProgram } from "../cli/commands/mod.ts";
import { helpKeyOf } from "../cli/commands/option_groups.ts";
import { shellWords } from "../cli/compose/service/shell_words.ts";
import { denoIo } from "../cli/io.ts";
import { versionInfo } from "../cli/version.ts";
import { commandReference } from "../tools/command_reference.ts";
import { commandsOf, documentsIn, readDocument } from "./support/documents.ts";

const PAGES = ["", "docs/", "docs/guides/", "docs/reference/", "docs/explanations/", "docs/development/"]
  .flatMap(documentsIn);

Deno.test("docs/reference/commands.md is generated from the present commands", () => {
  assert(
    readDocument("docs/reference/commands.md") === commandReference(),
    'docs/reference/commands.md is stale: run "deno task gen:commands"',
  );
});

Deno.test("the command reference has each command with its flags, and no version", () => {
  const page = commandReference();
  const [shared] = page.split("\n## agent\n");
  const sections = page.split(/^#+ /m);
  const check = (command: CommandUnknownOpts) => {
    const section = sections.find((text) => text.startsWith(`${helpKeyOf(command)}\n`));
    assert(section !== undefined, helpKeyOf(command));
    const words = new Set((shared + section).match(/[\w-]+/g));
    const missing = command.options.filter(({ long, hidden }) => !hidden && !words.has(long!));
    assert.deepEqual(missing.map(({ long }) => `${helpKeyOf(command)} ${long}`), []);
    subcommandsOf(command).forEach(check);
  };
  const subcommandsOf = (command: CommandUnknownOpts) =>
    command.createHelp().visibleCommands(command).filter((child) => child.name() !== "help");
  subcommandsOf(buildProgram(denoIo(), () => {})).forEach(check);
  assert(!page.includes(versionInfo().version));
});

Deno.test("the command lines in the documentation have valid flags and arguments", async () => {
  const lines = PAGES.flatMap(commandsOf).flatMap((command) =>
    /(?:^|sudo |\| |=\S+ )(?:\.\/)?hypercore (.*)/.exec(command)?.[1] ?? []
  );
  assert(lines.length > 100, `${lines.length}`);
  assert.deepEqual((await Promise.all(lines.map(usageErrors))).flat(), []);
  for (const line of ["sprawn", "spawn --nmae web", "spawn -p eighty", "node add"]) {
    assert.equal((await usageErrors(line)).length, 1, line);
  }
});

Deno.test("tools/README.md names each tool", () => {
  const index = Deno.readTextFileSync("tools/README.md");
  const names = Array.from(Deno.readDirSync("tools"), ({ name }) => name);
  assert.deepEqual(names.filter((name) => !index.includes(`\`${name}`)), ["README.md"]);
});

Deno.test("links lead to existing headings, and pictures exist", () => {
  const wrong = PAGES.flatMap((page) => {
    const text = readDocument(page),
      beside = (file: string) => file === "" ? page : join(dirname(page), file);
    for (const [, file] of text.matchAll(/<img src="([^"]+)"/g)) readDocument(beside(file));
    return [...text.matchAll(/\]\(([\w./-]*)#([^)]+)\)/g)]
      .filter(([, file, anchor]) => !anchorsOf(beside(file)).includes(anchor)).map(([link]) =>
        `${page}: ${link}`
      );
  });
  assert.deepEqual(wrong, []);
});

Deno.test("each guide links a term of the glossary where it first uses the term", () => {
  const terms = readDocument("docs/glossary.md").toLowerCase().match(/(?<=^### ).*/gm)!;
  const unlinked = ["docs/tutorial.md", ...documentsIn("docs/guides/")].flatMap((page) =>
    terms.filter((term) => isFirstUseUnlinked(term, readDocument(page))).map((term) => `${page}: ${term}`)
  );
  assert.deepEqual(unlinked, []);
  assert(isFirstUseUnlinked("node", "Two nodes. A [node](../glossary.md#node)."));
  assert(!isFirstUseUnlinked("node", "# Nodes\n`node list` lists the [nodes](../glossary.md#node)."));
});

/** Parses a command line without running it, and returns its error, if any. */
async function usageErrors(line: string): Promise<string[]> {
  const contexts = JSON.stringify({ contexts: { shop: {} } });
  const program = buildProgram({ ...denoIo(), env: () => undefined, readTextFile: () => contexts }, () => {});
  const silence = (command: CommandUnknownOpts) => {
    command.exitOverride().configureOutput({ writeErr() {} });
    if (command !== program) command.action(() => {});
    command.commands.forEach(silence);
  };
  silence(program);
  try {
    await program.parseAsync(shellWords(line.replace("TOKEN@", "").replace(/ …$/, "")).words, {
      from: "user",
    });
    return [];
  } catch (error) {
    return [`${line}: ${(error as Error).message}`];
  }
}

/**
 * Returns whether a Markdown text uses a lower-case term of the glossary before it links to that term.
 * Code, headings, quoted output and the texts of other links do not count as uses.
 */
function isFirstUseUnlinked(term: string, text: string): boolean {
  const [beforeLink] = text.split(`glossary.md#${term.replaceAll(" ", "-")})`);
  const prose = beforeLink.replace(/^ *```[^]*?^ *```$|^#.*|\[[^\]]*\]\([^)]*|`[^`]*`|"[^"\n]*"/gm, "-");
  return new RegExp(`\\b${term.replace(/y$/, "(y|ies)")}(s|ed)?\\b`, "i").test(prose);
}

/** Returns the anchors that GitHub gives to the headings of a page. */
function anchorsOf(page: string): string[] {
  const headings = readDocument(page).match(/(?<=^#+ ).*/gm) ?? [];
  return headings.map((heading) => heading.toLowerCase().replace(/[^\p{L}\d _-]/gu, "").replaceAll(" ", "-"));
}
