import assert from "node:assert/strict";
import { dirname } from "node:path";
import { fakeSystemd } from "../../e2e/support/fake_systemd.ts";
import type { LiveAgent, Outcome } from "../../e2e/support/live_agent.ts";
import type { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { MixedBuilds, RELEASES } from "../../faults/mixed_builds.ts";
import { TestDocker } from "../../support/docker.ts";
import { DEADLINE_MS } from "../../support/until.ts";
import { CPU, InstalledNodes } from "./installed_nodes.ts";

export const FLOATING_ADDRESS = "10.77.0.100";
/** The two builds: an earlier release, and the working tree. */
export type Build = "old" | "new";

/** The long wait before a failback leaves the services where the test has put them. */
const FLAGS = ["--profile", "lan", "--floating-address", FLOATING_ADDRESS, "--failback-after", "1h"];

/** Removes the mounts of volumes and managed directories, as a reboot does. `$0` is the data directory. */
const UNMOUNT_VOLUMES =
  /* sh */ `findmnt --raw --noheadings --output TARGET | grep -e "^$0/volumes/" -e ^/srv/ | sort --reverse |
  xargs --no-run-if-empty --max-args=1 umount --lazy`;

type SetSystemState = Awaited<ReturnType<typeof fakeSystemd>>;

/** Where a script runs, and which build its `hypercore` is. */
export interface Shell {
  on: LiveAgent;
  client: Build;
  token?: string;
}

export interface OldClusterOptions {
  /** The release that the nodes begin with; 0.4.0 by default. */
  from?: keyof typeof RELEASES;
  /** Returns further flags of a node's agent. */
  flagsOf?: (index: number) => string[];
}

/** Three installed nodes that begin with an earlier release, built from git's history. Each has its own /srv, and n1 has Docker. */
export class OldCluster implements AsyncDisposable {
  private constructor(
    readonly nodes: InstalledNodes,
    readonly docker: TestDocker,
    /** The directory with the files of each release. */
    readonly releases: Record<Build, string>,
    readonly versions: Record<Build, string>,
    private readonly systemStates: Map<LiveAgent, SetSystemState>,
    private readonly owned: AsyncDisposable,
  ) {}

  static async start(
    { from = "0.4.0", flagsOf: furtherFlagsOf }: OldClusterOptions = {},
  ): Promise<OldCluster> {
    // Until its release, the working tree has the version of the previous one.
    const versions = { old: from, new: "99.0.0" };
    await using builds = await MixedBuilds.create({ from: RELEASES[from], isEarlier: [true, false] });
    const build = { version: versions.new, commit: "test", build: "bundled" };
    await Deno.writeTextFile(`${builds.bundleOf(1)}/build.json`, JSON.stringify(build));
    await using owned = new AsyncDisposableStack();
    const systemds = owned.use(new AsyncDisposableStack());
    const first = { version: versions.old, bundle: builds.bundleOf(0) };
    const flagsOf = (index: number) => [...FLAGS, ...furtherFlagsOf?.(index) ?? []];
    const nodes = owned.use(await InstalledNodes.start({ first, flagsOf }));
    const releases = {
      old: await nodes.release({ name: "old", ...first }),
      new: await nodes.release({ name: "new", version: versions.new, bundle: builds.bundleOf(1) }),
    };
    const systemStates = new Map<LiveAgent, SetSystemState>();
    for (const agent of nodes.cluster.agents) {
      await agent.host.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/srv");
      const runInstalled = agent.wrapper;
      systemStates.set(agent, await fakeSystemd(agent, systemds));
      agent.wrapper = [...agent.wrapper, ...runInstalled];
      await agent.end("SIGTERM");
      await agent.run();
    }
    await nodes.cluster.heal();
    const docker = owned.use(await TestDocker.start(nodes.cluster.agents[0].host));
    return new OldCluster(nodes, docker, releases, versions, systemStates, owned.move());
  }

  get cluster(): LiveCluster {
    return this.nodes.cluster;
  }

  /** Runs a script as root in /srv until its first failure, and prints what it has printed. */
  async attempt(script: string, { on, client, token }: Shell): Promise<Outcome> {
    const { docker } = this;
    const hypercore = `hypercore() { ${this.releases[client]}/hypercore-linux-${CPU} "$@"; }`;
    const { code, stdout, stderr } = await on.host.runCommand({
      program: "sh",
      args: ["-ec", `${hypercore}; umask 022; cd /srv\n${script}`],
      env: on.cliEnv({
        ...Deno.env.toObject(),
        ...on.host === docker.host && docker.cliEnv,
        ...token !== undefined && { HYPERCORE_TOKEN: token },
        PATH: `${dirname(docker.program)}:${Deno.env.get("PATH")}`,
      }),
      timeoutMs: 2 * DEADLINE_MS,
    });
    console.log(`${on.name}, client ${this.versions[client]}$ ${script}\n${stdout}${stderr}`.trimEnd());
    return { code, out: stdout, err: stderr };
  }

  /** Like {@linkcode attempt}, but returns the standard output, and throws if the script fails. */
  async run(script: string, shell: Shell): Promise<string> {
    const { code, out, err } = await this.attempt(script, shell);
    assert.equal(code, 0, `${script}\n${out}${err}`);
    return out.trim();
  }

  /** Runs `hypercore upgrade` of the build that is installed on a node. */
  async install(agent: LiveAgent, build: Build): Promise<Outcome> {
    const script = `PATH=/usr/local/bin:/usr/bin:$PATH hypercore upgrade --binary ${this.releases[build]}`;
    const outcome = await this.nodes.login(this.cluster.agents.indexOf(agent), script);
    console.log(`${agent.name}: ${outcome.out}${outcome.err}`);
    return outcome;
  }

  /** Asserts which build each agent runs. */
  async assertBuilds(...builds: Build[]): Promise<void> {
    const infos = await Promise.all(
      this.cluster.agents.map((each) => each.call("hypercore.v1.NodeService/Info")),
    );
    assert.deepEqual(
      infos.map(({ text }) => JSON.parse(text).version),
      builds.map((build) => this.versions[build]),
    );
  }

  /** Cuts a machine off and kills it, runs `meanwhile`, and boots the machine. */
  async whileDead(agent: LiveAgent, meanwhile: () => Promise<void>): Promise<void> {
    const { lan, agents } = this.cluster;
    const index = agents.indexOf(agent);
    await lan.unplug([index], () => agent.killMachine());
    try {
      await meanwhile();
    } finally {
      await this.#boot(agent, () => lan.plug([index]));
    }
  }

  /** Shuts a machine down as systemd does, runs `meanwhile`, and boots the machine. */
  async whileShutDown(agent: LiveAgent, meanwhile: () => Promise<void>): Promise<void> {
    const setSystemState = this.systemStates.get(agent)!;
    await setSystemState("stopping");
    await agent.end("SIGTERM");
    await agent.killMachine();
    try {
      await meanwhile();
    } finally {
      await this.#boot(agent, () => setSystemState("running"));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.owned[Symbol.asyncDispose]();
  }

  async #boot(agent: LiveAgent, prepare: () => Promise<void>): Promise<void> {
    await agent.host.run("sh", "-c", UNMOUNT_VOLUMES, agent.dataDir);
    await agent.loseState();
    await agent.host.run("ip", "address", "flush", "to", FLOATING_ADDRESS);
    await prepare();
    await agent.run();
    await this.cluster.heal();
  }
}
