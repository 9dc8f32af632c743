/** PostgreSQL on a mirrored volume through rounds of faults: `deno task mirror-faults`. See CONTRIBUTING.md. */
import { parseArgs } from "node:util";
import { seededRandom } from "../../../gossip/random.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { median } from "../../bench/support/stats.ts";
import { postgresImage } from "../../support/postgres.ts";
import { until } from "../../support/until.ts";
import { time } from "../history.ts";
import { Machines } from "../machines.ts";
import { nodeName } from "../model.ts";
import { Clients } from "./clients.ts";
import { ROUNDS } from "./rounds.ts";
import { Scene } from "./scene.ts";
import { stopSignal } from "./stop_signal.ts";

/** Number of rounds whose data fits into the volume. */
const MAX_ROUNDS = 200;

interface Plan {
  seed: number;
  rounds: number;
  /** Number of copies in the first pass over `kinds`. The passes alternate between two and three. */
  copies: number;
  kinds: typeof ROUNDS;
}

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      rounds: { type: "string" },
      seed: { type: "string", default: `${crypto.getRandomValues(new Uint32Array(1))[0]}` },
      copies: { type: "string", default: "2" },
      only: { type: "string", default: "" },
    },
  });
  const kinds = ROUNDS.filter(([name]) => new RegExp(values.only).test(name));
  const [seed, rounds, copies] = [values.seed, values.rounds ?? kinds.length, values.copies].map(Number);
  if (
    !(Number.isInteger(seed) && rounds >= 1 && rounds <= MAX_ROUNDS && [2, 3].includes(copies) &&
      kinds.length > 0)
  ) {
    console.error(
      `Cannot run: --seed is a number, --rounds 1 to ${MAX_ROUNDS}, --copies 2 or 3, and --only must match a round`,
    );
    return 2;
  }
  const signal = stopSignal();
  const logDir = await Deno.makeTempDir({ prefix: "hc-mirror-faults-" });
  console.log(`seed ${seed}, logs in ${logDir}`);
  await using machines = await Machines.start({ count: 3, image: await postgresImage(), logDir });
  await using clients = new Clients(machines.lan.hosts.at(-1)!);
  try {
    await untilAborted(
      run(new Scene(machines, clients, logDir), { seed, rounds, copies, kinds }),
      signal,
    );
  } catch (error) {
    console.error(`FAILED with seed ${seed}:`, error);
    return 1;
  }
  console.log(`ok: ${rounds} rounds, ${clients.commits.length} confirmed commits; seed ${seed}`);
  return 0;
}

async function run(scene: Scene, { seed, rounds, copies, kinds }: Plan): Promise<void> {
  const { clients } = scene, random = seededRandom(seed), times = new Map<string, number[]>();
  await scene.deploy();
  for (let done = 0; done < rounds; copies = copies === 2 ? 3 : 2) {
    await scene.setCopies(copies);
    for (const left = [...kinds]; left.length > 0 && done < rounds;) {
      const [[name, round]] = left.splice(random.int(left.length), 1);
      const roles = await scene.converge(), beganMs = Date.now();
      const notes = [`${++done} ${time(beganMs)} ${name}`, `${copies} copies, on ${nodeName(roles.holder)}`];
      const measure = (what: string, ms: number) => {
        times.set(what, [...times.get(what) ?? [], ms]);
        notes.push(`${what} ${seconds(ms)}`);
      };
      try {
        await round(scene, { ...roles, random, measure, note: (text) => notes.push(text) });
        const { holder } = await scene.converge();
        notes.push(`then on ${nodeName(holder)}`, `longest wait ${seconds(clients.longestWaitMs(beganMs))}`);
        await until("the copies are checked", async () => await scene.checkCopies(await scene.converge()));
        await clients.check(holder);
        notes.push(`${clients.commits.length} commits`, `ok after ${seconds(Date.now() - beganMs)}`);
      } finally {
        console.log(notes.join("; "));
      }
    }
  }
  for (const [what, all] of times) {
    console.log(
      `${what}: median ${seconds(median(all))}, longest ${seconds(Math.max(...all))} of ${all.length}`,
    );
  }
}

function seconds(ms: number): string {
  return `${(ms / 1_000).toFixed(1)} s`;
}

Deno.exit(await main());
