import assert from "node:assert/strict";
import EventEmitter from "node:events";
import { lazyModule, runCommonJs } from "./lazy_modules.ts";

Deno.test("a lazy module that is a class can be extended, and one that is a function can be called", () => {
  class Socket extends (lazyModule("node:events") as typeof EventEmitter) {}
  const socket = new Socket();
  assert.ok(socket instanceof Socket && socket instanceof EventEmitter);
  assert.throws(() => socket.emit("error", new Error("unheard")), /unheard/);
  assert.throws(
    () => (lazyModule("node:assert/strict") as (value: boolean) => void)(false),
    assert.AssertionError,
  );
});

Deno.test("a bundle gets Node's modules and the given packages, and no others", () => {
  const load = (id: string) =>
    runCommonJs((require, _, module) => Object.assign(module, { exports: require(id) }), (name) => name, {
      packages: { decoder: () => "substitute" },
    });
  assert.deepEqual([load("node:fs"), load("decoder")], ["node:fs", "substitute"]);
  assert.throws(() => load("bufferutil"), /Cannot load "bufferutil": it is not part of the bundle/);
});
