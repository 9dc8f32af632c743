import assert from "node:assert/strict";
import { allowsName } from "./domains.ts";

Deno.test("a domain allows its own name, and a wildcard the names below it", () => {
  const allows = (name: string) => allowsName(["pypi.org", "*.example.com"], name);
  const allowed = ["pypi.org", "a.example.com", "a.b.example.com", "_a-1.example.com"];
  const others = ["a.pypi.org", "mypypi.org", "pypi.org.test", "example.com", "aexample.com", "org", ""];
  const malformed = ["*.example.com", ".example.com", "a b.example.com", `${"a".repeat(64)}.example.com`];
  assert.deepEqual([...allowed, ...others, ...malformed].filter(allows), allowed);
});
