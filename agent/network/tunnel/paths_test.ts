import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { silentLog } from "../../../runtime/lib/log.ts";
import type { Life } from "../../cluster/core/state_table.ts";
import { MAX_PROBES_PER_TICK, Paths } from "./paths.ts";

/** Paths to the peers "0", "1", …, whose network passes packets of up to `passes` bytes. */
function setUp(count = 1) {
  const world = { nowMs: 0, passes: 1420, life: "live" as Life, probes: 0, dead: [] as string[] };
  const paths = new Paths({
    tunnel: {
      mtu: 1420,
      verify() {},
      echo(_gateway, { sizes }) {
        world.probes++;
        return Promise.resolve(Math.max(0, ...sizes.filter((size) => size <= world.passes)));
      },
    },
    lifeOf: () => world.life,
    onChange() {},
    onDead: (subnet) => world.dead.push(subnet),
    nowMs: () => world.nowMs,
    signal: new AbortController().signal,
    log: silentLog,
  });
  const peer = (n: number) => ({ subnet: `10.${n >> 8}.${n & 255}.0/24`, host: "", port: 1, publicKey: "" });
  paths.set(new Map(Array.from({ length: count }, (_, n) => [String(n), peer(n)])));
  const pass = async (ms: number) => {
    for (const endMs = world.nowMs + ms; world.nowMs < endMs; world.nowMs += 250) {
      paths.tick();
      await setImmediate();
    }
  };
  return { world, paths, pass };
}

Deno.test("the MTU of a path follows the network down and up", async () => {
  const { world, paths, pass } = setUp();
  assert.deepEqual(paths.statusOf("0"), { status: "unknown" });
  for (const [passes, mtu] of [[1420, 1420], [1340, 1312], [0, 0], [1500, 1420]]) {
    world.passes = passes;
    await pass(31_000);
    assert.deepEqual(paths.statusOf("0"), mtu ? { status: "up", mtu } : { status: "silent" });
  }
  assert.deepEqual(world.dead, []);
});

Deno.test("4,000 peers are probed a few at a time, and then rarely", async () => {
  const { world, pass } = setUp(4_000);
  await pass(250);
  assert.equal(world.probes, MAX_PROBES_PER_TICK);
  await pass(200_000);
  assert.equal(world.probes, 4_000);
});

Deno.test("a silent machine is dead at the tick after its node has failed, once", async () => {
  const { world, paths, pass } = setUp();
  world.passes = 0;
  await paths.probe("0");
  world.life = "stale";
  paths.tick();
  assert.deepEqual(world.dead, ["10.0.0.0/24"]);
  world.life = "failed";
  await pass(60_000);
  assert.equal(world.dead.length, 1);
});

Deno.test("a machine without an agent is dead only after several silent probes", async () => {
  for (const life of ["failed", "left"] as const) {
    const { world, paths, pass } = setUp();
    world.life = life;
    await pass(60_000);
    world.passes = 0;
    await paths.probe("0");
    assert.deepEqual(world.dead, []);
    await pass(500);
    assert.equal(world.dead.length, 1);
  }
});
