import assert from "node:assert/strict";
import { readFiles } from "./testing.ts";

Deno.test("a path in the place of a volume's options is ignored, as by Compose", async () => {
  const { application: { services: [{ template }] } } = await readFiles({
    "compose.yaml": 'services: {web: {image: x, volumes: ["/mnt/films:/films:/media"]}}',
  });
  assert.deepEqual(template.mounts.map(({ source, target }) => [source, target]), [[
    "/mnt/films",
    "/films",
  ]]);
});
