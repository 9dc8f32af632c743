import assert from "node:assert/strict";
import { amend, beginMirroring } from "../../agent/mirrors/core/steps.ts";
import { firstValue, nextCopy } from "../../agent/volumes/core/epochs.ts";
import { copiesOf } from "../../agent/volumes/core/mirroring.ts";
import { seededRandom } from "../../gossip/random.ts";
import { MirrorAgent, type MirrorCanary, type MirrorRun } from "./mirror_agent.ts";
import { MirrorDisks } from "./mirror_disks.ts";
import { type Machine, RegisterWorld } from "./register_world.ts";

/** Durations of the faults, of the calm after them, and of a step of the data path; milliseconds. */
const [STORM_MS, CALM_MS, STEP_MS] = [240_000, 60_000, 50];

/**
 * Runs a volume with two or three copies on three to five machines through crashes, stalls, power cuts, partitions and lost messages,
 * while mirrors take over at any time. Throws if a rule is broken, or if the volume is not whole afterwards.
 */
export function runMirrorScenario({ seed, canary }: { seed: number; canary?: MirrorCanary }) {
  const world = new RegisterWorld(seededRandom(seed), { nodes: 3 + seed % 3 });
  const disks = new MirrorDisks(world), wanted = 2 + seed % 2;
  const run = { world, disks, canary, isStormy: true };
  createVolume(run, wanted);
  let latest = world.chosen.get(1)!, takeovers = 0;
  const pass = (durationMs: number) => {
    for (let ms = 0; ms < durationMs; ms += STEP_MS) {
      world.runFor(STEP_MS);
      disks.step();
      for (let next; (next = world.chosen.get(latest.version + 1)) !== undefined; latest = next) {
        if (next.holder !== latest.holder) takeovers++;
      }
      disks.check(latest);
      if (run.isStormy && world.random.float() < 0.02) injectFault(run);
    }
  };
  pass(STORM_MS);
  run.isStormy = false;
  world.loss = 0;
  pass(CALM_MS);
  const before = disks.confirmations;
  pass(100 * STEP_MS);
  assert(disks.confirmations > before, "writes still wait");
  assert.deepEqual(
    copiesOf(latest).map(({ isInSync }) => isInSync),
    Array(wanted).fill(true),
    "copies are not repaired",
  );
  return { takeovers, confirmations: disks.confirmations };
}

function createVolume(run: MirrorRun, wanted: number): void {
  const { world, world: { machines }, disks } = run;
  const tenure = { holder: machines[0].nodeId, copyId: world.newId() };
  const voters = machines.slice(0, 3).map(({ voterId: id, nodeId }) => ({ id, nodeId }));
  const first = firstValue(
    { id: "volume", name: "volume", createdAtMs: 0, holderName: "", ...tenure },
    voters,
  );
  const value = beginMirroring(tenure, 0)(amend(tenure, { wanted })(first)!)!;
  disks.files.set(tenure.copyId, {
    ...nextCopy(first, tenure.copyId),
    machine: machines[0],
    flushed: 0n,
    cached: 0n,
  });
  for (const machine of machines) {
    world.learn(machine, value);
    startAgent(run, machine);
  }
}

function startAgent(run: MirrorRun, machine: Machine): void {
  if (machine.agent !== undefined) return;
  const agent = machine.agent = new MirrorAgent(run, machine);
  run.world.start(machine, agent.main());
}

function injectFault(run: MirrorRun): void {
  const { world, world: { random, machines }, disks, canary } = run;
  const pick = <T>(items: readonly T[]) => items[Math.floor(random.float() * items.length)];
  const machine = pick(machines), durationMs = random.float() ** 2 * 15_000;
  const files = [...disks.files.values()].filter((file) => file.machine === machine);
  const killAgent = () => {
    machine.agent = undefined;
    world.after(durationMs, () => startAgent(run, machine));
  };
  const killDaemons = () => {
    disks.mounts.delete(machine);
    if (canary !== "export-reopened") { for (const file of files) file.key = undefined; }
  };
  const cutPower = () => {
    killAgent();
    killDaemons();
    for (const file of files) file.cached = file.flushed;
  };
  const isolate = () => {
    machine.side = 1;
    world.after(durationMs, () => machine.side = 0);
  };
  const stall = () => machine.stalledUntilMs = world.nowMs + durationMs;
  const killExports = () => files.forEach((file) => file.key = undefined);
  pick([killAgent, killExports, cutPower, isolate, stall, () => world.loss = pick([0, 0, 0.05, 0.2])])();
}
