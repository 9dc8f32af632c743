import assert from "node:assert/strict";
import { readdir } from "node:fs/promises";
import { ignoreMissing, writeAtomically } from "./files.ts";

Deno.test("an atomic write replaces a file, or creates it once", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const path = `${dir}/a`;
    await writeAtomically(path, "one", { createNew: true });
    await assert.rejects(writeAtomically(path, "two", { createNew: true }), Deno.errors.AlreadyExists);
    assert.equal(await Deno.readTextFile(path), "one");
    await writeAtomically(path, new TextEncoder().encode("three"));
    assert.equal(await Deno.readTextFile(path), "three");
    assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
    await assert.rejects(writeAtomically(`${dir}/none/a`, ""), Deno.errors.NotFound);
    await Deno.mkdir(`${dir}/folder`);
    await assert.rejects(writeAtomically(`${dir}/folder`, ""));
    assert.deepEqual((await Array.fromAsync(Deno.readDir(dir), ({ name }) => name)).sort(), ["a", "folder"]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a missing file is ignored in the errors of both Deno and node:fs", async () => {
  await Deno.stat("/no/such/file").catch(ignoreMissing);
  await readdir("/no/such/file").catch(ignoreMissing);
  await assert.rejects(readdir("/dev/null").catch(ignoreMissing), /ENOTDIR/);
});
