import assert from "node:assert/strict";
import { buildProgram } from "../cli/commands/mod.ts";

interface CommandTree {
  name(): string;
  options: readonly { long?: string; hidden: boolean }[];
  commands: readonly CommandTree[];
}

Deno.test("docs/commands.md lists each command and flag", () => {
  const page = Deno.readTextFileSync(new URL("../docs/commands.md", import.meta.url));
  const words = new Set(page.match(/[\w-]+/g));
  const program = buildProgram({} as Parameters<typeof buildProgram>[0], () => {});
  assert.deepEqual([...namesIn(program as unknown as CommandTree)].filter((name) => !words.has(name)), []);
});

function* namesIn(command: CommandTree): Generator<string> {
  for (const { long, hidden } of command.options) {
    if (long !== undefined && !hidden) yield long;
  }
  for (const child of command.commands) {
    yield child.name();
    yield* namesIn(child);
  }
}
