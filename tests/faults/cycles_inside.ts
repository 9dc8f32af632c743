import { existsSync } from "node:fs";
import { pageOf } from "../bench/support/page.ts";
import { BenchApi } from "../bench/support/agent.ts";

/**
 * Spawns workloads that sleep, wakes and stops them, `COUNT` times in all, while the agent is killed again and again. Meanwhile
 * replaces a replica with a volume. Arguments: data directory and namespace of the agent, `COUNT`, and the number
 * of workloads at a time. Prints the ids as JSON.
 */

const [dataDir, , count, lanes] = Deno.args;
const PROXY = { host: "127.0.0.1", port: 8080 };
/** Interval at which the workloads' status is read and failed calls are repeated, milliseconds. */
const LOOK_MS = 200;
/** Time for a step, including all restarts of the agent, milliseconds. */
const DEADLINE_MS = 300_000;
/** Share of the workloads that are stopped before they sleep, or while they fall asleep or wake. */
const EARLY = 0.3;
/** Idle time after which the workloads sleep, milliseconds. */
const SLEEP_AFTER_MS = 1_000;
/** Writes its revision to the volume, and leaves a mark at its end if another revision has started meanwhile. */
const ALONE = `echo "$REVISION" >/data/owner
trap 'grep -qx "$REVISION" /data/owner || : >/data/shared; exit 0' TERM
sleep 9999 & wait`;

const pause = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const api = new BenchApi(dataDir);
const ids: string[] = [];
let sleeping = new Set<string>();
let left = Number(count);

const over = new AbortController();
const looking = look();
const replacing = replace();
await Promise.all(Array.from({ length: Number(lanes) }, async () => {
  while (left-- > 0) await cycle();
}));
over.abort();
await Promise.all([looking, replacing]);
console.log(JSON.stringify(ids));
Deno.exit(0);

async function look(): Promise<void> {
  while (!over.signal.aborted) {
    type State = { workloads?: { id: string; status: string }[] };
    const { states } = await again("list", () => api.call<{ states: State[] }>("List", {}));
    const workloads = states.flatMap(({ workloads = [] }) => workloads);
    sleeping = new Set(workloads.filter(({ status }) => status === "sleeping").map(({ id }) => id));
    await pause(LOOK_MS);
  }
}

/** Updates an application until all cycles are over. Throws if two of its processes have run at once. */
async function replace(): Promise<void> {
  for (let revision = 0; !over.signal.aborted; revision++) {
    await again("deploy", () => api.deploy("shop", `${revision}`, { args: ["/bin/sh", "-c", ALONE] }));
    if (existsSync(`${dataDir}/volumes/shop_data/data/shared`)) {
      throw new Error("two processes had the volume");
    }
  }
  await again("remove", () => api.remove("shop").catch(ignoreUnknown));
}

async function cycle(): Promise<void> {
  const request = { request_id: crypto.randomUUID(), sleep_after_ms: SLEEP_AFTER_MS };
  const id = await again("spawn", () => api.spawn(request));
  ids.push(id);
  await again(`use ${id}`, () => page(id));
  if (Math.random() < EARLY) await pause(Math.random() * 2 * SLEEP_AFTER_MS);
  else {
    await again(
      `see ${id} asleep`,
      () => sleeping.has(id) ? Promise.resolve() : Promise.reject(new Error("awake")),
    );
    if (Math.random() < EARLY) page(id).catch(() => {}); // it is stopped meanwhile
    else await again(`wake ${id}`, () => page(id));
  }
  await again(`stop ${id}`, () => api.stop(id).catch(ignoreNotFound));
}

async function page(id: string): Promise<void> {
  const status = (await pageOf(id, PROXY))?.status;
  if (status !== 200) throw new Error(`status ${status}`);
}

/** An earlier call has stopped the workload, but the agent was killed before it answered. */
function ignoreNotFound(error: Error): void {
  if (!/ 404 /.test(error.message)) throw error;
}

/** Likewise for the removal of an application. */
function ignoreUnknown(error: Error): void {
  if (!error.message.includes('"not_found"')) throw error;
}

/** Repeats a call until it succeeds. Throws all different errors after the deadline. */
async function again<T>(what: string, work: () => Promise<T>): Promise<T> {
  const endMs = performance.now() + DEADLINE_MS;
  const seen = new Set<string>();
  for (;;) {
    try {
      return await work();
    } catch (error) {
      seen.add(String(error instanceof TypeError ? error.cause ?? error : error));
      if (performance.now() > endMs) throw new Error(`Cannot ${what}: ${[...seen].join("; ")}`);
    }
    await pause(LOOK_MS);
  }
}
