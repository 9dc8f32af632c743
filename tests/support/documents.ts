const ROOT = new URL("../../", import.meta.url).pathname;

/** Returns the text of a file, by its path in the repository. */
export function readDocument(path: string): string {
  return Deno.readTextFileSync(ROOT + path);
}

/** Returns the paths of the Markdown files in a folder of the repository, which is empty or ends with a slash. */
export function documentsIn(directory: string): string[] {
  return [...Deno.readDirSync(ROOT + directory)].map(({ name }) => directory + name).filter((path) =>
    path.endsWith(".md")
  );
}

/** Returns the fenced code blocks of a Markdown file. */
export function codeBlocks(path: string): { language: string; text: string }[] {
  return Array.from(
    readDocument(path).matchAll(/^ *```(\w*)\n([^]*?)^ *```$/gm),
    ([, language, text]) => ({ language, text }),
  );
}

/** Returns the text of the first code block of a Markdown file that contains `part`. Throws if there is none. */
export function blockWith(path: string, part: string): string {
  const block = codeBlocks(path).find(({ text }) => text.includes(part));
  if (block === undefined) throw new Error(`${path} has no code block with "${part}"`);
  return block.text;
}

/** Returns the shell commands of a Markdown file without comments: the lines of `sh` blocks, and those after a prompt in others. */
export function commandsOf(path: string): string[] {
  return codeBlocks(path).flatMap(({ language, text }) =>
    text.replace(/ *\\\n */g, " ").match(language === "sh" ? /^.+/gm : /(?<=^ *\$ ).+/gm) ?? []
  ).map((line) => line.replace(/(^| )# .*/, "").trim()).filter((line) => line !== "");
}
