import assert from "node:assert/strict";
import { DiskNode } from "../../support/disk_node.ts";
import { downloadDocker, TestDocker } from "../../support/docker.ts";
import { TestLan } from "../../support/lan.ts";
import { DEADLINE_MS } from "../../support/until.ts";
import { boot } from "../site/machines.ts";
import { invocation } from "./deno_args.ts";
import type { LiveAgent, Outcome } from "./live_agent.ts";

const DISK_BYTES = 16 * 2 ** 30;

interface MachineOptions {
  lan: TestLan;
  /** Its position in `lan`. */
  index: number;
  /** A folder that outlives all machines. It gets their logs, and scripts know it as $OFFICE. */
  office: string;
  /** Additional flags of the agent. */
  flags: readonly string[];
}

/** A node with its own disk and /srv, on which root has `hypercore` and `docker`. */
export class Machine implements AsyncDisposable {
  #docker?: TestDocker;

  private constructor(
    private readonly node: DiskNode,
    private readonly options: MachineOptions & { searchPath: string },
  ) {}

  /** Creates a machine whose power is off. */
  static async create(options: MachineOptions): Promise<Machine> {
    const { index, office } = options, name = `n${index + 1}`;
    const words = invocation([]).flat().map((word) => `'${word}'`).join(" ");
    await Deno.writeTextFile(`${office}/hypercore`, `#!/bin/sh\nexec ${words} "$@"\n`, { mode: 0o755 });
    const searchPath = `${office}:${await downloadDocker()}:${Deno.env.get("PATH")}`;
    const node = await DiskNode.create({
      name,
      sizeBytes: DISK_BYTES,
      logFile: `${office}/${name}.log`,
      isUrgent: true,
      wrapper: ["env", `PATH=${searchPath}`],
      flags: [`--cluster-bind-addr=${TestLan.address(index)}:7946`, ...options.flags],
    });
    return new Machine(node, { ...options, searchPath });
  }

  /** Throws while the power is off. */
  get agent(): LiveAgent {
    return this.node.agent;
  }

  /** The PATH of the agent and of scripts. */
  get searchPath(): string {
    return this.options.searchPath;
  }

  /** Does what systemd does before it starts the agent. */
  async boot(): Promise<void> {
    await boot(this.node, this.options.lan, this.options.index);
    await this.run("mount --make-shared /srv; hypercore agent --guard-folders");
    await this.#docker?.bootOn(this.agent.host);
  }

  async installDocker(): Promise<TestDocker> {
    const settings = { features: { "containerd-snapshotter": true } };
    return this.#docker = await TestDocker.start(this.agent.host, { hostname: this.agent.name, settings });
  }

  /** Link and disk fail before any process ends. Returns the time of that by `performance.now`. */
  async cutPower(): Promise<number> {
    await this.options.lan.unplug([this.options.index]);
    const atMs = performance.now();
    await this.node.powerCut();
    return atMs;
  }

  /** Stops the agent and syncs the disk before the power goes off, as systemd does. */
  async shutDown(): Promise<void> {
    await this.agent.end("SIGTERM");
    await this.node.disk.sync();
    await this.cutPower();
  }

  /** Runs a script as root in /srv, until its first failure. */
  async attempt(script: string): Promise<Outcome> {
    const { office: OFFICE, searchPath: PATH } = this.options;
    const { code, stdout, stderr } = await this.agent.host.runCommand({
      program: "sh",
      args: ["-ec", `umask 022; cd /srv; ${script}`],
      env: this.agent.cliEnv({ ...Deno.env.toObject(), ...this.#docker?.cliEnv, PATH, OFFICE }),
      timeoutMs: 3 * DEADLINE_MS,
    });
    return { code, out: stdout, err: stderr };
  }

  /** Like {@linkcode attempt}, but returns all output, and throws if the script fails. */
  async run(script: string): Promise<string> {
    const { code, out, err } = await this.attempt(script);
    assert.equal(code, 0, `${script}\n${out}${err}`);
    return out + err;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _node = this.node;
    await this.#docker?.[Symbol.asyncDispose]();
  }
}
