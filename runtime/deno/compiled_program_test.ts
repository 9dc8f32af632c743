import assert from "node:assert/strict";
import { pathToFileURL } from "node:url";
import { runCompiled } from "./compiled_program.ts";

Deno.test("a program runs the same with and without its compiled code", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-compiled-" });
  try {
    const [source, code] = ["program.js", "program.code"].map((name) => pathToFileURL(`${dir}/${name}`));
    // As esbuild writes named, default and namespace imports.
    Deno.writeTextFileSync(
      source,
      `(function (require, exports, module) {
        const path = require("node:path"), events = require("node:events");
        const copy = Object.assign(Object.create(Object.getPrototypeOf(path)), { default: path });
        module.exports = () => [(0, path.basename)("/a/b"), copy.dirname("/a/b"), copy.default.sep, new events().listenerCount("x")];
      })`,
    );
    const run = () => runCompiled<() => unknown[]>(source, code);
    const first = run();
    assert.deepEqual(first.exports(), ["b", "/a", "/", 0]);
    await first.storeCode?.();
    assert.ok(Deno.statSync(code).size > 0);
    const second = run();
    assert.equal(second.storeCode, undefined);
    assert.deepEqual(second.exports(), ["b", "/a", "/", 0]);
    Deno.truncateSync(code.pathname, 100);
    assert.deepEqual(run().exports(), ["b", "/a", "/", 0]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a package that is not in the bundle cannot be loaded", async () => {
  const path = await Deno.makeTempFile({ prefix: "hc-compiled-" });
  try {
    Deno.writeTextFileSync(path, '(function (require) { require("bufferutil"); })');
    const run = () => runCompiled(pathToFileURL(path), pathToFileURL(`${path}.code`));
    assert.throws(run, /Cannot load "bufferutil"/);
  } finally {
    await Deno.remove(path);
  }
});
