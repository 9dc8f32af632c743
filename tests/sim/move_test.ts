import assert from "node:assert/strict";
import { type InstanceCanary, InstanceMove } from "./move_instances.ts";
import { type VolumeCanary, VolumeMove } from "./move_volume.ts";

const SEEDS = Number(Deno.env.get("HYPERCORE_MOVE_SEEDS") ?? 1_000);

const INSTANCE_BUGS: Record<InstanceCanary, RegExp> = {
  "fixed-wait": /routes only to a removed instance/,
  "last-known-state": /no instance is left/,
  "no-mark": /no instance is left/,
  "mark-stays": /two instances stay/,
  "endless-patience": /two instances stay/,
};
const VOLUME_BUGS: Record<VolumeCanary, RegExp> = {
  "removed-with-volume": /no instance is left/,
  "late-promotion": /no instance is left/,
  "never-taken-back": /does not run where its volume is/,
  "resumed-without-register": /two instances write/,
};

/** Runs all seeds, of which many must end on each of the two nodes. */
function runAll(create: (seed: number) => { run(): boolean }): void {
  let moved = 0;
  for (let seed = 1; seed <= SEEDS; seed++) {
    try {
      moved += Number(create(seed).run());
    } catch (cause) {
      throw new Error(`seed ${seed}: ${cause}`, { cause });
    }
  }
  assert(moved > SEEDS / 10 && moved < SEEDS * 0.9, `${moved} have moved`);
}

Deno.test("a simulated move leaves one instance, to which reachable nodes always have a route", () => {
  runAll((seed) => new InstanceMove(seed));
});

Deno.test("a simulated move of a mirrored volume has one writer, and ends where the volume is", () => {
  runAll((seed) => new VolumeMove(seed));
});

Deno.test("the simulations of moves detect deliberate bugs", () => {
  for (const [bug, violation] of Object.entries(INSTANCE_BUGS)) {
    assert.throws(() => runAll((seed) => new InstanceMove(seed, bug as InstanceCanary)), violation, bug);
  }
  for (const [bug, violation] of Object.entries(VOLUME_BUGS)) {
    assert.throws(() => runAll((seed) => new VolumeMove(seed, bug as VolumeCanary)), violation, bug);
  }
});
