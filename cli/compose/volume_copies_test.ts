import assert from "node:assert/strict";
import { parseVolume } from "../parse/mounts.ts";
import { errorOf, readFiles } from "./testing.ts";

const compose = (settings: string) => `
services:
  a: {image: x, volumes: ["pg:/pg", "files:/files"]}
  b: {image: x, volumes: ["files:/files"]}
  c: {image: x}
volumes: {files: , pg: {x-hypercore: {${settings}}}}`;

Deno.test("the copies of a volume apply to its group", async () => {
  const { application } = await readFiles({ "compose.yaml": compose("copies: 3, min_copies: 2, size: 1g") });
  assert.deepEqual(application.services.map(({ template }) => template.volumeCopies), [3, 3, 0]);
  assert.deepEqual(application.services.map(({ template }) => template.volumeMinCopies), [2, 2, 0]);
  assert.deepEqual(application.services[0].template.mounts.map(({ sizeBytes }) => sizeBytes), [
    1n << 30n,
    0n,
  ]);
});

Deno.test("impossible copies and sizes are refused", async () => {
  assert.match(await errorOf(compose("copies: 4")), /copies.*1 to 3/);
  assert.match(await errorOf(compose("copies: 2, min_copies: 3")), /min_copies must not exceed .* 2/);
  assert.match(await errorOf(compose("size: 9t")), /16 MiB to 8 TiB/);
  assert.match(
    await errorOf(compose("replicas: 2")),
    /only the settings copies, min_copies, size and snapshots/,
  );
  assert.throws(() => parseVolume("pg:/pg:copies=0"), /1 to 3/);
  assert.throws(() => parseVolume("pg:/pg:copies=3,min_copies=4"), /1 to 3/);
  assert.throws(() => parseVolume("pg:/pg:ro,size=1m"), /16 MiB to 8 TiB/);
});
