import assert from "node:assert/strict";
import { DiskNode } from "../../support/disk_node.ts";
import { TestDocker, type TestDockerOptions } from "../../support/docker.ts";
import { commandsOf } from "../../support/documents.ts";
import type { TestHost } from "../../support/host.ts";
import { TestLan } from "../../support/lan.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import type { LiveAgent, Outcome } from "../support/live_agent.ts";
import { isWhole, step } from "../support/live_cluster.ts";
import { volumesOn } from "../support/mirrored_volumes.ts";
import { type SshMachine, sshMachine, startWhenInstalled } from "../support/ssh_machine.ts";

const STORY = commandsOf("README.md").map((command) =>
  command.replace(/^sudo (\.\/)?/, "").replaceAll("10.0.0.", "10.77.0.")
);
const [INSTALL, ADD_SECOND, ADD_THIRD, UP] = STORY.slice(
  STORY.findIndex((command) => command.includes("--floating-address")),
);
/** The floating address, at which visitors find the site. */
export const ADDRESS = /--floating-address (\S+)/.exec(INSTALL)![1];
const PROJECT = "/srv/site";
/** The folder of the first machine in which a site keeps its uploads. */
export const UPLOADS = `${PROJECT}/uploads`;
/** User id of a site's web server. */
export const WEB_USER = 33;
const DISK_BYTES = 8 * 2 ** 30;

/**
 * The three machines of the README's story, with Docker on the first, and a client. Each has its own disk, /srv and network. Only systemd
 * is a stand-in: each agent is started with the settings that `install` has written.
 */
export class SiteMachines implements AsyncDisposable {
  readonly nodes: DiskNode[] = [];
  readonly #logins: SshMachine[] = [];
  docker!: TestDocker;

  private constructor(
    readonly dir: string,
    private readonly lan: TestLan,
    private readonly owned: AsyncDisposableStack,
  ) {}

  /** Boots the machines, and starts Docker but no agent. */
  static async start(docker: TestDockerOptions = {}): Promise<SiteMachines> {
    await using undo = new AsyncDisposableStack();
    const owned = undo.use(new AsyncDisposableStack());
    const dir = owned.adopt(await makeStateDir("hc-site-"), (dir) => Deno.remove(dir, { recursive: true }));
    const lan = owned.use(await TestLan.create(4)), machines = new SiteMachines(dir, lan, owned);
    for (const [index, name] of ["n1", "n2", "n3"].entries()) {
      const options = { name, sizeBytes: DISK_BYTES, logFile: `${dir}/${name}.log`, isUrgent: true };
      machines.nodes.push(owned.use(await DiskNode.create(options)));
      await boot(machines.nodes[index], lan, index);
    }
    machines.docker = owned.use(await TestDocker.start(lan.hosts[0], docker));
    undo.move();
    return machines;
  }

  /** Throws while a machine has no power. */
  get agents(): LiveAgent[] {
    return this.nodes.map(({ agent }) => agent);
  }

  /** The machine of the site's visitors. */
  get client(): TestHost {
    return this.lan.hosts[3];
  }

  /** Environment with which `ssh` logs in to the first machine, once the cluster is formed. */
  get loginEnv(): Record<string, string> {
    return this.#logins[0].env;
  }

  /** Runs a step of a test, whose failure shows the logs of the agents. */
  step(t: Deno.TestContext, what: string, action: () => Promise<void>): Promise<void> {
    return step(t, what, () => action().catch((cause) => failWithLogs(cause, this.dir)));
  }

  /** Creates {@linkcode UPLOADS}, and starts a Compose file as Docker's project `site`. */
  async runInDocker(compose: string): Promise<void> {
    const directory = this.nodes[0].disk.path + PROJECT;
    await Deno.mkdir(directory);
    await Deno.writeTextFile(`${directory}/compose.yaml`, compose);
    await this.docker.host.run("install", "--directory", `--owner=${WEB_USER}`, "--mode=700", UPLOADS);
    await this.docker.ok("compose", "--project-directory", PROJECT, "up", "--detach");
  }

