import { dirname } from "node:path";
import type { TestDocker } from "../../support/docker.ts";
import type { CliOptions, LiveAgent, Outcome } from "./live_agent.ts";

/**
 * The folder of a Compose project on a node that has Docker too. It is within the agent's directory, and removed with that.
 *
 * @example
 * ```ts ignore
 * await using docker = await TestDocker.start(agent.host);
 * await docker.load(postgresImage, "test/postgres:1");
 * const shop = await DockerProject.create("shop", { agent, docker, files: { "compose.yaml": text } });
 * await shop.compose("up", "--detach");
 * const { code, out, err } = await shop.hypercore(["up", "--from-docker", "--yes"]);
 * ```
 */
export class DockerProject {
  private constructor(readonly dir: string, readonly agent: LiveAgent, readonly docker: TestDocker) {}

  /** `files` are texts by their paths in the folder. */
  static async create(
    name: string,
    { agent, docker, files }: { agent: LiveAgent; docker: TestDocker; files: Record<string, string> },
  ): Promise<DockerProject> {
    const project = new DockerProject(`${agent.dir}/${name}`, agent, docker);
    for (const [path, text] of Object.entries(files)) {
      await Deno.mkdir(dirname(`${project.dir}/${path}`), { recursive: true });
      await Deno.writeTextFile(`${project.dir}/${path}`, text);
    }
    return project;
  }

  /** Environment variables with which a program finds `docker` and its engine. */
  get env(): Record<string, string> {
    return { ...this.docker.cliEnv, PATH: `${dirname(this.docker.program)}:${Deno.env.get("PATH")}` };
  }

  /** Runs `docker compose` for this folder, and returns its output. Throws if it fails. */
  compose(...args: string[]): Promise<string> {
    return this.docker.ok("compose", "--project-directory", this.dir, ...args);
  }

  /** Runs Hypercore's command line in this folder, as a user who has Docker. */
  hypercore(args: readonly string[], options: CliOptions = {}): Promise<Outcome> {
    // A host with its own mounts, as in a cluster, starts programs in its root folder.
    const env = { ...this.env, COMPOSE_FILE: `${this.dir}/compose.yaml`, ...options.env };
    return this.agent.cli(args, { cwd: this.dir, ...options, env });
  }

  /** Runs a shell script in this folder, in a terminal; see `LiveAgent.terminal`. */
  terminal(script: string, keys?: Parameters<LiveAgent["terminal"]>[1]): Promise<Outcome> {
    const variables = Object.entries(this.env).map(([name, value]) => `${name}='${value}'`).join(" ");
    return this.agent.terminal(`cd '${this.dir}'; export ${variables}\n${script}`, keys);
  }

  /** Returns `SERVICE STATE RESTART-POLICY` for each of Docker's containers of the project, sorted. */
  async containers(): Promise<string[]> {
    const filter = `label=com.docker.compose.project.working_dir=${this.dir}`;
    const ids = (await this.docker.ok("ps", "--all", "--quiet", "--filter", filter)).split("\n").filter(
      Boolean,
    );
    const format =
      '{{index .Config.Labels "com.docker.compose.service"}} {{.State.Status}} {{.HostConfig.RestartPolicy.Name}}';
    return ids.length === 0
      ? []
      : (await this.docker.ok("inspect", "--format", format, ...ids)).trim().split("\n").sort();
  }
}

/** Removes the volumes that the output of an undone move names as kept, and returns their names. */
export async function removeKeptVolumes(agent: LiveAgent, output: string): Promise<string[]> {
  const lists = output.match(/(?<=during the migration\. That data is kept in )[^;]+/g) ?? [];
  const names = lists.flatMap((list) => list.split(/,\s+/));
  for (const name of names) await agent.ok("volume", "remove", name);
  return names;
}
