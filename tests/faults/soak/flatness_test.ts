import assert from "node:assert/strict";
import { judgeFlatness, type Sample } from "./flatness.ts";

const STEADY: Sample = {
  node: "n1",
  pid: 7,
  residentMiB: 150,
  heapMiB: 30,
  descriptors: 60,
  diskMiB: 200,
  historyMiB: 1,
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
    heapMiB: Math.min(minute, 60),
    descriptors: minute > 110 && minute < 115 ? 900 : 60,
    diskMiB: 200 + minute % 10,
    residentMiB: 300 - minute,
  }));
  assert.equal(problems(uneven), "");
});

Deno.test("a descriptor for each fault, or 100 KiB for each deploy, is a leak", () => {
  assert.equal(
    problems(samples((minute) => ({ descriptors: Math.floor(minute / 5) }))),
    "n1 descriptors: 14.0, then 20.0; it may grow by 4",
  );
  assert.match(
    problems(samples((minute) => ({ heapMiB: minute / 10, diskMiB: minute / 10 }))),
    /heapMiB.*\n.*diskMiB/,
  );
});

Deno.test("a restarted agent proves nothing about memory, but its disk counts", () => {
  const restarted = samples((minute) => ({
    node: "n2",
    pid: Math.floor(minute / 10),
    heapMiB: minute % 10,
    diskMiB: minute,
  }));
  assert.match(problems(restarted), /^no agent ran throughout/);
  assert.match(problems(samples(), restarted), /^n2 diskMiB.*$/);
  assert.doesNotMatch(judgeFlatness(restarted).trends.join(), /heapMiB/);
});

Deno.test("too few samples, or unreadable ones, are not flat", () => {
  assert.match(problems(), /no agent/);
  assert.match(problems(samples().slice(0, 11)), /n1 has 11 samples/);
  assert.match(problems(samples(() => ({ residentMiB: NaN }))), /residentMiB/);
});
