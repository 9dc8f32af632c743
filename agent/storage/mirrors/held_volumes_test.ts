import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { PLAIN } from "../volumes/core/mirroring.ts";
import type { Register, Update } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import { HeldVolumes } from "./held_volumes.ts";

Deno.test("a change from before a takeover fails, even if the volume has returned", async () => {
  let value = { id: "v", name: "data", holder: "a", copyId: "c", epoch: 1, mirroring: PLAIN } as Register;
  const majority = Promise.withResolvers<void>();
  await using held = new HeldVolumes(fake<MirrorContext>({
    nodeId: "a",
    groups: { own: () => value.holder === "a" ? value : undefined },
    directories: { hasJoined: true, reserved: new Map() },
    manager: { list: () => [] },
    registers: {
      records: { get: () => value },
      change: (_known: Register, update: Update) =>
        majority.promise.then(() => value = update(value) ?? value),
    },
    store: { path: () => "/volumes/data", dataPath: () => "/volumes/data/_data" },
  }));
  const nextEpoch: Update = (current) => ({ ...current, epoch: current.epoch + 1 });
  const late = held.find("data")!.mount.change(nextEpoch);
  held.follow(value = { ...value, holder: "b", copyId: "d" });
  held.follow(value = { ...value, holder: "a", copyId: "c" });
  majority.resolve();
  await assert.rejects(late, /no longer belongs to this node/);
  assert.equal(value.epoch, 1);
  assert.equal((await held.find("data")!.mount.change(nextEpoch)).epoch, 2);
});
