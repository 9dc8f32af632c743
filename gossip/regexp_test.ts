import assert from "node:assert/strict";
import { compileRegExp, RegExpError } from "./regexp.ts";
import { assertEnds } from "../tests/support/deadline.ts";

const CASES: [expr: string, text: string, matches: boolean][] = [
  ["", "", true],
  ["^web$", "web", true],
  ["^web$", "webs", false],
  ["web|db", "my-db", true],
  ["^(?:a|b)+c{2,3}$", "ababcccc", false],
  ["(?i:w)EB", "wEB", true],
  ["[[:digit:]]{3}", "ab123", true],
  ["\\Afoo\\z", "foo", true],
  ["(?P<x>a)b", "ab", true],
  ["a{,2}", "a{,2}", true],
  ["\\Q.*\\E", "ab", false],
  ["a.c", "a\nc", false],
  ["^\\pL+$", "zürich", true],
  ["^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$", "01234567-89ab-cdef-0123-456789abcdef", true],
];

Deno.test("expressions match anywhere in a text, with Go's syntax", () => {
  for (const [expr, text, matches] of CASES) {
    assert.equal(compileRegExp(expr).test(text), matches, `${expr} on ${text}`);
  }
});

Deno.test("invalid expressions are refused", () => {
  for (const expr of ["(", ")", "[", "*", "a**", "{1,2}", "(?=a)", "\\1", "a{2000}", "[z-a]", "\\"]) {
    assert.throws(() => compileRegExp(expr), RegExpError, expr);
  }
  assert.throws(() => compileRegExp("(".repeat(1_000) + "a" + ")".repeat(1_000)), RegExpError);
});

Deno.test("expressions with large programs are refused before they are compiled", () => {
  const tooLarge = { name: "RegExpError", message: "expression is too large" };
  for (
    const expr of ["a{900}".repeat(5), "((a{9}b){9}c){90}", "(a{90})\\Q\\E{90}", "[\\pL\\PN]".repeat(21)]
  ) {
    assert.throws(() => compileRegExp(expr), tooLarge, expr);
  }
});

Deno.test("matching does not backtrack", () => {
  const matches = () => compileRegExp("^(a+)+$").test("a".repeat(500) + "b");
  assert.equal(assertEnds(matches, "the match"), false);
});
