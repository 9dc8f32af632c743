import { BenchApi } from "./agent.ts";

/**
 * Sends requests to an agent from within its network. The third argument is the task: `fill COUNT` and `cycle COUNT LANES` print
 * the ids of the spawned workloads as JSON, `list COUNT`,
 * `stats COUNT` and `spawns COUNT RUNTIME` the milliseconds of each call; `empty` stops all workloads.
 */

const [dataDir, _namespace, task, count, option] = Deno.args;
const api = new BenchApi(dataDir);

/** Repeats an operation with limited concurrency. */
async function inLanes(times: number, width: number, work: () => Promise<void>): Promise<void> {
  let begun = 0;
  const lane = async () => {
    while (begun++ < times) await work();
  };
  await Promise.all(Array.from({ length: width }, lane));
}

const SPAWN_LANES = 4;
/** Pause before a measured spawn, in which the agent completes the previous stop, milliseconds. */
const IDLE_MS = 300;
const output: (string | number)[] = [];

switch (task) {
  case "fill":
    await inLanes(Number(count), SPAWN_LANES, async () => void output.push(await api.spawn()));
    break;
  case "list":
  case "stats":
    for (let i = 0; i < Number(count); i++) {
      const beganMs = performance.now();
      await api.call(task === "list" ? "List" : "hypercore.v1.StatsService/Read", {});
      output.push(performance.now() - beganMs);
    }
    break;
  case "spawns": {
    const fields = { runtime: { name: option } };
    // Keeps the host port open, as on a node with other workloads.
    const other = await api.spawn(fields);
    for (let i = 0; i < Number(count); i++) {
      await new Promise((resolve) => setTimeout(resolve, IDLE_MS));
      const beganMs = performance.now();
      const id = await api.spawn(fields);
      output.push(performance.now() - beganMs);
      await api.stop(id);
    }
    await api.stop(other);
    break;
  }
  case "empty": {
    const { states } = await api.call<{ states: { workloads?: { id: string }[] }[] }>("List", {});
    const ids = states.flatMap(({ workloads }) => workloads ?? []).map(({ id }) => id);
    await inLanes(ids.length, SPAWN_LANES, async () => await api.stop(ids.pop()!));
    break;
  }
  case "cycle":
    await inLanes(Number(count), Number(option), async () => {
      const id = await api.spawn();
      output.push(id);
      await api.stop(id);
    });
    break;
  default:
    throw new Error(`Cannot do "${task}": no such task`);
}
console.log(JSON.stringify(output));
