import assert from "node:assert/strict";
import { documentsIn, readDocument } from "../support/documents.ts";
import { CLAIMS } from "./claims.ts";

const README = readDocument("README.md");

Deno.test("each claim quotes the README, and names an existing test", () => {
  const prose = README.replaceAll("\n", " ");
  for (const { words, test, file } of CLAIMS) {
    assert(prose.includes(words), `the README lacks "${words}"`);
    assert(readDocument(file).includes(test), `${file} lacks "${test}"`);
  }
});

Deno.test("the README's times, sizes and commit rates are those of the benchmarks' page", () => {
  const measured = readDocument("docs/development/benchmarks.md");
  for (const [figure] of README.matchAll(/\| \d[\d.,]* /g)) assert(measured.includes(figure), figure);
  const [cost] = /^\*\*Each commit waits.*/m.exec(README)!;
  for (const [rate] of cost.matchAll(/(\d+,)?\d{3}/g)) assert(measured.includes(` ${rate} `), rate);
});

Deno.test("the README's closing table links each page of the manual, and no other", () => {
  const table = README.slice(README.indexOf("## Documentation"));
  const linked = table.match(/(?<=\]\()docs\/[\w/-]+\.md(?=\))/g)!;
  const pages = ["docs/", "docs/guides/", "docs/reference/", "docs/explanations/", "docs/development/"]
    .flatMap(documentsIn);
  assert.deepEqual(linked.toSorted(), pages.toSorted());
});
