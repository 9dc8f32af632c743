import { LiveAgent, type LiveAgentOptions } from "../e2e/support/live_agent.ts";
import { killAndWait } from "../e2e/support/processes.ts";
import { TestDisk } from "./disk.ts";
import type { TestHost } from "./host.ts";
import { makeStateDir } from "./state_dir.ts";

export interface DiskNodeOptions extends Omit<LiveAgentOptions, "dataDir" | "dir" | "host" | "namespace"> {
  /** Size of the disk, bytes; 1 GiB by default. */
  sizeBytes?: number;
}

/**
 * A real agent whose data directory is on a {@linkcode TestDisk}. Only the disk survives a power cut: processes, mounts, cgroups, the
 * network and the state directory do not.
 *
 * @example
 * ```ts ignore
 * await using node = await DiskNode.create();
 * await node.powerOn();
 * await node.agent.ok("volume", "create", "a");
 * await node.powerCut();
 * await node.powerOn();
 * await node.disk.fill();
 * ```
 */
export class DiskNode implements AsyncDisposable {
  readonly #options: LiveAgentOptions & { dir: string };
  #agent?: LiveAgent;

  private constructor(readonly disk: TestDisk, options: LiveAgentOptions & { dir: string }) {
    this.#options = options;
  }

  /** Creates a node with an empty disk. Its power is off. */
  static async create({ sizeBytes, ...options }: DiskNodeOptions = {}): Promise<DiskNode> {
    const disk = await TestDisk.create({ sizeBytes });
    return new DiskNode(disk, {
      ...options,
      dataDir: `${disk.path}/data`,
      dir: await makeStateDir("hc-live-"),
      namespace: `e2e-${crypto.randomUUID().slice(0, 8)}`,
    });
  }

  /** The agent since the last boot. Throws while the power is off. */
  get agent(): LiveAgent {
    if (this.#agent === undefined) throw new Error("the power is off");
    return this.#agent;
  }

  /** Boots the machine and starts the agent; resolves once it is ready. */
  async powerOn(): Promise<LiveAgent> {
    const agent = await this.boot();
    await agent.run();
    return agent;
  }

  /** Boots the machine without starting the agent, which {@linkcode LiveAgent.run} does. The caller disposes `host`. */
  async boot(host?: TestHost): Promise<LiveAgent> {
    await Deno.mkdir(this.#options.dir, { recursive: true });
    await Deno.chmod(this.#options.dir, 0o711);
    return this.#agent = await LiveAgent.prepare({ ...this.#options, host });
  }

  /**
   * Cuts the power at the moment of the call. Calls that are in progress fail, or have a result that a real node could not have
   * sent. Afterwards, the files that have survived can be read and changed.
   */
  async powerCut(): Promise<void> {
    this.disk.cutPower();
    await this.#killEverything();
    await this.disk.restorePower();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      await this.disk.thaw();
      if (this.#agent !== undefined) await this.#killEverything();
      await Deno.remove(this.#options.dir, { recursive: true }).catch(() => {}); // an agent removes it
    } finally {
      await this.disk[Symbol.asyncDispose]();
    }
  }

  async #killEverything(): Promise<void> {
    // Its disposal kills the containers, which are in other network namespaces.
    await using agent = this.agent;
    this.#agent = undefined;
    await Promise.all([agent.end("SIGKILL"), agent.host.endStorageDaemons()]);
    for (;;) {
      const { stdout } = await new Deno.Command("ip", { args: ["netns", "pids", agent.host.name] }).output();
      const pids = new TextDecoder().decode(stdout).match(/\d+/g);
      if (pids === null) return;
      await Promise.all(pids.map((pid) => killAndWait(Number(pid))));
    }
  }
}
