import { setTimeout as delay } from "node:timers/promises";
import { cacheNameOf, invocation } from "../../e2e/support/deno_args.ts";
import { API_PORT, LiveAgent } from "../../e2e/support/live_agent.ts";
import { TestDocker } from "../../support/docker.ts";
import { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { type Comparison, sharedRuns } from "./comparison.ts";
import type { Load } from "./loads.ts";
import { type Invocation, timeCommand } from "./timed_command.ts";

const IMAGE_NAME = "docker.io/bench/idle:1";
const IDLE = ["sh", "-c", "echo started; exec sleep 100000"];
const CONTAINERS = 50;
/** Time without commands after which memory is measured, milliseconds. */
const IDLE_MS = 90_000;
/** Pause before a timed command, so that it does not compete with what the previous command left to do, in milliseconds. */
const SETTLE_MS = 300;

/** A web server that exits at once on SIGTERM. */
const SERVICE = {
  image: IMAGE_NAME,
  command: ["sh", "-c", "trap 'exit 0' TERM; echo started; httpd -f -p 80 -h /tmp & wait"],
  restart: "always",
};
const PROJECT = {
  name: "bench",
  services: {
    a: SERVICE,
    b: { ...SERVICE, depends_on: ["a"] },
    c: { ...SERVICE, depends_on: ["b"], ports: ["8100:80"] },
  },
};
const UP = "up -d --wait";
/** The commands that need a running project, with their targets. */
const WHILE_UP = { "ps": 1, "logs a": 1, "exec -T a true": 1, "run --rm -T --no-deps a true": 1 };
/** The commands of one round beside an earlier build. The plain `up -d` has nothing to change. */
const CYCLE = [UP, ...Object.keys(WHILE_UP), "up -d", "down"];
/** Programs that show Deno's share of `ps`. */
const DENO_CONTROLS = {
  "an empty Deno program": "",
  "a Deno program with one `fetch`": `await (await fetch("http://127.0.0.1:${API_PORT}/")).text();`,
};

/** Compares the everyday commands with Compose's, as whole processes in the directory of a project with three services. */
export async function composeCommands(owned: AsyncDisposableStack): Promise<Comparison[]> {
  if (!hasExecutable()) return [];
  const { agent, docker } = await startSystems(owned);
  const cwd = await writeProject(agent);
  const own = new Project(agent.host, { words: invocation([]).flat(), env: agent.cliEnv(), cwd });
  const peer = new Project(docker.host, { words: [docker.program, "compose"], env: docker.cliEnv, cwd });
  const row = (title: string, loadOf: (project: Project) => Load, target?: number): Comparison => ({
    title: `${title}, ms`,
    isTime: true,
    own: loadOf(own),
    peers: [{ name: "Docker Compose", load: loadOf(peer), target }],
  });
  const whileUp = (command: string) => (project: Project) => () => project.timeWhileUp(command);
  const besidePs = (title: string, load: Load) => ({ ...row(title, whileUp("ps")), own: load });
  const denoControls = Object.entries(DENO_CONTROLS).map(([name, text], i) => {
    const file = `${agent.dir}/control${i}.js`;
    Deno.writeTextFileSync(file, `${text} Deno.exit();`);
    const words = [Deno.execPath(), "run", "-A", "--no-config", file];
    return besidePs(`control of \`ps\`: ${name}`, () => durationMs(agent.host, { words, env: {}, cwd }));
  });
  const firstRun = async () => {
    const cache = await Deno.makeTempDir({ dir: agent.dir });
    const ms = await own.timeWhileUp("ps", { HYPERCORE_CACHE_DIR: cache });
    await Deno.remove(cache, { recursive: true });
    return ms;
  };
  const bareExec = async () => {
    const id = (await agent.ok("ps", "-q", `${PROJECT.name}/a`)).trim();
    const words = ["runc", "--root", `${agent.stateDir}/runtimes/${agent.namespace}`, "exec", id, "true"];
    await delay(SETTLE_MS);
    return await durationMs(agent.host, { words, env: {}, cwd });
  };
  return [
    row(`\`${UP}\``, (project) => project.cycles(0), 0.9),
    row("`down`", (project) => project.cycles(1), 1.1),
    row("control of `down`: nothing to remove", (project) => project.cycles(2)),
    ...Object.entries(WHILE_UP).map(([command, target]) => row(`\`${command}\``, whileUp(command), target)),
    row("control of `up`: nothing to change", whileUp(UP)),
    { ...row("control of `exec`: a bare `runc exec`", whileUp("exec -T a true")), own: bareExec },
    ...denoControls,
    besidePs("`ps` as the first run of a new executable", firstRun),
  ];
}

/**
 * Compares the everyday commands with those of an `earlier` bundle, each with its own agent. The project has
 * no volumes, so the defaults for copies do not matter.
 */
export async function commandsOfBoth(owned: AsyncDisposableStack, earlier: string): Promise<Comparison[]> {
  const now = await startCycles(owned, Deno.env.get("HYPERCORE_BUNDLE")!);
  const before = await startCycles(owned, earlier);
  const titles = CYCLE.flatMap((
    command,
  ) => [`\`${command}\`, ms`, `\`${command}\`, CPU time of the client, ms`]);
  return titles.map((title, at) => ({
    title,
    isTime: true,
    own: now(at),
    peers: [{ name: "earlier build", load: before(at), target: 1.05 }],
  }));
}

/** Starts an agent of a bundle. Returns the loads of {@linkcode CYCLE}: for each command its duration, and then its CPU time. */
async function startCycles(owned: AsyncDisposableStack, bundle: string): Promise<(index: number) => Load> {
  const agent = owned.use(await LiveAgent.start({ flags: ["--proxy-workers", "0"], bundle }));
  await agent.load(await busyboxImage(), IMAGE_NAME);
  const cwd = await writeProject(agent);
  return sharedRuns(async () => {
    const figures: number[] = [];
    for (const args of CYCLE.map((command) => command.split(" "))) {
      const env = agent.cliEnv({ DENO_DIR: `${agent.dir}/deno-${cacheNameOf(args)}` });
      await delay(SETTLE_MS);
      const { wallMs, cpuMs } = await timeCommand(agent.host, {
        words: invocation(args, [], bundle).flat(),
        env,
        cwd,
      });
      figures.push(wallMs, cpuMs);
    }
    return figures;
  });
}

/** Returns the directory of a new project. */
async function writeProject(agent: LiveAgent): Promise<string> {
  const dir = `${agent.dir}/bench`;
  await Deno.mkdir(dir);
  await Deno.writeTextFile(`${dir}/compose.yaml`, JSON.stringify(PROJECT));
  return dir;
}

/** The project on one system. Commands are given as their arguments, separated by spaces. */
class Project {
  #isUp = false;

  /** Loads for `up`, for `down`, and for a second `down`. They must be measured before the project is left running. */
  readonly cycles = sharedRuns(async () => [
    await this.#time(UP),
    await this.#time("down"),
    await this.#time("down"),
  ]);

  constructor(private readonly host: TestHost, private readonly program: Invocation) {}

  /** Returns the duration of a command in milliseconds. The first call starts the project, and leaves it running. */
  async timeWhileUp(command: string, env?: Record<string, string>): Promise<number> {
    if (!this.#isUp) await this.#time(UP);
    this.#isUp = true;
    return await this.#time(command, env);
  }

  async #time(command: string, env?: Record<string, string>): Promise<number> {
    const { program } = this;
    await delay(SETTLE_MS);
    return await durationMs(this.host, {
      words: [...program.words, ...command.split(" ")],
      env: { ...program.env, ...env },
      cwd: program.cwd,
    });
  }
}

/** Compares the memory of an idle node with Docker's: daemons and shims, without the containers. */
export async function idleMemory(owned: AsyncDisposableStack): Promise<Comparison[]> {
  if (!hasExecutable()) return [];
  const { agent, docker } = await startSystems(owned);
  const file = `${agent.dir}/idle.json`, project = ["--file", file, "--project-name", "bench"];
  const deploy = { replicas: CONTAINERS, resources: { reservations: { memory: "16M" } } };
  await Deno.writeTextFile(
    file,
    JSON.stringify({ services: { idle: { image: IMAGE_NAME, command: IDLE, restart: "always", deploy } } }),
  );
  await agent.ok("deploy", ...project);
  await docker.ok("compose", ...project, "up", "--detach");
  await delay(IDLE_MS);
  return [{
    title: `idle memory with ${CONTAINERS} containers, MiB`,
    isTime: true,
    own: () => memoryMebibytes(agent.host),
    peers: [{ name: "Docker", load: () => memoryMebibytes(docker.host), target: 1.05 }],
  }];
}

function hasExecutable(): boolean {
  if (Deno.env.has("HYPERCORE_PROGRAM")) return true;
  console.error("this row needs the absolute path of an executable in HYPERCORE_PROGRAM");
  return false;
}

async function startSystems(owned: AsyncDisposableStack): Promise<{ agent: LiveAgent; docker: TestDocker }> {
  // With the default number of workers.
  const agent = owned.use(await LiveAgent.start({ flags: ["--proxy-workers", "0"] }));
  const docker = owned.use(await TestDocker.start(owned.use(await TestHost.create())));
  for (const each of [agent, docker]) await each.load(await busyboxImage(), IMAGE_NAME);
  return { agent, docker };
}

async function durationMs(host: TestHost, invocation: Invocation): Promise<number> {
  return (await timeCommand(host, invocation)).wallMs;
}

/**
 * Returns the anonymous memory of the processes in a host's network, plus each of their mapped files once. PSS would share files with
 * the other system.
 */
async function memoryMebibytes(host: TestHost): Promise<number> {
  let anonymous = 0;
  const files = new Map<string, number>();
  const { stdout } = await new Deno.Command("sh", {
    args: ["-c", 'for pid in $(ip netns pids "$0"); do cat "/proc/$pid/smaps"; done', host.name],
  }).output();
  const mappings = new TextDecoder().decode(stdout).matchAll(
    /^\w+-\w+ \S+ (.*)[^]*?^Rss: +(\d+)[^]*?^Anonymous: +(\d+)/gm,
  );
  for (const [, file, resident, own] of mappings) {
    anonymous += Number(own);
    files.set(file, Math.max(files.get(file) ?? 0, Number(resident) - Number(own)));
  }
  return files.values().reduce((sum, size) => sum + size, anonymous) / 1024;
}
