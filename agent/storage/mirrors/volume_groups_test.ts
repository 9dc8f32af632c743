import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { Register } from "../volumes/core/register.ts";
import { VolumeGroups } from "./volume_groups.ts";

Deno.test("a volume belongs to its future group only while it is being seeded", () => {
  const registers = ["files", "other", "pg"].map((name) => fake<Register>({ name, holder: "a" }));
  const groups = new VolumeGroups({
    nodeId: "a",
    records: { registers: () => registers },
    manager: { usersOf: () => [] },
    apps: fake({}),
  });
  const names = () => groups.of("files").volumes.map(({ name }) => name), seeding = new AbortController();
  groups.join("files", { joins: ["pg", "missing"], signal: seeding.signal });
  assert.deepEqual(names(), ["files", "pg"]);
  seeding.abort();
  assert.deepEqual(names(), ["files"]);
});
