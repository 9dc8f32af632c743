import net from "node:net";
import { OwnSubnet } from "../../../agent/cluster/subnets/own_subnet.ts";
import type { AgentConfig, ClusterConfig } from "../../../agent/config.ts";
import { openKeys } from "../../../agent/node/keys.ts";
import { type NodeOptions, type RunningNode, startNode } from "../../../agent/node/mod.ts";
import type { Mirrors } from "../../../agent/storage/mirrors/mod.ts";
import type { Register } from "../../../agent/storage/volumes/core/register.ts";
import type { HomeNodeRecords } from "../../../agent/storage/volumes/home_node_records.ts";
import { memoryIdentity } from "../../../agent/trust/beacon/testing.ts";
import { type CliResult, runCli } from "../../../cli/testing/run_cli.ts";
import { diskFull, reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { MemoryImage } from "../../../runtime/mirror/testing/memory_image.ts";
import type { MemoryBlockStore } from "../../../runtime/mirror/testing/memory_store.ts";
import { fakeMachine, handlesOf, TEST_CONFIG } from "../../cluster/nodes.ts";
import { Containerd } from "./containerd.ts";
import { Containers } from "./containers.ts";
import { DataPath } from "./data_path.ts";
import { Host, MTU } from "./os/host.ts";
import { type Process, scheduler } from "./os/scheduler.ts";
import { record, seconds } from "./timeline.ts";
import { VisitedProxy } from "./visitors.ts";
import { Watchdog } from "./watchdog.ts";
import type { NodeBackups } from "../../../agent/storage/backups/mod.ts";

export const DATA_DIR = "/var/lib/hypercore";
const GOSSIP_PORT = 7_946;
const STATE_DIR = "/run/hypercore";
const RANDOM_DIR = "/proc/sys/kernel/random";
const API_PORT = 8_000;
/** Delay after which systemd starts an agent that has ended by itself, milliseconds. */
const RESTART_MS = 2_000;
/** Time after which Linux writes changed pages to the disk by default, milliseconds. */
const WRITEBACK_MS = 30_000;
/** Space that the ballast frees on a full disk. */
const BALLAST_BYTES = 256 << 10;

export interface MachineOptions {
  /** The machines and the data paths that reach each other. The new machine adds itself. */
  hosts: Host[];
  dataPaths: Set<MemoryBlockStore>;
  /** What the machine's containers run. */
  program: (machine: Machine, terminated: AbortSignal) => Promise<void>;
  log: Log;
}

/** A simulated machine with the agent that ships. Only containerd, QEMU, the watchdog and the proxy are stand-ins. */
export class Machine extends Host {
  /** The copies of mirrored volumes on its disk, by their ids. */
  readonly images = new Map<string, MemoryImage>();
  readonly containers: Containers;
  readonly containerd: Containerd;
  /** With a `failure`, its agent knows that it can start no container. */
  readonly runtimeCheck = { failure: undefined as string | undefined, hasResult: true };
  /** When its agent was last ended or starved while the machine ran on, by the scheduler's clock. */
  agentLeftMs = -Infinity;
  /** Sum of the times by which snapshots have set its disk back, milliseconds. */
  rolledBackMs = 0;
  /** How its agent joins the cluster. */
  joining: Partial<ClusterConfig> = {};
  /** A new one after each boot. */
  dataPath!: DataPath;
  /** A new one for each run of the agent. */
  proxy: VisitedProxy = new VisitedProxy(this);
  readonly #options: MachineOptions;
  readonly #identity = memoryIdentity();
  #watchdog!: Watchdog;
  #workerWatchdog!: Watchdog;
  /** Keeps the hop port open, also without the agent. */
  #proxyProcess: Process | undefined;
  #agent: { process: Process; node?: RunningNode } | undefined;

  constructor(name: string, options: MachineOptions) {
    super(name, options.hosts);
    this.#options = options;
    this.containers = new Containers(this, (terminated) => options.program(this, terminated));
    this.containerd = new Containerd(this, this.containers);
  }

  /** The registers of all volumes, as far as its agent knows them; none without an agent. */
  get registers(): Register[] {
    return this.#agent?.node ? handlesOf(this.#agent.node).volumeRecords.registers() : [];
  }

  /** Whether its gossip takes no other member for alive. */
  get isAlone(): boolean {
    return this.#agent?.node?.cluster.membership.serf.aliveCount === 1;
  }

  /** Whether its agent has completed its start. */
  get isReady(): boolean {
    return this.#agent?.node !== undefined;
  }

  /** Whether its agent runs, and its link, disk and runtime work. */
  get isHealthy(): boolean {
    if (this.disk.failure || this.containerd.hangs || this.maxFrameBytes < MTU) return false;
    if (this.runtimeCheck.failure !== undefined) return false;
    const isSevered = this.severed.size > 0 || this.#options.hosts.some(({ severed }) => severed.has(this));
    return this.isReady && this.loss === 0 && !isSevered && !this.disk.hangs && !this.disk.isFull;
  }

  /** Turns the machine on and starts its agent, unless they run. */
  start(): void {
    if (this.#agent !== undefined) return;
    if (this.kernel === undefined) this.#boot();
    record(this.name, "* the agent starts");
    const agent = this.#agent = { process: this.spawn(), node: undefined as RunningNode | undefined };
    agent.process.after(0, () =>
      this.#startNode(agent.process).then((node) => agent.node = node, (error) => {
        record(this.name, `* the agent cannot start: ${reasonOf(error)}`);
        this.#restartAgent();
      }));
  }

  override powerOff(): void {
    record(this.name, "* the machine loses power");
    const { kernel, dataPath } = this;
    this.#agent = this.#proxyProcess = undefined;
    super.powerOff();
    this.containers.losePower();
    kernel?.run(async () => await Promise.all((await dataPath.active()).map((id) => dataPath.abort(id))));
  }

  /** Takes a snapshot of the agent's files and the copies. Returns a function that turns the machine off and restores them. */
  snapshot(): () => void {
    const files = this.disk.get(DATA_DIR).snapshot(), takenMs = scheduler.nowMs;
    const images = Array.from(this.images, ([id, image]) => [id, image.clone()] as const);
    record(this.name, "* a snapshot is taken");
    return () => {
      this.powerOff();
      record(this.name, "* the disk returns to its snapshot");
      this.rolledBackMs += scheduler.nowMs - takenMs;
      this.disk.remove(DATA_DIR, { recursive: true });
      this.disk.link(DATA_DIR, files);
      this.images.clear();
      for (const [id, image] of images) this.images.set(id, image);
    };
  }

  get nodeId(): string {
    return this.#identity.nodeId;
  }

  /** Makes its agent believe that a witness has blamed the holder of its copies. */
  suspect(primary: Machine): void {
    record(this.name, `* the agent suspects ${primary.name}`);
    const { takeovers } = this.#agent!.node!.features.find((feature) => "takeovers" in feature) as Mirrors;
    this.#agent!.process.run(() =>
      takeovers.relieve({ holder: primary.#identity.nodeId, witness: this.#identity.nodeId })
    );
  }

  /** Runs `work` in its agent. */
  withBackups<T>(work: (backups: NodeBackups) => T): T {
    const { process, node } = this.#agent!;
    return process.run(() => work(node!.features.find((feature) => "inPlace" in feature) as NodeBackups));
  }

  /** Runs `work` in its agent. */
  withHomes<T>(work: (homes: HomeNodeRecords) => T): T {
    const { process, node } = this.#agent!;
    return process.run(() => work(handlesOf(node!).volumeRecords.homes));
  }

  /** Makes its link lose a share of the packets, from 0 to 1. */
  losePackets(share: number): void {
    record(this.name, `* the link loses ${100 * share} % of its packets`);
    this.loss = share;
  }

  /** Sets its system clock forward, or back if `stepMs` is negative. */
  stepClock(stepMs: number): void {
    record(this.name, `* the clock is set by ${seconds(stepMs)}`);
    this.clockOffsetMs += stepMs;
  }

  /** Makes the members that have failed or left older for its gossip, which takes a leap for a stall and does not count it. */
  ageGoneMembers(ms: number): void {
    const { failed = [], left = [] } = this.#agent?.node?.cluster.membership.serf.core.members ?? {};
    for (const member of [...failed, ...left]) member.goneMs -= ms;
  }

  killAgent(): void {
    record(this.name, "* the agent is gone");
    this.agentLeftMs = scheduler.nowMs;
    this.#agent?.process.kill();
    this.#agent = undefined;
  }

  killProxy(): void {
    record(this.name, "* the proxy is gone");
    this.#proxyProcess?.kill();
    this.#proxyProcess = undefined;
  }

  /** Like `systemctl stop`. With `isShutdown`, the agent first hands its workloads over. */
  async stopAgent({ isShutdown = false } = {}): Promise<void> {
    record(this.name, isShutdown ? "* the machine shuts down" : "* the agent is stopped");
    const { process, node } = this.#agent!;
    if (isShutdown) await process.run(() => node?.shutDown());
    await process.run(() => node?.[Symbol.asyncDispose]());
    this.killAgent();
  }

  /** Gives the agent no CPU time for a while. */
  starveAgent(ms: number): void {
    record(this.name, "* the agent starves");
    this.agentLeftMs = scheduler.nowMs;
    const { process } = this.#agent!;
    process.suspend();
    this.kernel!.after(ms, () => {
      record(this.name, "* the agent has CPU time again");
      process.resume();
    });
  }

  /** Runs `hypercore` on this machine, with arguments that spaces separate. Never settles if the machine loses power meanwhile. */
  run(line: string): Promise<CliResult> {
    const command = this.spawn(), env = { HYPERCORE_API: `http://${this.name}:${API_PORT}` };
    return command.run(() => runCli(line.split(" "), { env, cwd: "/" })).finally(() => command.kill());
  }

  #boot(): void {
    const kernel = this.boot();
    this.disk.remove(STATE_DIR, { recursive: true, force: true });
    for (const dir of [DATA_DIR, STATE_DIR, RANDOM_DIR]) this.disk.mkdir(dir, { recursive: true });
    // All machines share one process, which reads this only once. The empty state directory shows the boot.
    this.disk.put(`${RANDOM_DIR}/boot_id`, "simulated");
    this.dataPath = new DataPath(this, { network: this.#options.dataPaths, images: this.images });
    this.#watchdog = new Watchdog(this.dataPath, (id) => this.containers.fence(id));
    this.#workerWatchdog = new Watchdog(this.dataPath, (id) => this.containers.fence(id));
    kernel.run(() => this.#watchdog.start());
    kernel.run(() => this.#workerWatchdog.start());
    kernel.run(() => setInterval(() => this.#writeHistoryBack(), WRITEBACK_MS));
  }

  /** Only the history may rely on the kernel's writeback. Other files stay at risk until they are synced. */
  #writeHistoryBack(): void {
    if (this.disk.hangs || this.disk.failure) return;
    this.disk.find(`${DATA_DIR}/history`)?.entries?.forEach((file) => file.synced = file.data);
  }

  #restartAgent(): void {
    this.killAgent();
    this.kernel?.after(RESTART_MS, () => this.start());
  }

  async #startNode(process: Process): Promise<RunningNode> {
    const config = this.#config(),
      identity = this.#identity,
      { log } = this.#options,
      { signal } = new AbortController();
    const keys = await openKeys(config, { identity, log, signal });
    return await startNode(config, {
      ...fakeMachine(),
      engine: this.containerd.engine,
      processes: this.containerd,
      blocks: this.dataPath.openFor(process),
      proxy: this.#openProxy(),
      runtimeCheck: this.runtimeCheck,
      fence: this.#watchdog,
      workerFence: this.#workerWatchdog,
      ballast: this.#ballast(),
      ownSubnet: await OwnSubnet.open(config, { routes: [], assigned: keys.enrolment?.subnet }),
      crash: () => this.#restartAgent(),
      identity,
      keys,
      log,
    }, signal);
  }

  #openProxy(): NodeOptions["proxy"] {
    const wasAdopted = this.#proxyProcess !== undefined;
    if (!wasAdopted) {
      this.#proxyProcess = this.spawn();
      this.#proxyProcess.run(() => net.createServer(hangUp).listen({ port: GOSSIP_PORT + 1 }, () => {}));
    }
    return this.proxy = Object.assign(new VisitedProxy(this), { wasAdopted });
  }

  #config(): AgentConfig {
    const bind = { host: this.address, port: GOSSIP_PORT };
    return {
      ...TEST_CONFIG,
      nodeName: this.name,
      dataDir: DATA_DIR,
      stateDir: STATE_DIR,
      subnet: undefined,
      insecure: false,
      grpcBindAddr: { host: "127.0.0.1", port: API_PORT },
      cluster: { ...TEST_CONFIG.cluster, bind, profile: "hypercore", respawn: true, ...this.joining },
    };
  }

  #ballast(): NodeOptions["ballast"] {
    const { disk } = this;
    const makeSpace = () => Promise.resolve(void (disk.freeBytes = Math.max(disk.freeBytes, BALLAST_BYTES)));
    return {
      isFull: () => Promise.resolve(disk.isFull),
      makeSpace,
      freeSpaceForWorkloads: makeSpace,
      requireSpace: (action) => disk.isFull ? Promise.reject(diskFull(action)) : Promise.resolve(),
    };
  }
}

function hangUp(socket: net.Socket): void {
  socket.on("error", () => {}).destroy();
}