  /** Runs the first three commands of the README's story. */
  async formCluster(): Promise<void> {
    const logins = this.#logins;
    for (const agent of this.agents) logins.push(await sshMachine(agent));
    const commands = [`ssh -q root@${TestLan.address(0)} ${INSTALL}`, ADD_SECOND, ADD_THIRD];
    for (const [index, agent] of this.agents.entries()) {
      await startWhenInstalled(agent, logins[index], this.run(commands[index], logins[index]));
    }
    await isWhole(this.agents);
  }

  /** Runs the fourth command. Asserts that it asks once, stops Docker's project, and leaves the Compose file as it is. */
  async moveIn(): Promise<void> {
    const readFile = async () => (await this.docker.host.run("cat", `${PROJECT}/compose.yaml`)).stdout;
    const compose = await readFile();
    const { code, out, err } = await this.run(`echo y | script -qec '${UP}' /dev/null`);
    console.log((out + err).replaceAll(/^.*reading \d.*\r?\n/gm, ""));
    assert.equal(code, 0, out + err);
    assert.match(out, /The site will be down for about 5 seconds.*\[y\/N\]/s);
    assert.equal(out.match(/\[y\/N\]/g)?.length, 1);
    assert.equal(await this.docker.ok("ps", "--quiet"), "");
    assert.equal(await readFile(), compose);
  }

  /** Runs a command in the project's folder on the first machine. */
  run(command: string, login = this.#logins[0]): Promise<Outcome> {
    const { docker, nodes: [{ agent }] } = this;
    return shell(agent, `cd ${PROJECT}; ${command}`, { ...docker.cliEnv, ...login.env }, docker);
  }

  /**
   * Cuts the power of a machine, runs `meanwhile` with the time of the cut by `performance.now`, boots the machine, and waits until all
   * copies of `count` volumes are in sync. Link and disk fail before any process ends, so nothing in the page cache reaches a copy.
   */
  async withoutPower(
    index: number,
    meanwhile: (cutAtMs: number) => Promise<unknown>,
    count?: number,
  ): Promise<void> {
    await untilProtected(this.agents, count);
    const node = this.nodes[index], { wrapper } = node.agent;
    await this.lan.unplug([index]);
    const cutAtMs = performance.now();
    await node.powerCut();
    await meanwhile(cutAtMs);
    await Object.assign(await boot(node, this.lan, index), { wrapper }).run();
    await untilProtected(this.agents, count);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.owned.disposeAsync();
  }
}

/** Boots a machine, whose /srv is on its own disk, without starting the agent. */
export async function boot(node: DiskNode, lan: TestLan, index: number): Promise<LiveAgent> {
  const host = await lan.replace(index), srv = `${node.disk.path}/srv`;
  await Deno.mkdir(srv, { recursive: true });
  await host.run("mount", "--bind", srv, "/srv");
  return await node.boot(host);
}

/** Runs a script as root on a machine that has `docker` and `hypercore`. */
async function shell(
  agent: LiveAgent,
  script: string,
  env: Record<string, string>,
  docker: TestDocker,
): Promise<Outcome> {
  const { code, stdout, stderr } = await agent.host.runCommand({
    program: "sh",
    args: ["-c", `PATH=$PATH:$(dirname "$0"); ${script}`, docker.program],
    env: agent.cliEnv(env),
    timeoutMs: 3 * DEADLINE_MS,
  });
  return { code, out: stdout, err: stderr };
}

/** Waits until all nodes are members, and see all copies in sync of each of `count` volumes. */
export async function untilProtected(agents: readonly LiveAgent[], count = 2): Promise<void> {
  await isWhole(agents);
  let seen: unknown;
  for (const agent of agents) {
    await until(() => `${agent.name} sees all copies in sync: ${JSON.stringify(seen)}`, async () => {
      const volumes = seen = await volumesOn(agent);
      return volumes.length === count &&
        volumes.every(({ problem, wantedCopies, copies = [] }) =>
          !problem && copies.filter(({ state }) => state === "in sync").length === wantedCopies
        );
    });
  }
}

/** Throws an error again, with the ends of the logs that the three agents have in `dir`. */
export function failWithLogs(cause: Error, dir: string): never {
  const logs = ["n1", "n2", "n3"].map((name) =>
    `--- ${name}\n${Deno.readTextFileSync(`${dir}/${name}.log`).slice(-6_000)}`
  );
  throw new Error(`${cause.message}\n${logs.join("\n")}`, { cause });
}
