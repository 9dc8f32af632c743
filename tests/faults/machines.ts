import type { LiveAgent, LiveAgentOptions, Outcome } from "../e2e/live_agent.ts";
import { isWhole, joinAddress } from "../e2e/live_cluster.ts";
import { DiskNode } from "../support/disk_node.ts";
import type { TestImage } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { until } from "../support/until.ts";
import type { LocalRequest, LocalResponse } from "../support/local_request.ts";
import { nodeName } from "./model.ts";

/** Name of the image that each machine has. */
export const IMAGE = "test/faults:1";
/** Flags of the agents, with the setting of `install`. */
const FLAGS = ["--profile", "lan", "--respawn-on-node-failure"];
/** Time after which a command is killed, milliseconds. It may wait for the end of a fault, and then for a failover. */
const COMMAND_MS = 180_000;
/** Time in which an agent must be ready, milliseconds. After an outage all start at once, also on a busy machine. */
export const BOOT_MS = 180_000;

export interface MachinesOptions {
  count: number;
  image: TestImage;
  /** Directory for the logs of the agents, which continue across reboots. */
  logDir: string;
  /** Returns further options of a machine's agent. */
  agentOptions?: (node: number) => Pick<LiveAgentOptions, "bundle" | "inspector">;
}

/**
 * The machines of a cluster on one Ethernet, each with a disk of its own that can lose its power or be filled. One more host, the last
 * of {@linkcode lan}, is for clients.
 */
export class Machines implements AsyncDisposable {
  readonly #options: MachinesOptions;
  readonly #nodes: DiskNode[] = [];
  /** Agents of the machines that have power, by index. */
  readonly #agents = new Map<number, LiveAgent>();

  private constructor(readonly lan: TestLan, options: MachinesOptions) {
    this.#options = options;
  }

  static async start(options: MachinesOptions): Promise<Machines> {
    const machines = new Machines(await TestLan.create(options.count + 1), options);
    try {
      await machines.install(0);
      const others = machines.indexes.slice(1);
      const join = await joinAddress(machines.agent(0)!, { uses: others.length });
      await allEnded(others.map((node) => machines.install(node, join)));
      await isWhole(machines.agents);
      return machines;
    } catch (error) {
      await machines[Symbol.asyncDispose]();
      throw error;
    }
  }

  get indexes(): number[] {
    return Array.from({ length: this.#options.count }, (_, node) => node);
  }

  /** The agents of the machines that have power, in their order. */
  get agents(): LiveAgent[] {
    return this.indexes.flatMap((node) => this.agent(node) ?? []);
  }

  /** Returns the agent of a machine; undefined while its power is off. */
  agent(node: number): LiveAgent | undefined {
    return this.#agents.get(node);
  }

  disk(node: number): DiskNode["disk"] {
    return this.#nodes[node].disk;
  }

  /** Runs the command line on a machine. */
  async cli(node: number, args: readonly string[]): Promise<Outcome> {
    return await this.#on(node, (agent) => agent.cli(args, { deadlineMs: COMMAND_MS })) ??
      { code: 1, out: "", err: "its power is off" };
  }

  /** Sends a request to the API or proxy of a machine. */
  async ask(
    node: number,
    request: (agent: LiveAgent) => LocalRequest,
    seconds: number,
  ): Promise<LocalResponse> {
    return await this.#on(
      node,
      (agent) => agent.request({ ...request(agent), timeoutMs: seconds * 1_000 }),
    ) ??
      { status: 0, text: "its power is off" };
  }

  /** Cuts the power of machines at the same moment. Only what they have synced to their disks remains. */
  async powerOff(nodes: readonly number[]): Promise<void> {
    for (const node of nodes) this.#agents.delete(node);
    // First the network, because programs run on for a moment, and see errors of the disk that they must not tell anybody.
    await this.lan.unplug(nodes);
    await allEnded(nodes.map((node) => this.#nodes[node].powerCut()));
  }

  /** Boots a machine; resolves once its agent is ready. */
  async powerOn(node: number): Promise<void> {
    const agent = await this.#nodes[node].boot(await this.lan.replace(node));
    this.#agents.set(node, agent);
    await agent.run({ deadlineMs: BOOT_MS });
  }

  /** Gives a machine without power an empty disk, and boots it. `join` is the value of `--join`. */
  async install(node: number, join?: string): Promise<void> {
    const { image, logDir } = this.#options;
    await this.#nodes[node]?.[Symbol.asyncDispose]();
    const address = ["--cluster-bind-addr", `${TestLan.address(node)}:7946`];
    this.#nodes[node] = await DiskNode.create({
      name: nodeName(node),
      flags: [...FLAGS, ...address, ...join === undefined ? [] : ["--join", join]],
      logFile: `${logDir}/${nodeName(node)}.log`,
      isUrgent: true,
      ...this.#options.agentOptions?.(node),
    });
    await this.powerOn(node);
    await this.agent(node)!.load(image, IMAGE);
  }

  /** Runs a command on a machine until it succeeds or is no longer needed, as an operator does. Returns its output. */
  async insist(
    node: number,
    args: readonly string[],
    isNeeded = () => Promise.resolve(true),
  ): Promise<string> {
    let last: Outcome;
    await until(
      () => `hypercore ${args.join(" ")} succeeds on ${nodeName(node)}: ${last.err}`,
      async () => (last = await this.cli(node, args)).code === 0 || !await isNeeded(),
      COMMAND_MS,
    );
    return last!.out;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using owned = new AsyncDisposableStack();
    owned.use(this.lan);
    for (const node of this.#nodes) owned.use(node);
    this.#agents.clear();
  }

  /** Returns the result of `work`; undefined if the machine has no power, or loses it meanwhile. */
  async #on<T>(node: number, work: (agent: LiveAgent) => Promise<T>): Promise<T | undefined> {
    const agent = this.agent(node);
    if (agent === undefined) return undefined;
    try {
      const result = await work(agent);
      return this.agent(node) === agent ? result : undefined;
    } catch (error) {
      if (this.agent(node) === agent) throw error;
    }
  }
}

/** Like `Promise.all`, but also waits for the others after one has failed, so that nothing runs on during the clean-up. */
export async function allEnded(work: readonly Promise<unknown>[]): Promise<void> {
  await Promise.allSettled(work);
  await Promise.all(work);
}
