import assert from "node:assert/strict";
import { readDocument } from "./support/documents.ts";
import { readRegister } from "./support/registers.ts";

/** An entry of rules.yaml, whose head explains the fields. */
interface Rule {
  rule: string;
  tests: { name: string; file: string }[];
}

const RULES = readRegister<Rule>("tests/rules.yaml");

Deno.test("each rule of the register has tests that exist", () => {
  assert.ok(RULES.length > 40, `${RULES.length}`);
  for (const { rule, tests } of RULES) {
    assert.ok(tests.length > 0, rule);
    for (const { name, file } of tests) {
      assert.ok(file.endsWith("_test.ts"), file);
      assert.ok(readDocument(file).includes(`Deno.test("${name}"`), `${file}: ${name}`);
    }
  }
});

Deno.test("each part of rules 1 to 9 in docs/development/rules.md has a test named after it", () => {
  const page = readDocument("docs/development/rules.md");
  const parts: string[] = page.match(/(?<=^- \*\*)\d[a-z]?(?=\.\*\* )/gm) ?? [];
  assert.ok(parts.length >= 30, `${parts.length}`);
  assert.equal([...new Set(parts.map((part) => part[0]))].join(""), "123456789");
  for (const part of parts) {
    const first = RULES.find(({ rule }) => rule === part)?.tests[0].name;
    assert.ok(first?.startsWith(`rule ${part}: `), `rule ${part}: ${first}`);
  }
  const numbered = RULES.map(({ rule }) => rule).filter((rule) => /^\d[a-z]$/.test(rule));
  assert.deepEqual(numbered.filter((rule) => !parts.includes(rule)), []);
});
