import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { execFileSync, spawnSync } from "node:child_process";
import { writeArchive } from "./archive.ts";

Deno.test("tar rejects an archive whose source has failed, wherever that was", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  for (let i = 0; i < 12; i++) await Deno.writeFile(`${dir}/${i}`, new Uint8Array(i % 3 * 500));
  const whole = execFileSync("tar", ["--create", "--format=pax", "--directory", dir, "."]);
  async function* source(cutAt?: number) {
    yield { data: whole.subarray(0, cutAt) };
    if (cutAt !== undefined) throw new Error("the node has died");
  }
  const parts: Uint8Array[] = [];
  const io = { out: (data: string | Uint8Array) => Promise.resolve(void parts.push(data as Uint8Array)) };
  for (let cutAt = whole.length; cutAt > 0; cutAt -= 500) {
    await assert.rejects(writeArchive(source(cutAt), io), /the node has died/);
    await Deno.writeFile(`${dir}/cut.tar`, Buffer.concat(parts.splice(0)));
    assert.equal(spawnSync("tar", ["--list", "--file", `${dir}/cut.tar`]).status, 2, `cut at ${cutAt}`);
  }
  await writeArchive(source(), io);
  assert(whole.equals(Buffer.concat(parts)));
});
