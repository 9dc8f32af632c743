import { TestLan } from "../../support/lan.ts";
import type { WireOptions } from "../../support/slow_wire.ts";
import { type ListedMember, listedMembers } from "./listed.ts";
import { LiveAgent, type LiveAgentOptions } from "./live_agent.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";

export interface LiveClusterOptions {
  /** Additional flags of every agent. */
  flags?: readonly string[];
  /** Additional flags per agent, by index. */
  flagsOf?: (i: number) => readonly string[];
  /** Returns the directory with the programs of QEMU for a node, from `storageDaemonDir` or `laterQemuDir`. */
  qemuDirOf?: (index: number) => string;
  /** Returns the data directory of an agent, by index; one within its own directory by default. */
  dataDirOf?: (i: number) => string;
  /** Whether all agents have a higher priority. */
  isUrgent?: LiveAgentOptions["isUrgent"];
  /** Command that runs each agent; none by default. */
  wrapper?: LiveAgentOptions["wrapper"];
  /** Whether each agent has an inspector. */
  inspector?: LiveAgentOptions["inspector"];
  /** Properties of an agent's network link, by index; absent means an ideal one. */
  cableOf?: (i: number) => WireOptions | undefined;
  /** Number of hosts without an agent, which follow those of the agents in {@linkcode LiveCluster.lan}; none by default. */
  spareHosts?: number;
  /** Directory with the bundle of another build, or a function that returns it for each agent's index. */
  bundle?: string | ((i: number) => string);
}

/**
 * Agents on one Ethernet, each with its own process, network, containerd and mounts: n1, n2, … Dispose stops
 * everything and removes all traces.
 */
export class LiveCluster implements AsyncDisposable {
  private constructor(
    readonly lan: TestLan,
    readonly agents: readonly LiveAgent[],
    private readonly owned: AsyncDisposable,
  ) {}

  /** Starts `size` agents; resolves once each sees all others. */
  static async start(size: number, options: LiveClusterOptions = {}): Promise<LiveCluster> {
    await using undo = new AsyncDisposableStack();
    const lan = undo.use(await TestLan.create(size + (options.spareHosts ?? 0)));
    for (let i = 0; i < size; i++) {
      const cable = options.cableOf?.(i);
      if (cable !== undefined) await lan.slow(i, cable);
    }
    const agents: LiveAgent[] = [];
    let address = "";
    for (let i = 0; i < size; i++) {
      if (i === 1) address = await joinAddress(agents[0], { uses: size - 1 });
      const join = i === 0 ? [] : ["--join", address];
      agents.push(undo.use(
        await LiveAgent.prepare({
          host: lan.hosts[i],
          name: `n${i + 1}`,
          isUrgent: options.isUrgent,
          wrapper: options.wrapper,
          inspector: options.inspector,
          bundle: typeof options.bundle === "function" ? options.bundle(i) : options.bundle,
          dataDir: options.dataDirOf?.(i),
          qemuDir: options.qemuDirOf?.(i),
          flags: [
            ...["--cluster-bind-addr", `${TestLan.address(i)}:7946`, ...join],
            ...options.flags ?? [],
            ...options.flagsOf?.(i) ?? [],
          ],
        }),
      ));
      // The first agent creates the cluster and the others' token.
      if (i === 0) await agents[0].run();
    }
    await Promise.all(agents.slice(1).map((agent) => agent.run()));
    const cluster = new LiveCluster(lan, agents, undo.move());
    try {
      await cluster.isWhole();
    } catch (error) {
      await cluster[Symbol.asyncDispose]();
      throw error;
    }
    return cluster;
  }

  /** Waits until each of these agents (all by default) sees exactly them as alive. */
  isWhole(agents: readonly LiveAgent[] = this.agents): Promise<void> {
    return isWhole(agents);
  }

