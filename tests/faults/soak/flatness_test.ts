import assert from "node:assert/strict";
import { judgeFlatness } from "./flatness.ts";
import type { Sample } from "./sample.ts";

const MIB = 1 << 20;

const STEADY: Sample = {
  node: "n1",
  pid: 7,
  residentMiB: 150,
  heapBytes: 30 * MIB,
  descriptors: 60,
  mounts: 8,
  rules: 400,
  processes: 15,
  diskBytes: { containerd: 200 * MIB, history: MIB },
};

/** Returns a sample for each minute of two hours. */
function samples(at: (minute: number) => Partial<Sample> = () => ({})): Sample[] {
  return Array.from({ length: 120 }, (_, minute) => ({ ...STEADY, ...at(minute) }));
}

function problems(...nodes: Sample[][]): string {
  return judgeFlatness(nodes.flat()).problems.join("\n");
}

Deno.test("growth in the first half, spikes, cycles and a decline are flat", () => {
  const uneven = samples((minute) => ({
    heapBytes: Math.min(minute, 60) * MIB,
    descriptors: minute > 110 && minute < 115 ? 900 : 60,
    diskBytes: { containerd: (200 + minute % 10) * MIB },
    residentMiB: 300 - minute,
  }));
  assert.equal(problems(uneven), "");
});

Deno.test("a descriptor for each fault, or 20 KiB of heap for each deploy, is a leak", () => {
  assert.equal(
    problems(samples((minute) => ({ descriptors: Math.floor(minute / 5) }))),
    "n1 descriptors: 14.0, then 20.0; it may grow by 4",
  );
  assert.match(
    problems(samples((minute) => ({ heapBytes: minute * 20_480, diskBytes: { state: minute * MIB / 10 } }))),
    /heapKiB.*\n.*diskMiB/,
  );
});

Deno.test("a restarted agent proves nothing about memory, but its disk counts", () => {
  const restarted = samples((minute) => ({
    node: "n2",
    pid: Math.floor(minute / 10),
    heapBytes: minute % 10 * MIB,
    diskBytes: { state: minute * MIB },
  }));
  assert.match(problems(restarted), /^no agent ran throughout/);
  assert.match(problems(samples(), restarted), /^n2 diskMiB.*$/);
  assert.doesNotMatch(judgeFlatness(restarted).trends.join(), /heapKiB/);
});

Deno.test("too few samples, or unreadable ones, are not flat", () => {
  assert.match(problems(), /no agent/);
  assert.match(problems(samples().slice(0, 11)), /n1 has 11 samples/);
  assert.match(problems(samples(() => ({ residentMiB: NaN }))), /residentMiB/);
});
