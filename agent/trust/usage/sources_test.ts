import assert from "node:assert/strict";
import { silentLog as log } from "../../../runtime/lib/log.ts";
import { readableSizes } from "./sources.ts";

Deno.test("a volume that cannot be measured does not hide the sizes of the others", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const [broken, intact] = [`${dir}/loop`, `${dir}/data`];
    await Deno.symlink(broken, broken);
    await Deno.mkdir(intact);
    await Deno.writeFile(`${intact}/file`, crypto.getRandomValues(new Uint8Array(65_536)));
    const sizes = await readableSizes([broken, intact], { signal: new AbortController().signal, log });
    assert.deepEqual([...sizes.keys()], [intact]);
    assert(sizes.get(intact)! > 0);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
