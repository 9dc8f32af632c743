import assert from "node:assert/strict";
import { NetworkFiles } from "./network_files.ts";

Deno.test("containers keep their private networks across a restart if the file is intact", async () => {
  const stateDir = await Deno.makeTempDir();
  await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(stateDir, { recursive: true }) };
  const files = new NetworkFiles({ dataDir: stateDir, stateDir });
  assert.deepEqual(await files.readSearchDomains(), new Map());
  const containers = new Map([["192.168.127.2", ["shop", "ops"]], ["192.168.127.3", ["shop"]]]);
  await files.writeSearchDomains(containers);
  assert.deepEqual(await files.readSearchDomains(), containers);
  const [{ name }] = await Array.fromAsync(Deno.readDir(stateDir));
  for (const damaged of ["", "null", '{"192.168.127.2": 1}']) {
    await Deno.writeTextFile(`${stateDir}/${name}`, damaged);
    assert.deepEqual(await files.readSearchDomains(), new Map());
  }
});
