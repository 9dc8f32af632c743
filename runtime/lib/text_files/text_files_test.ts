import assert from "node:assert/strict";
import { bareToken, normalizePem, withoutLineEnd } from "./credentials.ts";
import { parseJsonFile } from "./json.ts";
import { parseToml } from "./toml.ts";

Deno.test("a mistake in JSON is reported with its line, and is not quoted", () => {
  const members = ['"a": "one"', '"b": [1, "t\\"wo"]', '"c": null'];
  for (const mistake of ['"p": secret', "'p': 1", '"p": "se\tcret"', '"p": "secret', '"p" 1', "// secret"]) {
    for (const end of ["\n", "\r\n", "\r"]) {
      for (const index of members.keys()) {
        const text = `{${end}${members.toSpliced(index, 0, mistake).join(`,${end}`)}${end}}`;
        assert.throws(
          () => parseJsonFile(text),
          { message: `line ${index + 2}: it is not valid JSON` },
          text,
        );
      }
    }
  }
  assert.throws(() => parseJsonFile(""), { line: 1 });
});

Deno.test("TOML may have undecoded bytes only in comments", () => {
  assert.deepEqual({ ...parseToml('# \uFFFD\na = "\\uFFFD" # \uFFFD') }, { a: "\uFFFD" });
  for (
    const text of ['#\n\na = "\uFFFD"', 'a = """\n\n\uFFFD"""', '[t]\na = [\n"\uFFFD"]', "#\n\n\uFFFD = 1"]
  ) {
    assert.throws(() => parseToml(text), /line 3: .* not valid UTF-8/, text);
  }
});

Deno.test("a password keeps its spaces, and loses its mark and line ends", () => {
  assert.equal(withoutLineEnd("\uFEFF pass word \r\r\n\n"), " pass word ");
});

Deno.test("a damaged token is rejected with the cause", () => {
  assert.throws(() => bareToken("first\nsecond"), /line break in its middle/);
  assert.throws(() => bareToken("\uFFFD\uFFFDtoken"), /not printable ASCII/);
});

Deno.test("certificates that were joined or indented become plain PEM", () => {
  const pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
  const marked = `\uFEFF${pem.replaceAll("\n", "\r\n")}`;
  for (const first of [pem, pem.trim(), marked, marked.trimEnd(), pem.replace(/^(?=.)/gm, "  ")]) {
    for (const second of [pem, marked]) assert.equal(normalizePem(first + second), pem + pem);
  }
});
