import { amend, beginMirroring } from "../../agent/storage/mirrors/core/steps.ts";
import { firstValue, nextCopy } from "../../agent/storage/volumes/core/epochs.ts";
import { MirrorAgent, type MirrorRun } from "./mirror_agent.ts";
import type { Machine } from "./register_world.ts";

/** Starts all agents, and gives the first machine a volume that is to have `wanted` copies. */
export function createVolume(run: MirrorRun, wanted: number): void {
  const { world, world: { machines }, disks } = run;
  const primary = { holder: machines[0].nodeId, copyId: world.newId() };
  const voters = machines.slice(0, 3).map(({ voterId: id, nodeId }) => ({ id, nodeId }));
  const first = firstValue(
    { id: "volume", name: "volume", createdAtMs: 0, holderName: "", ...primary },
    voters,
  );
  const value = beginMirroring(primary, 0)(amend(primary, { wanted, minCopies: disks.minCopies })(first)!)!;
  disks.files.set(primary.copyId, {
    ...nextCopy(first, primary.copyId),
    machine: machines[0],
    flushed: 0n,
    cached: 0n,
  });
  for (const machine of machines) {
    world.learn(machine, value);
    startAgent(run, machine);
  }
}

/** Starts the agent of a machine, unless it runs. */
export function startAgent(run: MirrorRun, machine: Machine): void {
  if (machine.agent !== undefined) return;
  run.world.start(machine, new MirrorAgent(run, machine).main());
}

/** Ends the agent, the mount and the exports of a machine, which loses what was not flushed. */
export function cutPower({ disks, canary }: MirrorRun, machine: Machine): void {
  machine.agent = undefined;
  disks.mounts.delete(machine);
  for (const file of disks.files.values()) {
    if (file.machine !== machine) continue;
    if (canary !== "export-reopened") file.key = undefined;
    file.cached = file.flushed;
    file.stamp = file.flushedStamp;
  }
}
