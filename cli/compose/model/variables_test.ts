import assert from "node:assert/strict";
import { interpolate, parseVariableFile } from "./variables.ts";
import { shellWords } from "../service/shell_words.ts";

// All results are those of compose-go 2.16.1.

const VARIABLES: Readonly<Record<string, string>> = { FOO: "foo", EMPTY: "" };
const lookup = (name: string) => VARIABLES[name];

Deno.test("variables are replaced as in Docker Compose", () => {
  for (
    const [text, expected] of [
      ["$FOO${FOO}-bar", "foofoo-bar"],
      ["${EMPTY-x}|${EMPTY:-x}|${EMPTY:+x}|${EMPTY+x}|${FOO:+x}", "|x||x|x"],
      ["${NO:-${NEITHER:-x}y}z", "xyz"],
      ["${NO:-a}b}", "ab}"],
      ["${NO:-{a}}", "{a}"],
      ["${FOO:+a$NO}", "a"],
      ["$$FOO $${FOO} $$$FOO ${NO:-$$x}", "$FOO ${FOO} $foo $x"],
      ["$1 a$ $ a $-x {{ x }}", "$1 a$ $ a $-x {{ x }}"],
      ["${EMPTY?reason}", ""],
    ]
  ) assert.equal(interpolate(text, lookup, { onMissing: () => {} }), expected, text);

  const missing: string[] = [];
  assert.equal(interpolate("$NO${FOO}", lookup, { onMissing: (name) => missing.push(name) }), "foo");
  assert.deepEqual(missing, ["NO"]);
});

Deno.test("invalid and required variables are refused with the reason", () => {
  for (
    const [text, reason] of [
      ["${FOO", "has no closing brace"],
      ["${}", "is not a valid variable"],
      ["${ FOO }", "is not a valid variable"],
      ["${FOO:bar}", "is not a valid variable"],
      ["${NO:?give ${FOO}}", "the variable NO is not set: give foo"],
      ["${EMPTY:?}", "the variable EMPTY is not set"],
      ["${NO:-".repeat(40) + "}".repeat(40), "more than 32 variables are nested"],
      ["${BIG}".repeat(20), "its variables make it longer than 1048576 characters"],
    ]
  ) {
    const find = (name: string) => name === "BIG" ? "x".repeat(100_000) : lookup(name);
    assert.throws(() => interpolate(text, find, { onMissing: () => {} }), {
      message: new RegExp(reason.replace(/[$()]/g, "\\$&")),
    });
  }
});

const FILE = `# comment
A=1
export B=2
C = 3
D="a b" # comment
E='$A x'
F=$A-\${B:-z}
G="$A\\n\\"q\\" \\$A"
H=x # comment
I=x#c
J=
FOO
K: yaml
L="two
lines"
M='two
lines'
N=it's $FOO
O=pa$$word
P=#secret
Q=a\t#b
`;

Deno.test("files with variables are read as in Docker Compose", () => {
  assert.deepEqual(Object.fromEntries(parseVariableFile(FILE, lookup)), {
    A: "1",
    B: "2",
    C: "3",
    D: "a b",
    E: "$A x",
    F: "1-2",
    G: '1\n"q" $A',
    H: "x",
    I: "x#c",
    J: "",
    FOO: "foo",
    K: "yaml",
    L: "two\nlines",
    M: "two\nlines",
    N: "it's foo",
    O: "pa$word",
    P: "#secret",
    Q: "a\t#b",
  });
  assert.throws(() => parseVariableFile("A=1\nB C=2", lookup), /^Error: line 2: "B C" is not the name/);
  assert.throws(() => parseVariableFile('A=1\n\nB="2', lookup), /^Error: line 3: a quote is not closed/);
});

Deno.test("a command in one text is split as by Docker Compose", () => {
  const text = `sh -c "echo 'a b' $X \\"q\\"" a\\ b '' c"d"'e' \\; x`;
  assert.deepEqual(shellWords(text).words, ["sh", "-c", "echo 'a b' $X \"q\"", "a b", "", "cde", ";", "x"]);
  const rows: [string, string[], string?][] = [
    [String.raw`"x\ny\tz\.w" '\n'`, ["x\ny\tz.w", "\\n"]],
    ["$(b c; d) `e f|g` #h a\u00a0b", ["$(b c; d)", "`e f|g`", "#h", "a\u00a0b"]],
    ["a 2>&1 'b", ["a"], ">"],
    ["a 10s>x", ["a", "10s"], ">"],
    ["a 2<x", ["a", "2"], "<"],
    ["http://x?a=1&b=2 c", ["http://x?a=1"], "&"],
  ];
  for (const [text, words, operator] of rows) assert.deepEqual(shellWords(text), { words, operator });
  assert.throws(() => shellWords("a 'b"), /a quote is not closed/);
});
