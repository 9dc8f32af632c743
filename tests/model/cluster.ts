import assert from "node:assert/strict";
import { existsSync, statSync } from "node:fs";
import { fakeSystemd } from "../e2e/support/fake_systemd.ts";
import { isWhole, joinAddress } from "../e2e/support/live_cluster.ts";
import { Machine } from "../e2e/support/machine.ts";
import { buildImage, dockerArchiveTar } from "../support/images.ts";
import { TestLan } from "../support/lan.ts";
import { makeStateDir } from "../support/state_dir.ts";
import { until } from "../support/until.ts";
import { imageOf } from "./project.ts";

const NODES = 3;

/** Three machines with real agents, which have five versions of the image of ledger.c. Many sequences run on one cluster. */
export class ModelCluster implements AsyncDisposable {
  readonly machines: Machine[] = [];
  readonly #withDocker = new Set<Machine>();
  readonly #systemStates = new Map<Machine, (state: "stopping") => Promise<void>>();
  /** The stand-ins for systemd, which must outlive the agents. */
  readonly #systemds = new AsyncDisposableStack();

  private constructor(
    /** Directory with the agents' logs. Scripts know it as $OFFICE. */
    readonly dir: string,
    private readonly owned: AsyncDisposableStack,
  ) {}

  /** The agents and commands are those of $HYPERCORE_PROGRAM or $HYPERCORE_BUNDLE, or else the sources. */
  static async start(): Promise<ModelCluster> {
    await using undo = new AsyncDisposableStack();
    const owned = undo.use(new AsyncDisposableStack());
    const office = owned.adopt(
      await makeStateDir("hc-model-"),
      (dir) => Deno.remove(dir, { recursive: true }),
    );
    const cluster = new ModelCluster(office, owned);
    owned.use(cluster.#systemds);
    await buildPrograms(office);
    const lan = owned.use(await TestLan.create(NODES));
    const flags = ["--profile=lan", "--failback-after=2s", "--respawn-on-node-failure"];
    for (let index = 0; index < NODES; index++) {
      const machine = owned.use(await Machine.create({ lan, index, office, flags }));
      cluster.machines.push(machine);
      await cluster.#boot(machine);
    }
    const [first, ...others] = cluster.machines.map(({ agent }) => agent);
    await first.run();
    const address = await joinAddress(first, { uses: others.length });
    for (const agent of others) agent.flags = [...agent.flags, "--join", address];
    await Promise.all(others.map((agent) => agent.run()));
    await cluster.#untilWhole();
    await cluster.machines[0].run("hypercore image load $OFFICE/images.tar");
    undo.move();
    return cluster;
  }

  /** Starts Docker on a machine, unless it runs there. A sequence without Docker thus does not pay for it. */
  async provideDocker(machine: Machine): Promise<void> {
    if (this.#withDocker.has(machine)) return;
    this.#withDocker.add(machine);
    await machine.installDocker();
    await machine.run("docker load --input $OFFICE/images.tar");
  }

  /** Cuts the power of a machine, runs `meanwhile`, and boots the machine again. */
  async withoutPower(machine: Machine, meanwhile: () => Promise<void>): Promise<void> {
    await machine.cutPower();
    try {
      await meanwhile();
    } finally {
      await this.#boot(machine);
      await machine.agent.run();
      await this.#untilWhole();
    }
  }

  /** Shuts all machines down cleanly and at once, as a UPS does, and boots them again. */
  async shutDownAll(): Promise<void> {
    await Promise.all(this.machines.map(async (machine) => {
      await this.#systemStates.get(machine)!("stopping");
      await machine.shutDown();
    }));
    await this.#startAll();
  }

  /** Cuts the power of all machines at once, and boots them again. */
  async cutAllPower(): Promise<void> {
    await Promise.all(this.machines.map((machine) => machine.cutPower()));
    await this.#startAll();
  }

  /**
   * Runs `action`. If the machine's agent syncs `syncs` times meanwhile, it is killed right after the last of those syncs, and started
   * again as by systemd. Returns the result of `action`, and the number of syncs that were counted.
   */
  async withKilledAgent<T>(
    { agent }: Machine,
    { syncs, action }: { syncs: number; action: () => Promise<T> },
  ): Promise<{ result: T; counted: number }> {
    const path = `${this.dir}/${agent.name}.countdown`;
    await Deno.writeFile(path, new Uint8Array(syncs));
    let hasEnded = false;
    const running = action().finally(() => hasEnded = true);
    await until("the command or the agent ends", () => hasEnded || statSync(path).size === 0, Infinity);
    await Deno.rename(path, `${path}.ended`);
    const left = statSync(`${path}.ended`).size;
    if (left === 0) {
      await agent.ended();
      await agent.run();
      await this.#untilWhole();
    }
    return { result: await running, counted: syncs - left };
  }

  /** Returns the end of each agent's log. */
  logs(characters: number): string {
    const paths = this.machines.map((_, index) => `${this.dir}/n${index + 1}.log`).filter(existsSync);
    return paths.map((path) => `--- ${path}\n${Deno.readTextFileSync(path).slice(-characters)}`).join("\n");
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.owned.disposeAsync();
  }

  async #startAll(): Promise<void> {
    for (const machine of this.machines) await this.#boot(machine);
    await Promise.all(this.machines.map(({ agent }) => agent.run()));
    await this.#untilWhole();
  }

  async #boot(machine: Machine): Promise<void> {
    await machine.boot();
    const { agent } = machine;
    this.#systemStates.set(machine, await fakeSystemd(agent, this.#systemds, machine.searchPath));
    const countdown = `SYNC_COUNTDOWN=${this.dir}/${agent.name}.countdown`;
    agent.wrapper = [...agent.wrapper, `LD_PRELOAD=${this.dir}/kill_after_sync.so`, countdown];
  }

  #untilWhole(): Promise<void> {
    return isWhole(this.machines.map(({ agent }) => agent));
  }
}

/** Writes kill_after_sync.so and images.tar to a directory. */
async function buildPrograms(dir: string): Promise<void> {
  const compile = async (compiler: string, ...args: string[]) => {
    const { success, stderr } = await new Deno.Command(compiler, { args, cwd: import.meta.dirname }).output();
    assert(success, new TextDecoder().decode(stderr));
  };
  await compile("cc", "-shared", "-fPIC", "-o", `${dir}/kill_after_sync.so`, "kill_after_sync.c");
  const images = [];
  for (const version of [1, 2, 3, 4, 5]) {
    await compile("musl-gcc", "-static", `-DVERSION=${version}`, "-o", `${dir}/ledger`, "ledger.c");
    const layer = {
      ledger: { bytes: await Deno.readFile(`${dir}/ledger`), mode: 0o755 },
      data: { dir: true as const },
    };
    const image = buildImage({ layers: [layer], config: { Entrypoint: ["/ledger"] } });
    images.push({ image, names: [imageOf(version)] });
  }
  await Deno.writeFile(`${dir}/images.tar`, dockerArchiveTar(images));
}
