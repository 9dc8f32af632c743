import { untilAborted } from "../../runtime/lib/async.ts";
import { fakeSystemd } from "../e2e/support/fake_systemd.ts";
import type { LiveAgent, LiveAgentOptions, Outcome } from "../e2e/support/live_agent.ts";
import { isWhole, joinAddress } from "../e2e/support/live_cluster.ts";
import { DiskNode } from "../support/disk_node.ts";
import type { TestHost } from "../support/host.ts";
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
  /** Further images of each machine, by their names. */
  otherImages?: Record<string, TestImage>;
  /** Size of each disk; 1 GiB by default. */
  diskBytes?: number;
  /** Number of further addresses, for machines that join later. */
  spareSlots?: number;
  /** Whether the agents are services of a stand-in for systemd, which {@linkcode Machines.shutDown} needs. */
  hasSystemd?: boolean;
  /** Further flags of each agent. */
  flags?: readonly string[];
  /** Directory for the logs of the agents, which continue across reboots. */
  logDir: string;
  /** Returns further options of a machine's agent. */
  agentOptions?: (node: number) => Pick<LiveAgentOptions, "bundle" | "inspector" | "qemuDir">;
}

/**
 * The machines of a cluster on one Ethernet, each with a disk of its own that can lose its power or be filled. One more host, the last
 * of {@linkcode lan}, is for clients.
 */
export class Machines implements AsyncDisposable {
  readonly #options: MachinesOptions;
  readonly #nodes = new Map<number, DiskNode>();
  /** Agents of the machines that have power, by index. */
  readonly #agents = new Map<number, LiveAgent>();
  /** Machines whose agent has become ready since its latest start. */
  readonly #started = new Set<number>();
  readonly #systemStates = new Map<number, (state: "stopping") => Promise<void>>();
  /** Changes of machines that are under way, for which the disposal waits. */
  readonly #changes = new Set<Promise<unknown>>();
  /** What is disposed of after the machines. */
  readonly #owned = new AsyncDisposableStack();
  #isClosed = false;

  private constructor(readonly lan: TestLan, options: MachinesOptions) {
    this.#options = options;
  }

  static async start(options: MachinesOptions): Promise<Machines> {
    const machines = new Machines(
      await TestLan.create(options.count + (options.spareSlots ?? 0) + 1),
      options,
    );
    try {
      await machines.install(0);
      const others = machines.slots.slice(1, options.count);
      const join = await joinAddress(machines.agent(0)!, { uses: others.length });
      await allEnded(others.map((node) => machines.install(node, join)));
      await isWhole(machines.agents);
      return machines;
    } catch (error) {
      await machines[Symbol.asyncDispose]();
      throw error;
    }
  }