  /** Ends all cuts, and waits until each agent can call the others: a connection attempt from before may still time out. */
  async heal(): Promise<void> {
    await this.lan.heal();
    await this.isWhole();
    for (const agent of this.agents) {
      await this.until(`all agents answer ${agent.name}`, async () => {
        const { status, text } = await agent.call("hypercore.v1.VolumeService/List");
        const { missing = {}, volumes = [] } = JSON.parse(text);
        return status === 200 && Object.keys(missing).length === 0 &&
          volumes.every(({ problem = "" }) => !problem.includes("unreachable"));
      });
    }
  }

  /** Returns the last part of each agent's log, for error messages. */
  async logs(): Promise<string> {
    const texts = await Promise.all(this.agents.map(async ({ name, logFile }) => {
      return `--- ${name}\n${(await Deno.readTextFile(logFile)).slice(-LOG_CHARACTERS)}`;
    }));
    return texts.join("\n");
  }

  /** Waits until a condition holds; a failure includes the agents' logs. */
  async until(
    what: string,
    holds: () => Promise<boolean> | boolean,
    options?: { isUrgent: boolean },
  ): Promise<void> {
    try {
      await until(what, holds, DEADLINE_MS, options);
    } catch (cause) {
      throw new Error(`${cause instanceof Error ? cause.message : cause}\n${await this.logs()}`, { cause });
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.owned[Symbol.asyncDispose]();
  }
}

/** Creates a join token on an agent. Returns the value of `--join` for other agents. */
export async function joinAddress(agent: LiveAgent, { uses = 1 } = {}): Promise<string> {
  return JSON.parse(await agent.ok("node", "join-token", "create", "--uses", `${uses}`, "--json")).join;
}

/** Waits until each of these agents sees exactly them as alive. */
export async function isWhole(agents: readonly LiveAgent[]): Promise<void> {
  await until(`${agents.length} agents see each other`, async () => {
    const views = await Promise.all(agents.map(aliveNames));
    return views.every((names) =>
      agents.every(({ name }) => names.includes(name)) && names.length === agents.length
    );
  });
}

/** Returns a member as an agent sees it. */
export async function memberOf(agent: LiveAgent, name: string): Promise<ListedMember | undefined> {
  return (await listedMembers(agent)).find((member) => member.name === name);
}

/** Reports whether Serf on an agent has declared a member failed. `node list` can say so earlier, but `gossip rtt` does not. */
export async function hasFailedInGossip(agent: LiveAgent, name: string): Promise<boolean> {
  const { text } = await agent.call("hypercore.v1.ClusterAdminService/Rtt", { from: name });
  return text.includes(" is failed");
}

/** A workload in the output of `list --json`, with the fields that tests use. */
export interface ListedWorkload {
  id: string;
  name: string;
  node: string;
  status: string;
  health?: string;
  image: string;
  imageDigest: string;
  url: string;
  restarts: number;
  generation: number;
  lastSleep?: string;
  ports: Record<string, number>;
}

/** Returns the cluster's workloads as an agent lists them. */
export async function listOn(agent: LiveAgent): Promise<ListedWorkload[]> {
  return await agent.list() as unknown as ListedWorkload[];
}

/** Returns a workload as an agent lists it. */
export async function findOn(agent: LiveAgent, id: string): Promise<ListedWorkload | undefined> {
  return (await listOn(agent)).find((each) => each.id === id);
}

/** Runs a step on which later steps depend: a failure ends the test. */
export async function step(test: Deno.TestContext, name: string, take: () => Promise<void>): Promise<void> {
  if (!await test.step(name, take)) throw new Error(`the test ends here: "${name}" failed`);
}

/** Number of characters of each agent's log in an error message. */
const LOG_CHARACTERS = 3_000;

/** Returns the members that an agent considers alive. */
export async function aliveNames(agent: LiveAgent): Promise<string[]> {
  const members = await listedMembers(agent).catch(() => []); // it does not run
  return members.filter(({ status }) => status === "alive").map(({ name }) => name);
}
