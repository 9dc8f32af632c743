import assert from "node:assert/strict";
import { AGENT_GRACE_MS } from "../../agent/spec/failover.ts";
import { type OutageOptions, OutageScene, type Roles } from "./outage_scene.ts";
import type { Machine } from "./register_world.ts";

/** Longest waits of a client: without any interruption, for a failover or a dropped mirror, and on a bad link; milliseconds. */
const [NONE_MS, BRIEF_MS, AILING_MS] = [2_000, 25_000, 50_000];
/** Time for which a fault lasts after its story, milliseconds. The service must return meanwhile. */
const LASTING_MS = AILING_MS + 10_000;

interface Fault {
  maxWaitMs: number;
  /** How often the workload must start anew. `spared` means never, unless `min_copies` needs the mirror; by default any number. */
  starts?: number | "spared";
  story(scene: OutageScene, roles: Roles): void;
}

const FAULTS = {
  "the holder dies": { maxWaitMs: BRIEF_MS, story: (scene, { holder }) => scene.powerOff(holder) },
  "a mirror dies": {
    maxWaitMs: BRIEF_MS,
    starts: "spared",
    story: (scene, { mirror }) => scene.powerOff(mirror),
  },
  "the holder shuts down without a hand-over": {
    maxWaitMs: BRIEF_MS,
    story(scene, { holder }) {
      scene.stop(holder);
      scene.pass(0, AGENT_GRACE_MS / 2);
      scene.powerOff(holder);
    },
  },
  "the holder is cut off without its agent": {
    maxWaitMs: BRIEF_MS,
    story(scene, { holder }) {
      scene.crash(holder);
      scene.pass(0, 30_000);
      holder.side = 1;
    },
  },
  "the holder's agent stays away": {
    maxWaitMs: BRIEF_MS,
    starts: 1,
    story(scene, { holder }) {
      scene.stop(holder);
      scene.pass(AGENT_GRACE_MS);
    },
  },
  "the holder's agent keeps crashing": {
    maxWaitMs: NONE_MS,
    starts: 0,
    story(scene, { holder }) {
      for (let count = 0; count < 4; count++) {
        scene.crash(holder);
        scene.pass(1_000, 0.9 * AGENT_GRACE_MS);
        scene.start(holder);
        scene.pass(3_000, 10_000);
      }
    },
  },
  "the holder's agent starves": {
    maxWaitMs: NONE_MS,
    starts: 0,
    story(scene, { holder }) {
      holder.stalledUntilMs = scene.run.world.nowMs + 0.8 * AGENT_GRACE_MS;
      scene.pass(AGENT_GRACE_MS);
    },
  },
  "all agents stop for ten minutes": {
    maxWaitMs: NONE_MS,
    starts: 0,
    story(scene) {
      inAnyOrder(scene, (machine) => scene.stop(machine));
      scene.pass(600_000);
      inAnyOrder(scene, (machine) => scene.start(machine));
    },
  },
  "only the mirror's agent runs": {
    maxWaitMs: NONE_MS,
    starts: 0,
    story(scene, { holder, third }) {
      scene.stop(third);
      scene.stop(holder);
      scene.pass(AGENT_GRACE_MS);
      scene.start(third);
    },
  },
  "the holder loses packets, and then dies": {
    maxWaitMs: AILING_MS,
    story(scene, { holder }) {
      holder.loss = 0.3;
      scene.pass(5_000, 90_000);
      scene.powerOff(holder);
    },
  },
  "a mirror loses packets": {
    maxWaitMs: AILING_MS,
    starts: "spared",
    story: (_, { mirror }) => mirror.loss = 0.3,
  },
  "the machines reboot in turn": {
    maxWaitMs: AILING_MS,
    story: (scene) =>
      inAnyOrder(scene, (machine) => {
        scene.powerOff(machine);
        scene.pass(0, 30_000);
        scene.start(machine);
        scene.pass(AILING_MS);
      }),
  },
} satisfies Record<string, Fault>;

export type FaultName = keyof typeof FAULTS;

export const FAULT_NAMES = Object.keys(FAULTS) as FaultName[];

/**
 * Runs a fault that a mirrored workload must survive, and returns the longest wait of its client in milliseconds. Throws if safety is
 * broken, or liveness: the client waits too long, the workload is ended without need, or the volume is not repaired afterwards.
 */
export function runOutage(name: FaultName, options: OutageOptions): number {
  const { story, maxWaitMs, starts }: Fault = FAULTS[name], scene = new OutageScene(options);
  story(scene, scene.heal());
  scene.pass(LASTING_MS);
  const seen = { ...scene.seen };
  assert(seen.waitMs <= maxWaitMs, `the client waits for ${seen.waitMs} ms`);
  const expected = starts !== "spared" ? starts : options.minCopies < options.copies ? 0 : undefined;
  assert(seen.starts === (expected ?? seen.starts), `the workload starts ${seen.starts} times`);
  scene.heal();
  return seen.waitMs;
}

/** Acts on each machine, with up to half a minute after each. */
function inAnyOrder(scene: OutageScene, act: (machine: Machine) => void): void {
  const { machines, random } = scene.run.world;
  for (const left = [...machines]; left.length > 0; scene.pass(0, 30_000)) {
    act(left.splice(random.int(left.length), 1)[0]);
  }
}
