import { Allowlist } from "../../runtime/access/allowlist.ts";
import { LiveAgent, type Outcome } from "../e2e/support/live_agent.ts";
import { TestDocker } from "../support/docker.ts";
import { TestHost } from "../support/host.ts";
import { startRegistry, type TestRegistry } from "../support/registry.ts";

/** Address of an engine's registry in its own network. */
export const REGISTRY = "127.0.0.1:5000";

/** Docker or Hypercore, on a host of its own. */
export interface Engine {
  host: TestHost;
  registry: TestRegistry;
  /** Folder for projects, in which services may mount everything. */
  dir: string;
  /** Parent of its containers' cgroups. */
  cgroup: string;
  /** Runs a command of Docker Compose, or the one of the same name, in a project's folder. */
  run(args: readonly string[], directory: string): Promise<Outcome>;
}

/** Starts Docker. `owned` takes what must be disposed; `compose` is the path of another Compose than Debian's. */
export async function startDocker(owned: AsyncDisposableStack, compose?: string): Promise<Engine> {
  const host = owned.use(await TestHost.create());
  const docker = owned.use(await TestDocker.start(host, { hostname: Deno.hostname(), compose }));
  return {
    host,
    registry: await registryOn(host, owned),
    dir: `${docker.dir}/projects`,
    cgroup: docker.namespace,
    async run(args, directory) {
      const { code, stdout, stderr } = await docker.cli([
        "compose",
        "--project-directory",
        directory,
        ...args,
      ]);
      return { code, out: stdout, err: stderr };
    },
  };
}

/** Starts an agent that allows what Docker allows. `owned` takes what must be disposed. */
export async function startHypercore(owned: AsyncDisposableStack): Promise<Engine> {
  const agent = owned.use(await LiveAgent.prepare());
  const dir = `${agent.dir}/projects`;
  await Deno.mkdir(dir);
  agent.flags = ["--profile", "lan"];
  await agent.run();
  await new Allowlist({ dataDir: agent.dataDir }).add(["host-network", "host-pid", "privileged"]);
  return {
    host: agent.host,
    registry: await registryOn(agent.host, owned),
    dir,
    cgroup: agent.namespace,
    run: (args, cwd) => agent.cli(args[0] === "up" ? [...args, "--yes", "--verbose"] : args, { cwd }),
  };
}

async function registryOn(host: TestHost, owned: AsyncDisposableStack): Promise<TestRegistry> {
  const registry = owned.use(await startRegistry());
  owned.use(await registry.serveOn(host, REGISTRY));
  return registry;
}
