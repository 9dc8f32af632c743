import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { commandLine } from "./command_line.ts";

/** Parts of words: each ASCII character except NUL, shell syntax, and visible and invisible characters of Unicode. */
const PARTS = [
  ...Array.from({ length: 127 }, (_, code) => String.fromCharCode(code + 1)),
  ...["'", "''", '"', "\\", "\n", " ", "$(echo run)", "`echo run`", "$HOME", "~/", "{a,b}", "/*", "%s"],
  ...["é", "名", "😀", "\u0085", "\u00a0", "\u2028", "\u202e"],
];

Deno.test("plain words get no quotes, and lists may be empty", () => {
  const plain = ["shop/web.1", "n1:7946", "every=1h", "redis@sha256:ab", "hc+", "a,b", "/srv/müller"];
  assert.equal(
    commandLine`hypercore ${plain} ${[]} --copies ${2}`,
    `hypercore ${plain.join(" ")} --copies 2`,
  );
  assert.equal(commandLine`ls ${"a b"}/${"c"} ${""} ${"=ls"} | wc`, "ls 'a b'/c '' '=ls' | wc");
});

for (const shell of ["sh", "bash"]) {
  Deno.test(`random words reach a program unchanged through ${shell}`, async () => {
    const random = seededRandom(1);
    const word = () => Array.from({ length: random.int(7) }, () => PARTS[random.int(PARTS.length)]).join("");
    const cases = Array.from({ length: 500 }, () => {
      const [one, left, right] = [word(), word(), word()];
      const list = Array.from({ length: random.int(4) }, word);
      const line = commandLine`printf '%s\\0' ${one} ${list} --to=${left}:${right}`;
      return { line, words: [one, ...list, `--to=${left}:${right}`] };
    });
    const script = cases.map(({ line }) => line).join("\n");
    assert.doesNotMatch(script.replaceAll("\n", ""), /[\p{Cc}\p{Cf}]/u, "a terminal shows the whole command");
    const { stdout, stderr } = await new Deno.Command(shell, { args: ["-c", script] }).output();
    assert.equal(new TextDecoder().decode(stderr), "");
    assert.deepEqual(new TextDecoder().decode(stdout).split("\0"), [
      ...cases.flatMap(({ words }) => words),
      "",
    ]);
  });
}
