import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import { readKeyring, writeKeyring } from "./keyring_file.ts";

const keys = [1, 2].map((fill) => new Uint8Array(32).fill(fill));

async function withFile(use: (path: string) => Promise<void>): Promise<void> {
  const dir = await Deno.makeTempDir();
  try {
    await use(`${dir}/keys`);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

Deno.test("a key ring file round-trips with mode 0600", async () => {
  await withFile(async (path) => {
    assert.equal(await readKeyring(path), undefined);
    writeKeyring(path, keys, silentLog);
    assert.deepEqual(await readKeyring(path), keys);
    const ring = JSON.parse(await Deno.readTextFile(path));
    assert.deepEqual(ring, keys.map((key) => key.toBase64()), "the format is Serf's");
    assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
  });
});

Deno.test("an invalid key ring file is refused by name", async () => {
  await withFile(async (path) => {
    for (const text of ["", "{}", "[1]", '["not base64!"]']) {
      await Deno.writeTextFile(path, text);
      await assert.rejects(() => readKeyring(path), new RegExp(`Cannot read key ring "${path}"`), text);
    }
  });
});
