/** The response times of a sandbox's steps on an idle node. steps_inside.ts makes the calls. */

import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { startSystem } from "../features/systems.ts";
import { measureInside } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import { fillPool, type Pool } from "./pool.ts";
import type { Row } from "./row.ts";
import type { Task } from "./steps_inside.ts";
import type { Times } from "./turns.ts";

/** Default numbers of turns, and of simultaneous claims; overridden by ROUNDS and CLAIMS. */
const [ROUNDS, CLAIMS] = [11, 100];
const POOL_SIZE = 4;
const SCRIPT = new URL("steps_inside.ts", import.meta.url);
const STEPS = [
  { step: "create", title: "get a running sandbox", target: 0.02 },
  { step: "exec", title: "run a command", target: 0.2 },
  { step: "write", title: "write 4 KiB", target: 1 },
  { step: "read", title: "read 4 KiB", target: 1 },
  { step: "delete", title: "delete", target: 0.1 },
];

/** Lets a cluster of two nodes take turns with Docker. The client calls the first node. */
export async function measureSteps(): Promise<Row[]> {
  const [rounds, claims] = [setting("ROUNDS", ROUNDS), setting("CLAIMS", CLAIMS)];
  await using owned = new AsyncDisposableStack();
  const { agents: [near, far], env: { IMAGE: image } } = await startSystem("hypercore", { owned, nodes: 2 });
  const docker = await startSystem("docker", { owned, nodes: 1 });
  const dockerSocket = docker.env.DOCKER_HOST.replace("unix://", "");
  const measure = (name: Task["name"], count: number) => {
    const task: Task = { name, count, image, dockerSocket };
    return measureInside<Times>(near, SCRIPT, [JSON.stringify(task)]);
  };
  const fill = async (agent: LiveAgent, pool: Omit<Pool, "image">) => {
    owned.use(await fillPool(agent, { ...pool, image }));
  };
  await fill(near, { name: "near", size: POOL_SIZE });
  await fill(far, { name: "far", size: POOL_SIZE });
  const times = await measure("steps", rounds);
  await fill(near, { name: "large", size: 1, diskBytes: 1 << 30 });
  Object.assign(times, await measure("file", Math.ceil(rounds / 4)));
  await fill(near, { name: "many", size: claims });
  Object.assign(times, await measure("crowd", claims));
  const row = (title: string, [own, other]: [string, string], peer: string, target?: number): Row => (
    { title, own: times[own], peer, other: times[other], target }
  );
  return [
    ...STEPS.map(({ step, title, target }) =>
      row(title, [`near ${step}`, `docker ${step}`], "Docker", target)
    ),
    row("control: `GET /healthz`", ["control health", "docker create"], "Docker's creation"),
    row("control: a command after the claim's own work", ["settled exec", "docker exec"], "Docker"),
    ...[["refilling", "during a refill"], ["far", "through another node"]].flatMap(([side, how]) =>
      STEPS.map(({ step, title }) => row(`${title}, ${how}`, [`${side} ${step}`, `docker ${step}`], "Docker"))
    ),
    row(`${claims} claims at once, until the last response`, ["many create", "docker crowd"], "Docker"),
    ...["write", "read"].map((step) =>
      row(`${step} 100 MiB`, [`large ${step}`, `files ${step}`], "`/files`", 1)
    ),
  ];
}
