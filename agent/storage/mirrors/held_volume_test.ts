import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import type { Register } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import { HeldVolume, TICK_MS } from "./held_volume.ts";

Deno.test("a primary seldom retries its mount on a bad disk, but at once when it recovers", async () => {
  using time = new FakeTime();
  let canStore = false, attempts = 0;
  const value = { id: "v", name: "data", holder: "a", copyId: "c" } as Register;
  const held = new HeldVolume(
    fake<MirrorContext>({
      nodeId: "a",
      directories: { reserved: new Map() },
      nodes: { canStore: () => canStore },
      registers: { records: { get: () => value } },
      files: { has: () => Promise.reject(new Error("input/output error")) },
      store: { path: () => "/volumes/data", dataPath: () => "/volumes/data/_data" },
      log: { warn() {} },
    }),
    value,
  );
  held.mount.isBroken = () => Promise.reject(new Error(`attempt ${++attempts} fails`));
  using _ticks = repeat(() => held.tick(), { everyMs: TICK_MS });
  await time.run(sleep(25_000));
  assert.equal(attempts, 3);
  canStore = true;
  await time.run(sleep(1_000));
  assert(attempts > 3);
  await time.run(held.end());
});
