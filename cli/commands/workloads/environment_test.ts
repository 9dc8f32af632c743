import assert from "node:assert/strict";
import { readEnvironment } from "./environment.ts";

const FILES: Record<string, string> = {
  "a.env": "# comment\n\n  A=1\nB='quoted' # kept\r\nC\nMISSING\n",
  "b.env": "A=2\nD=x=y\nE=\n",
  "bad.env": "A=1\nTWO WORDS=s3cret\n",
};

function io() {
  const warnings: string[] = [];
  return {
    warnings,
    env: (name: string) => ({ C: "from here", SECRET: "s3cret" })[name],
    err: (text: string | Uint8Array) => Promise.resolve(void warnings.push(String(text))),
    readTextFile(path: string) {
      if (FILES[path] === undefined) throw new Error("no such file");
      return FILES[path];
    },
  };
}

Deno.test("files and flags set variables; a name alone copies its value", async () => {
  const world = io();
  assert.deepEqual(
    await readEnvironment({ env: ["D=flag", "SECRET"], envFile: ["a.env", "b.env"] }, world),
    ["A=2", "B='quoted' # kept", "C=from here", "E=", "D=flag", "SECRET=s3cret"],
  );
  assert.deepEqual(world.warnings, [
    "hypercore: MISSING is not set in your environment, so it is not passed on\n",
  ]);
});

Deno.test("an error in an environment file names file and line, not the value", async () => {
  await assert.rejects(readEnvironment({ envFile: ["bad.env"] }, io()), (error: Error) => {
    assert.match(error.message, /bad\.env:2: "TWO WORDS" is not the name/);
    return !error.message.includes("s3cret");
  });
  await assert.rejects(readEnvironment({ envFile: ["none"] }, io()), /Cannot read "none"/);
});
