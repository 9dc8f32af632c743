import { type Random, seededRandom } from "../../gossip/random.ts";
import type { ComposeFile, Scenario, Service, Step } from "./scenario.ts";

const NAMES = ["one", "two", "three"];
const OPERATIONS = 4;

/** Values from which a service gets a random selection. */
const KEYS: Readonly<Record<string, readonly unknown[]>> = {
  entrypoint: ["/bin/probe", ["probe", "a b"], "probe 'x' y"],
  user: ["app", "1000", "app:staff", "1234", "0:50", "1000:29", "root", ""],
  working_dir: ["/tmp", "/new/folder", "/home/app/", ""],
  hostname: ["chosen", "chosen.example.org"],
  init: [true, false],
  tty: [true],
  stdin_open: [true],
  read_only: [true],
  stop_signal: ["SIGHUP", "USR2", "15"],
  mem_limit: ["64m", "1g", 134_217_728, "0.5g"],
  cpus: [0.5, "1", 0.75],
  pids_limit: [100, -1],
  shm_size: ["1m", "1gb", 4_194_304],
  ulimits: [{ nofile: 800 }, { nofile: { soft: 300, hard: 600 } }],
  cap_add: [["NET_ADMIN"], ["CAP_SYS_PTRACE", "chown"]],
  cap_drop: [["ALL"], ["NET_RAW", "MKNOD"]],
  security_opt: [["no-new-privileges"], ["no-new-privileges:false"]],
  tmpfs: ["/ram", ["/ram:size=1m,exec"], ["/ram:mode=750,uid=1000"], ["/ram:ro"]],
};

/** Parts of commands and of the values of variables. */
const WORDS = [
  "a",
  "--b=c",
  "'d e'",
  '"f g"',
  "''",
  "h\\ i",
  '"\\"j\\""',
  "$$K",
  "${UNSET:-l}",
  "ü",
  "*",
  "#",
  "&&",
  "=",
];

/** Generates three services with random keys, and random operations on them. Equal seeds give equal scenarios. */
export function randomScenario(seed: number): Scenario {
  const random = seededRandom(seed);
  let compose: ComposeFile = {
    services: Object.fromEntries(NAMES.map((name) => [name, randomService(random, name)])),
    volumes: Object.fromEntries(NAMES.map((name) => [name, {}])),
  };
  const files = Object.fromEntries(
    NAMES.flatMap((name) => [[`${name}/row`, name], [`../node/${name}/row`, name]]),
  );
  const up = { command: "up -d" };
  const steps: Step[] = [{ push: 1, compose, files, ...up }];
  for (let count = 0; count < OPERATIONS; count++) {
    const name = pick(random, NAMES);
    const edited = { ...compose, services: { ...compose.services, [name]: randomService(random, name) } };
    const next = pick<Step[]>(random, [
      [{ compose: edited, ...up }],
      [{ push: count + 2, command: "pull" }, up],
      [{ command: `restart ${name}` }],
      [{ crash: name }],
      [
        { command: `${pick(random, ["stop", "kill"])} ${name}` },
        pick(random, [up, { command: `start ${name}` }]),
      ],
      [{ command: pick(random, ["down", "down -v"]) }, up],
    ]);
    compose = next[0].compose ?? compose;
    steps.push(...next);
  }
  return { name: `seed${seed}`, hasVolume: random.int(2) === 0, ports: NAMES.map(portOf), steps };
}

function randomService(random: Random, name: string): Service {
  const text = () => Array.from({ length: 1 + random.int(4) }, () => pick(random, WORDS)).join(" ");
  const keys = Object.entries(KEYS).filter(() => random.int(4) === 0);
  const target = pick(random, ["/seed", "/empty", "/data"]);
  const source = pick(random, [name, name, `./${name}`, `$NODE/${name}`]);
  return {
    ...Object.fromEntries(keys.map(([key, values]) => [key, pick(random, values)])),
    restart: pick(random, ["always", "unless-stopped", "on-failure"]),
    command: pick(random, [text(), [text(), text()], null]),
    environment: { [pick(random, ["A", "a.b", "HOME", "OF_IMAGE"])]: text() },
    volumes: [`${source}:${target}${pick(random, ["", ":rw", ":ro"])}`],
    ports: [`${portOf(name)}:80`],
    probe: {
      PORT: "80",
      PEERS: `${pick(random, NAMES)}:80`,
      START: `echo start >>${target}/log`,
      STOP: `${target}/log`,
      PATHS: `${target} /ram /declared`,
    },
  };
}

function portOf(name: string): number {
  return 8080 + NAMES.indexOf(name);
}

function pick<T>(random: Random, values: readonly T[]): T {
  return values[random.int(values.length)];
}
