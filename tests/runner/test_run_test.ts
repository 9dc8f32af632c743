import assert from "node:assert/strict";
import { TestRun } from "./test_run.ts";

/** Runs one job with a test file per source text, and then diagnoses it. Returns all that is printed. */
async function outputOf(...sources: string[]): Promise<string> {
  const logDir = await Deno.makeTempDir({ prefix: "hc-runner-" }), lines: string[] = [];
  try {
    const files = sources.map((_, index) => `${logDir}/${index}_test.ts`);
    files.forEach((file, index) => Deno.writeTextFileSync(file, sources[index]));
    const run = new TestRun({
      logDir,
      print: (text) => lines.push(text),
      signal: new AbortController().signal,
    });
    await run.stage("tests", { jobs: [{ files }], concurrency: { min: 1, max: 1 } });
    await run.diagnoseAlone();
    run.report();
    return lines.join("\n");
  } finally {
    await Deno.remove(logDir, { recursive: true });
  }
}

Deno.test("a test that fails twice is printed in full, and counted once", async () => {
  const output = await outputOf(
    'Deno.test("a", () => {}); Deno.test.ignore("b", () => {});',
    'Deno.test("c", () => { throw new Error("the reason"); });',
  );
  assert.match(output, /^FAILED: \S+0_test.ts and 1 more\n.*the reason.*\n1 passed, 1 failed, 1 skipped$/ms);
  assert.doesNotMatch(output, /FLAKY/);
  assert.match(output, /1\/1 \S+0_test.ts and 1 more: \d+ CPU s in \d+ s$/m);
});

Deno.test("a file that passes only alone is named as flaky, and fails the run", async () => {
  const output = await outputOf(
    'Deno.test("a", () => { globalThis.isDisturbed = true; });',
    'Deno.test("b", () => { if (globalThis.isDisturbed) throw new Error("disturbed"); });',
  );
  assert.match(output, /Error: disturbed.*^FLAKY: \S+1_test.ts [^\n]*\n1 passed, 1 failed, 0 skipped$/ms);
});

Deno.test("a process that ends before its summary has failed", async () => {
  assert.match(await outputOf('Deno.kill(Deno.pid, "SIGKILL");'), /\n0 passed, 1 failed, 0 skipped$/);
});
