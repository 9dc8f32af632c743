import assert from "node:assert/strict";
import { Restic } from "./restic.ts";

Deno.test("cached snapshots are forgotten, also beside the cache of an earlier repository", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-restic-" });
  try {
    const restic = new Restic(dir);
    await restic.forgetSnapshots("pg");
    const ids = ["a", "b"];
    for (const id of ids) await Deno.mkdir(`${dir}/pg/${id}`, { recursive: true });
    await Deno.writeTextFile(`${dir}/pg/CACHEDIR.TAG`, "");
    // The order of a directory's entries is arbitrary, so each one is the current repository once.
    for (const id of ids) {
      await Deno.mkdir(`${dir}/pg/${id}/snapshots/00`, { recursive: true });
      await restic.forgetSnapshots("pg");
      assert.deepEqual(await Array.fromAsync(Deno.readDir(`${dir}/pg/${id}`)), []);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