  /** Indexes of the machines, with or without power. */
  get indexes(): number[] {
    return this.slots.filter((node) => this.#nodes.has(node));
  }

  /** Indexes that a machine can have. */
  get slots(): number[] {
    return [...this.lan.hosts.keys()].slice(0, -1);
  }

  /** The host of the clients. */
  get outside(): TestHost {
    return this.lan.hosts.at(-1)!;
  }

  /** Whether the disposal has begun. Nothing starts any more. */
  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Disposes of something after the machines. */
  own<T extends AsyncDisposable>(resource: T): T {
    return this.#owned.use(resource);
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
    return this.#nodes.get(node)!.disk;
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
    await this.#change(() =>
      this.lan.unplug(nodes, () => allEnded(nodes.map((node) => this.#nodes.get(node)!.powerCut())))
    );
  }

  /** Shuts a machine down as systemd does: stops the agent, syncs the disk, and turns the power off. */
  async shutDown(node: number): Promise<void> {
    await this.#systemStates.get(node)!("stopping");
    try {
      await this.endAgent(node, "SIGTERM");
      await this.disk(node).sync();
    } finally {
      await this.powerOff([node]);
    }
  }

  /** Boots a machine; resolves once its agent is ready. */
  async powerOn(node: number): Promise<void> {
    await this.#change(async () => {
      const agent = await this.#nodes.get(node)!.boot(await this.lan.replace(node));
      if (this.#options.hasSystemd) this.#systemStates.set(node, await fakeSystemd(agent, this.#owned));
      this.#agents.set(node, agent);
    });
    await this.startAgent(node);
  }

  /** Starts the agent of a machine that has power; resolves once it is ready. */
  async startAgent(node: number): Promise<void> {
    this.#assertOpen();
    this.#started.delete(node);
    await this.agent(node)!.run({ deadlineMs: BOOT_MS });
    this.#started.add(node);
  }

  /** Ends an agent. Kills it and throws if it has not ended within the time of a command. */
  async endAgent(node: number, signal: Deno.Signal): Promise<void> {
    const agent = this.agent(node)!, { pid } = agent;
    await untilAborted(agent.end(signal), AbortSignal.timeout(COMMAND_MS)).catch((cause) => {
      Deno.kill(pid!, "SIGKILL");
      throw new Error(`the agent of ${agent.name} does not end after ${signal}`, { cause });
    });
  }

  /** Reports whether a machine's agent has become ready, and was not ended by the test since. */
  hasStarted(node: number): boolean {
    return this.#started.has(node) && this.agent(node)?.pid !== undefined;
  }

  /** Boots a machine that is off, and restarts an agent that is not ready, as systemd does with one that has given up. */
  async revive(node: number): Promise<void> {
    const agent = this.agent(node);
    if (agent === undefined) return await this.powerOn(node);
    if (await agent.isReady()) return;
    await agent.end("SIGKILL");
    await this.startAgent(node);
  }

  /** Gives a machine without power an empty disk, and boots it. `join` is the value of `--join`. */
  async install(node: number, join?: string): Promise<void> {
    const { image, otherImages, logDir, diskBytes, flags = [] } = this.#options;
    const address = ["--cluster-bind-addr", `${TestLan.address(node)}:7946`];
    await this.#change(async () => {
      await this.#nodes.get(node)?.[Symbol.asyncDispose]();
      const machine = await DiskNode.create({
        name: nodeName(node),
        flags: [...FLAGS, ...flags, ...address, ...join === undefined ? [] : ["--join", join]],
        logFile: `${logDir}/${nodeName(node)}.log`,
        isUrgent: true,
        sizeBytes: diskBytes,
        ...this.#options.agentOptions?.(node),
      });
      this.#nodes.set(node, machine);
    });
    await this.powerOn(node);
    for (const [name, each] of Object.entries({ [IMAGE]: image, ...otherImages })) {
      await this.agent(node)!.load(each, name);
    }
  }

  /** Installs a machine with a join token of the node `via`. */
  async join(node: number, via: number): Promise<void> {
    await this.install(
      node,
      JSON.parse(await this.insist(via, ["node", "join-token", "create", "--json"])).join,
    );
  }

  /** Destroys a machine with its disk. */
  async discard(node: number): Promise<void> {
    await this.#change(async () => {
      await using _machine = this.#nodes.get(node);
      this.#agents.delete(node);
      this.#nodes.delete(node);
      await this.lan.unplug([node]);
    });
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
    this.#isClosed = true;
    await using owned = this.#owned;
    // A hanging disk or volume of one machine could block the changes, and the disposal of another.
    await Promise.allSettled(this.indexes.map((node) => this.disk(node).thaw()));
    await Promise.allSettled(
      this.agents.flatMap((agent) => [agent.end("SIGKILL"), agent.host.endStorageDaemons()]),
    );
    await Promise.allSettled(this.#changes);
    owned.use(this.lan);
    for (const node of this.#nodes.values()) owned.use(node);
    this.#agents.clear();
  }

  async #change(work: () => Promise<void>): Promise<void> {
    this.#assertOpen();
    const change = work();
    this.#changes.add(change);
    await change.finally(() => this.#changes.delete(change));
  }

  #assertOpen(): void {
    if (this.#isClosed) throw new Error("the machines are disposed of");
  }

  /** Returns the result of `work`; undefined if the machine has no power, or loses it meanwhile. */
  async #on<T>(node: number, work: (agent: LiveAgent) => Promise<T>): Promise<T | undefined> {
    const agent = this.agent(node);
    if (agent === undefined || this.#isClosed) return undefined;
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
