import { dirname } from "node:path";
import { helperEnvironment } from "../../../runtime/lib/command.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { cgroupPids, cpuCgroupDir, cpuSecondsOf, removeCgroup } from "../../support/cgroup.ts";
import { killAndWait } from "../../e2e/support/processes.ts";
import { TestDocker } from "../../support/docker.ts";
import { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import type { SystemName } from "./row.ts";

const IMAGE = "docker.io/bench/box:1";
/** Port of browser.ts in the network of the first node. */
const BROWSER_PORT = 8090;

/** Hypercore's nodes or a Docker engine. */
export interface System {
  name: SystemName;
  /** Where clients run: the first node. */
  host: TestHost;
  /** Hypercore's nodes; none for Docker. */
  agents: readonly LiveAgent[];
  /** Directory for input and output. */
  dir: string;
  /** Variables of prelude.sh and of the system's command line. */
  env: Record<string, string>;
  cgroups: Cgroups;
  /** Returns the CPU time so far, with that of ended processes. The daemons' time includes their containers. */
  cpuMs(): { client: number; daemons: number };
}

/** Directories of the cgroups of a system. Scripts that are not measured run in `other`. */
type Cgroups = Record<"client" | "daemons" | "other", string>;

/** What differs between Hypercore and Docker. `namespaces` are the parents of the containers' cgroups. */
type Daemons = Pick<System, "host" | "env" | "agents"> & { namespaces: string[] };

/** Returns the executable of a system of Hypercore; undefined if none is given. */
export function programOf(name: "hypercore" | "earlier"): string | undefined {
  return Deno.env.get(name === "hypercore" ? "HYPERCORE_PROGRAM" : "HYPERCORE_PROGRAM_BEFORE");
}

/** Starts a system in networks of its own. `owned` takes what must be disposed. */
export async function startSystem(
  name: SystemName,
  { owned, nodes, hasBuilder }: { owned: AsyncDisposableStack; nodes: number; hasBuilder?: boolean },
): Promise<System> {
  const dir = await makeStateDir("hc-features-");
  owned.defer(() => Deno.remove(dir, { recursive: true }));
  const cgroups = { client: newCgroup(owned), daemons: newCgroup(owned), other: newCgroup(owned) };
  const wrapper = entering(cgroups.daemons);
  const { host, agents, env, namespaces } = name === "docker"
    ? await startDocker(owned, wrapper)
    : await startNodes(owned, { wrapper, nodes, program: programOf(name)! });
  if (hasBuilder) {
    const builder = await startDocker(owned, wrapper);
    namespaces.push(...builder.namespaces);
    env.BUILDER = builder.env.DOCKER_HOST;
    env.DOCKER_CONFIG ??= builder.env.DOCKER_CONFIG;
    env.PATH = `${dirname(builder.env.PROGRAM)}:${helperEnvironment().PATH}`;
  }
  owned.defer(async () => {
    for (const pid of [cgroups.client, cgroups.other].flatMap(cgroupPids)) await killAndWait(pid);
  });
  const daemonDirs = [cgroups.daemons, ...namespaces.map(cpuCgroupDir)];
  return {
    name,
    host,
    agents,
    dir,
    env: { ...env, SYSTEM: name, IMAGE, BROWSER_PORT: `${BROWSER_PORT}` },
    cgroups,
    cpuMs: () => ({
      client: 1000 * cpuSecondsOf(cgroups.client),
      daemons: 1000 * daemonDirs.reduce((sum, each) => sum + cpuSecondsOf(each), 0),
    }),
  };
}

/** Starts browser.ts as a client of a system, and resolves once it has logged in. */
export async function startBrowser({ host, env, cgroups }: System): Promise<void> {
  const script = new URL("browser.ts", import.meta.url).pathname;
  const [program, ...args] = [...entering(cgroups.client), Deno.execPath(), "run", "-A", "--no-check"];
  const child = host.spawn(program, [...args, "--location=http://127.0.0.1:8001", script], {
    env,
    stdin: "null",
    stdout: "piped",
  });
  for await (const _ of child.stdout) return;
  throw new Error("Cannot log in to the dashboard");
}

async function startNodes(
  owned: AsyncDisposableStack,
  { wrapper, nodes, program }: { wrapper: string[]; nodes: number; program: string },
): Promise<Daemons> {
  const replacingProgram = ["sh", "-c", 'shift; exec "$0" "$@"', program];
  const { agents } = owned.use(
    await LiveCluster.start(nodes, { wrapper: [...wrapper, ...replacingProgram] }),
  );
  for (const agent of agents) await agent.load(busyboxImage(), IMAGE);
  const [first] = agents;
  return {
    host: first.host,
    agents,
    env: first.cliEnv({ PROGRAM: program, TOKEN: first.token, STATE_DIR: first.stateDir, CONSENT: "--yes" }),
    namespaces: agents.map(({ namespace }) => namespace),
  };
}

async function startDocker(owned: AsyncDisposableStack, wrapper: string[]): Promise<Daemons> {
  const host = owned.use(await TestHost.create());
  const engine = owned.use(await TestDocker.start(host, { wrapper }));
  await engine.load(busyboxImage(), IMAGE);
  return {
    host,
    agents: [],
    env: { ...engine.cliEnv, PROGRAM: engine.program },
    namespaces: [engine.namespace],
  };
}

function newCgroup(owned: AsyncDisposableStack): string {
  const dir = cpuCgroupDir(`features-${crypto.randomUUID().slice(0, 8)}`);
  Deno.mkdirSync(dir);
  owned.defer(() => removeCgroup(dir, { heir: `${dir}/..` }));
  return dir;
}

/** Returns the words that run a command in a cgroup. */
function entering(dir: string): string[] {
  return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', `${dir}/cgroup.procs`];
}
