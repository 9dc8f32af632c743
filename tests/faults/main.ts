/** The fault test: `deno task faults`, and with `--mixed` `tests/long/upgrades.sh`. See docs/development/testing.md. */
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { seededRandom } from "../../gossip/random.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Lab } from "./lab.ts";
import { PATH_CHOICES } from "./mirrors/paths.ts";
import { EARLIER_BUILD, MixedBuilds } from "./mixed_builds.ts";
import { outageTable } from "./outages.ts";
import { KINDS, ROLLING_UPGRADE, switchBuild } from "./rounds.ts";
import { FaultRun } from "./run.ts";
import { deal } from "./schedule.ts";
import { SERVICE_NAMES } from "./service.ts";
import { stopSignal } from "./stop_signal.ts";

/** Longest run whose commits fit into PostgreSQL's volume. */
const MAX_MINUTES = 300;

type Plan = ReturnType<typeof readPlan>;

/** Returns the exit code: 1 after a violation, and 2 for wrong flags. */
async function main(): Promise<number> {
  let plan: Plan;
  try {
    plan = readPlan();
  } catch (error) {
    console.error(`Cannot run: ${reasonOf(error)}`);
    return 2;
  }
  const { seed, size, kinds, from, isMixed, path, logs } = plan, signal = stopSignal();
  const dir = logs === undefined ? await Deno.makeTempDir({ prefix: "hc-faults-" }) : resolve(logs);
  if (logs !== undefined) await Deno.mkdir(dir);
  console.log(`seed ${seed}, ${kinds.length} kinds of rounds, logs in ${dir}`);
  const isEarlier = Array.from(
    { length: size.nodes },
    (_, node) => isMixed ? node % 2 === 0 : kinds.includes(ROLLING_UPGRADE),
  );
  // The last one is for a machine that joins later.
  await using builds = await MixedBuilds.create({
    from,
    isEarlier: [...isEarlier, false],
  });
  if (signal.aborted) return 1;
  const run = new FaultRun({ seed, size, builds, path, dir, signal, goesOn: true, print: console.log });
  await run.around((lab) => playRounds(run, { ...plan, lab })).catch((error) => {
    console.error(error);
    run.violations.push(`Cannot start or remove the cluster: ${reasonOf(error)}`);
  });
  const summary = [...summarize(run, plan), `The logs are in ${dir}`].join("\n");
  await Deno.writeTextFile(`${dir}/summary.txt`, `${summary}\n`);
  console.log(`\n${summary}`);
  return run.violations.length === 0 ? 0 : 1;
}

function readPlan() {
  const { values } = parseArgs({
    options: {
      minutes: { type: "string" },
      seed: { type: "string", default: `${crypto.getRandomValues(new Uint32Array(1))[0]}` },
      only: { type: "string", default: "" },
      nodes: { type: "string", default: "3" },
      workloads: { type: "string", default: "3" },
      path: { type: "string", default: "both" },
      mixed: { type: "boolean", default: false },
      from: { type: "string", default: EARLIER_BUILD },
      logs: { type: "string" },
    },
  });
  const counts = [values.seed, values.nodes, values.workloads].map(Number), [seed, nodes, workloads] = counts;
  if (!counts.every((count) => Number.isSafeInteger(count) && count >= 0) || nodes < 3) {
    throw new Error("--seed, --nodes and --workloads are whole numbers, with at least 3 nodes");
  }
  const minutes = values.minutes === undefined ? undefined : Number(values.minutes);
  if (minutes !== undefined && !(minutes > 0 && minutes <= MAX_MINUTES)) {
    throw new Error(`--minutes is a number above 0, and at most ${MAX_MINUTES}`);
  }
  const path = PATH_CHOICES.find((each) => each === values.path);
  if (path === undefined) throw new Error(`--path is one of ${PATH_CHOICES.join(", ")}`);
  const { mixed: isMixed, from, logs } = values;
  // Volumes get their spare only when all nodes are upgraded.
  const all = isMixed ? KINDS.filter(({ hasSpare }) => hasSpare !== true) : [ROLLING_UPGRADE, ...KINDS];
  const kinds = all.filter(({ name }) => new RegExp(values.only).test(name));
  if (kinds.length === 0) {
    throw new Error(`--only matches none of:\n${all.map(({ name }) => name).join("\n")}`);
  }
  return {
    seed,
    minutes,
    kinds,
    isMixed,
    path,
    from,
    logs,
    size: { nodes, workloads, services: SERVICE_NAMES },
  };
}

async function playRounds(
  run: FaultRun,
  { seed, minutes, kinds, isMixed, size, lab }: Plan & { lab: Lab },
): Promise<void> {
  const beganMs = performance.now();
  if (kinds.includes(ROLLING_UPGRADE)) {
    await run.playKind(ROLLING_UPGRADE, seededRandom(seed));
    // Volumes keep the daemons of the earlier build until their next mount.
    const victims = [...Array(size.nodes).keys()];
    await run.play({
      name: "power cut after the upgrade",
      victims,
      steps: [],
      play: (stage) => stage.blackOut(() => 0),
    });
  }
  // A single worker has a lease only once all nodes are upgraded.
  if (!isMixed) await lab.worker.start();
  let turn = 0;
  for (const { kind, pass, random } of deal(kinds.filter((kind) => kind !== ROLLING_UPGRADE), seed)) {
    if (minutes === undefined ? pass > 0 : performance.now() - beganMs > minutes * 60_000) return;
    await run.playKind(kind, random);
    if (!isMixed) continue;
    const node = turn++ % size.nodes;
    await run.play({
      name: "change of build",
      victims: [node],
      steps: [],
      play: (stage) => switchBuild(stage, node),
    });
  }
}

function summarize({ rounds, violations, totals }: FaultRun, { kinds, path, seed }: Plan): string[] {
  const missing = kinds.map(({ name }) => name).filter((name) =>
    !rounds.some((round) => round.name === name)
  );
  const counts = Object.entries({ rounds: rounds.length, ...totals, violations: violations.length })
    .map(([what, count]) => `${count} ${what}`);
  return [
    ...outageTable(rounds),
    missing.length === 0 ? "Every kind of round has occurred." : `Did not occur: ${missing.join("; ")}`,
    ...violations,
    `${violations.length === 0 ? "ok" : "FAILED"}: ${counts.join(", ")}; path ${path}, seed ${seed}`,
  ];
}

Deno.exit(await main());
