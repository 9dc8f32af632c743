/** Random sequences of edits and commands for one project. tests/long/runbooks/sequences_test.ts runs them. */

import { type Random, seededRandom } from "../../../gossip/random.ts";

/** Number of random steps after the first `up`. */
const STEPS = 8;

/** What the edits change in the project. */
export interface Settings {
  versions: Readonly<Record<string, number>>;
  /** Name of the service that is renamed and removed; undefined while the file lacks it. */
  worker?: string;
  /** The job that exits with an error. */
  failing?: string;
}

/** A command, and the project as it is edited before. */
export interface Step {
  settings: Settings;
  command: string;
}

const UP_COMMANDS = [
  "up -d",
  "up -d",
  "up -d --remove-orphans",
  "up -d --no-recreate",
  "up -d --scale web=2",
  "up -d SERVICE",
  "up -d --no-deps SERVICE",
  "up -d --force-recreate SERVICE",
  "--profile mail up -d",
];
const OTHER_COMMANDS = [
  "stop",
  "stop SERVICE",
  "start",
  "start SERVICE",
  "restart",
  "restart SERVICE",
  "kill",
  "rm -fs SERVICE",
  "down",
  "down -v",
  "down --remove-orphans",
  "--profile mail down -v",
  "exec -T db touch /data/ROW",
  "run --rm -T --no-deps db touch /data/ROW",
];

/** Returns the steps of a seed. */
export function randomSequence(seed: number): Step[] {
  const random = seededRandom(seed);
  let settings: Settings = { versions: {}, worker: "worker" };
  const steps = [{ settings, command: pick(random, ["up -d", "--profile mail up -d"]) }];
  for (let number = 1; number <= STEPS; number++) {
    if (random.int(2) === 0) settings = edited(settings, { random, number });
    const command = pick(random, pick(random, [UP_COMMANDS, OTHER_COMMANDS]))
      .replace("SERVICE", pick(random, ["db", "web", "mail", "report"])).replace("ROW", `row-${number}`);
    steps.push({ settings, command });
  }
  return steps;
}

/**
 * Returns the Compose file. Each start of a service leaves its version in its volume, and a line with the service and a random id of its
 * container in log/SERVICE/starts. `project` tells the processes of this project from others.
 */
export function composeFile({ versions, worker, failing }: Settings, project: string): string {
  const service = (name: string, { volume, end }: { volume: string; end: string }) => ({
    image: "test/box:1",
    volumes: [`./log/${name}:/log`, `${volume}:/data`],
    command: [
      "sh",
      "-c",
      `test -e /id || cat /proc/sys/kernel/random/uuid >/id; touch /data/${name}-${versions[name] ?? 0}; ` +
      `echo ${project} ${name} >/owner; echo ${name} $$(cat /id) >>/log/starts; ${end}`,
    ],
  });
  // Without a health check, Hypercore watches each update for ten seconds.
  const healthcheck = { test: ["CMD", "true"], interval: "3s" };
  const server = (name: string, volume = name) => ({
    ...service(name, { volume, end: "exec sleep 1d" }),
    healthcheck,
  });
  const job = (name: string) => service(name, { volume: "db", end: `exit ${Number(name === failing)}` });
  const services = {
    db: server("db"),
    migrate: { ...job("migrate"), depends_on: ["db"] },
    web: {
      ...server("web"),
      depends_on: {
        db: { condition: "service_started" },
        migrate: { condition: "service_completed_successfully" },
      },
    },
    report: job("report"),
    mail: { ...server("mail"), profiles: ["mail"] },
    ...worker !== undefined && { [worker]: server(worker, "queue") },
  };
  return JSON.stringify({ services, volumes: { db: {}, web: {}, mail: {}, queue: {} } });
}

function edited(settings: Settings, { random, number }: { random: Random; number: number }): Settings {
  const kind = pick(random, ["db", "web", "mail", "migrate", "worker", "worker", "failing"]);
  if (kind === "worker") return { ...settings, worker: pick(random, [undefined, `worker${number}`]) };
  if (kind === "failing") return { ...settings, failing: settings.failing ? undefined : "report" };
  return { ...settings, versions: { ...settings.versions, [kind]: number } };
}

function pick<T>(random: Random, values: readonly T[]): T {
  return values[random.int(values.length)];
}
