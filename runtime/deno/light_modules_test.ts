import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import events from "node:events";
import fs from "node:fs";
import path from "node:path";
import util from "node:util";
import { lightModule } from "./light_modules.ts";

/** Returns all texts of at most `count` of these parts. */
function textsOf(parts: readonly string[], count: number): string[] {
  if (count === 0) return [""];
  return ["", ...textsOf(parts, count - 1).flatMap((text) => parts.map((part) => text + part))];
}

Deno.test("the substitute for node:path returns what Node's module returns", () => {
  const light = lightModule("node:path") as typeof path;
  for (const text of textsOf(["/", ".", "..", "a", "\\"], 5)) {
    for (const name of ["basename", "dirname", "normalize", "resolve"] as const) {
      assert.equal(light[name](text), path[name](text), `${name} of "${text}"`);
      assert.equal(light.posix[name](text), path[name](text));
    }
  }
  const texts = textsOf(["/", "..", "a", "ab/"], 3);
  for (const [first, second] of texts.flatMap((first) => texts.map((second) => [first, second]))) {
    for (const name of ["join", "relative", "resolve"] as const) {
      assert.equal(
        light[name](first, second),
        path[name](first, second),
        `${name} of "${first}", "${second}"`,
      );
    }
  }
});

Deno.test("the substitute for parseEnv returns what Node's function returns", () => {
  const light = lightModule("node:util") as typeof util;
  for (const text of textsOf(["A=1\n", "A=/b=c", "B=", "#", '"', " ", "\n", "\r"], 4)) {
    assert.deepEqual({ ...light.parseEnv(text) }, { ...util.parseEnv(text) }, JSON.stringify(text));
  }
});

Deno.test("the substitute for existsSync returns what Node's function returns", () => {
  const light = lightModule("node:fs") as typeof fs;
  const dir = Deno.makeTempDirSync({ prefix: "hc-light-" });
  try {
    Deno.writeTextFileSync(`${dir}/file`, "");
    const links = { link: "file", dangling: "missing", loop: "loop" };
    for (const [name, target] of Object.entries(links)) Deno.symlinkSync(target, `${dir}/${name}`);
    const paths = ["", "file", "file/below", "missing", "\0", ...Object.keys(links)].map((name) =>
      `${dir}/${name}`
    );
    for (const path of [...paths, Buffer.from(dir), "/dev/null"]) {
      assert.equal(light.existsSync(path), fs.existsSync(path), `${path}`);
    }
  } finally {
    Deno.removeSync(dir, { recursive: true });
  }
});

Deno.test("the substitute for EventEmitter calls listeners as Node's class does", () => {
  const [light, real] = [lightModule("node:events") as typeof events, events].map(({ EventEmitter }) => {
    const emitter = new EventEmitter();
    const seen: unknown[] = [];
    for (const listener of [1, 2]) emitter.on("a", (...values) => seen.push([listener, values]));
    return [emitter.emit("a"), emitter.emit("a", "x"), emitter.emit("b"), emitter.listenerCount("a"), seen];
  });
  assert.deepEqual(light, real);
});

Deno.test("the substitute for process.env has the same variables as Node's", () => {
  const { env } = lightModule("node:process") as typeof process;
  for (const name of ["PATH", "NO_SUCH_VARIABLE"]) {
    assert.deepEqual([name in env, env[name]], [name in process.env, process.env[name]]);
  }
});

Deno.test("an export without a substitute is that of Node's module", () => {
  assert.equal((lightModule("node:path") as typeof path).extname, path.extname);
  assert.equal((lightModule("node:events") as typeof events).once, events.once);
});
