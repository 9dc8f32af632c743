/** Nodes of Hypercore and of Docker behind one interface, each with a meter. */

import { allDone } from "../../../runtime/lib/async.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { TestDocker } from "../../support/docker.ts";
import { busyboxImage, dockerArchiveTar } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { NodeMeter } from "../../support/node_meter.ts";
import { until } from "../../support/until.ts";

const IMAGE_NAME = "docker.io/bench/scale:1";
/** Number of nodes that join at the same time. */
const JOINING = 4;
/** Swarm's managers; the other nodes are workers. */
const MANAGERS = 3;
/** Time after which a step counts as hanging, milliseconds. A full node of an earlier build takes minutes for some. */
export const PATIENCE_MS = 600_000;

/** A Compose service with one small web server, which is checked every 30 s. */
export const SERVICE = {
  image: IMAGE_NAME,
  restart: "always",
  healthcheck: { test: ["CMD", "wget", "-qO/dev/null", "http://127.0.0.1/"], interval: "30s" },
  deploy: { resources: { reservations: { memory: "16M" } } },
};

/** The same without a health check, as Swarm can run it: without a virtual address, for which it needs the kernel's IPVS. */
export function plainService(replicas: number): object {
  return { image: IMAGE_NAME, deploy: { ...SERVICE.deploy, replicas, endpoint_mode: "dnsrr" } };
}

/** Nodes on one LAN. Dispose kills them, and removes all traces. */
export abstract class System implements AsyncDisposable {
  /** One for each node, in the order of their starts. */
  readonly meters: NodeMeter[] = [];
  protected readonly owned = new AsyncDisposableStack();

  /** Takes over `lan`, which needs a host for each node. `metering` has the options of the meters. */
  constructor(readonly lan: TestLan, private readonly metering: { isContained?: boolean } = {}) {
    this.owned.use(lan);
  }

  /** Starts nodes until there are so many, and resolves once they form a cluster. The first one gets the image of {@linkcode SERVICE}. */
  async growTo(size: number): Promise<void> {
    const have = this.meters.length,
      hosts = this.lan.hosts.slice(have, size),
      places = new Semaphore(JOINING);
    this.meters.push(...hosts.map((host) => this.owned.use(NodeMeter.create(host, this.metering))));
    const indexes = hosts.map((_, i) => have + i);
    for (const index of indexes.filter((index) => index < MANAGERS)) {
      await this.start(index);
      if (index === 0) await this.loadImage(0);
    }
    await allDone(
      indexes.filter((index) => index >= MANAGERS).map((index) => places.run(() => this.start(index))),
    );
    await this.formed();
  }

  /** Returns the number of running containers on all nodes. It asks the kernel, which costs the nodes nothing. */
  running(): number {
    return this.meters.reduce((sum, meter) => sum + meter.containers().length, 0);
  }

  /** Gives each node the image, if it could not fetch it from the first one. */
  shareImage(): Promise<void> {
    return Promise.resolve();
  }

  /** Like {@linkcode up}, but for all nodes. Swarm's command ends before the containers run. */
  deploy(project: string, services: Record<string, object>): Promise<void> {
    return this.up(project, services);
  }

  /** Deploys a Compose application through the first node. Throws if that fails. */
  async up(
    project: string,
    services: Record<string, object>,
    { volumes }: { volumes?: object } = {},
  ): Promise<void> {
    const file = await this.composeFile(project, { services, volumes });
    await this.command(...this.upArgs(["--file", file, "--project-name", project]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const meter of this.meters) meter.killAll();
    await this.owned.disposeAsync();
  }

  /** A directory of the first node. */
  protected abstract get dir(): string;
  /** Starts the node on the host with this index; all but the first one join. */
  protected abstract start(index: number): Promise<void>;
  /** Resolves once all started nodes are members. */
  protected abstract formed(): Promise<void>;
  /** Runs the command line on the first node, and returns its output. Throws if it fails. */
  protected abstract command(...args: string[]): Promise<string>;
  protected abstract upArgs(project: string[]): string[];
  /** Loads an archive of images on the node with this index. */
  protected abstract load(index: number, file: string): Promise<unknown>;

  protected async composeFile(project: string, content: object): Promise<string> {
    const file = `${this.dir}/${project}.json`;
    await Deno.writeTextFile(file, JSON.stringify(content));
    return file;
  }

  protected async loadImageOnOthers(): Promise<void> {
    for (let index = 1; index < this.meters.length; index++) await this.loadImage(index);
  }

  protected async loadImage(index: number): Promise<void> {
    const config = {
      Cmd: ["httpd", "-f", "-p", "80", "-h", "/www"],
      StopSignal: "SIGKILL",
      ExposedPorts: {},
    };
    const file = `${this.dir}/image.tar`;
    await Deno.writeFile(file, dockerArchiveTar([{ image: busyboxImage({ config }), names: [IMAGE_NAME] }]));
    await this.load(index, file);
  }
}

export interface HypercoreOptions {
  /** The directory of another build. */
  bundle?: string;
  /** Further flags of each agent. */
  flags?: readonly string[];
  /** Whether no agent joins, so that each is a cluster of its own. */
  staysApart?: boolean;
  /** Whether the memory of each node can be limited; see {@linkcode NodeMeter.create}. */
  isContained?: boolean;
}

/** Agents with default settings, also for the number of proxy workers. */
export class Hypercore extends System {
  readonly agents: LiveAgent[] = [];
  #join?: Promise<string>;

  constructor(lan: TestLan, private readonly options: HypercoreOptions = {}) {
    super(lan, options);
  }

  protected get dir(): string {
    return this.agents[0].dir;
  }

  protected async start(index: number): Promise<void> {
    const { host, wrapper, namespace } = this.meters[index],
      { bundle, flags = [], staysApart } = this.options;
    const join = index === 0 || staysApart ? [] : ["--join", await (this.#join ??= this.#createToken())];
    this.agents[index] = this.owned.use(
      await LiveAgent.prepare({
        host,
        wrapper,
        namespace,
        bundle,
        name: `n${index + 1}`,
        flags: [
          ...["--cluster-bind-addr", `${TestLan.address(index)}:7946`, ...join],
          ...["--proxy-workers", "0", ...flags],
        ],
      }),
    );
    await this.agents[index].run();
  }

  async #createToken(): Promise<string> {
    return JSON.parse(
      await this.command("node", "join-token", "create", "--uses", `${this.lan.hosts.length}`, "--json"),
    ).join;
  }

  /** Asks one node at a time, so that the waiting adds little load. */
  async formed(): Promise<void> {
    if (this.options.staysApart) return;
    const line = `hypercore_members{status="alive"} ${this.agents.length}\n`;
    for (const agent of this.agents) {
      await until(
        `${agent.name} sees all nodes`,
        async () => (await agent.metrics()).includes(line),
        PATIENCE_MS,
      );
    }
  }

  override async shareImage(): Promise<void> {
    if (this.options.staysApart) await this.loadImageOnOthers();
  }

  /** Deploys a Compose application through each node at once. */
  async upOnEach(project: string, services: Record<string, object>): Promise<void> {
    const words = this.upArgs([
      "--file",
      await this.composeFile(project, { services }),
      "--project-name",
      project,
    ]);
    await allDone(this.agents.map((agent) => this.#commandOn(agent, words)));
  }

  command(...words: string[]): Promise<string> {
    return this.#commandOn(this.agents[0], words);
  }

  async #commandOn(agent: LiveAgent, words: string[]): Promise<string> {
    const [program, args] = invocation(words, [], this.options.bundle);
    const request = { program, args, env: agent.cliEnv(), timeoutMs: PATIENCE_MS };
    const { code, stdout, stderr } = await agent.host.runCommand(request);
    if (code !== 0) throw new Error(`hypercore ${words.join(" ")} ended with ${code}: ${stderr}${stdout}`);
    return stdout;
  }

  protected upArgs(project: string[]): string[] {
    return ["deploy", ...project];
  }

  protected load(index: number, file: string): Promise<unknown> {
    return this.#commandOn(this.agents[index], ["image", "load", file]);
  }
}

/** One Docker engine, or several that form a Swarm. */
export class Docker extends System {
  readonly #engines: TestDocker[] = [];

  protected get dir(): string {
    return this.#engines[0].dir;
  }

  protected async start(index: number): Promise<void> {
    const { host, wrapper, namespace } = this.meters[index];
    // Docker's default pools have room for about 30 networks.
    const settings = { "default-address-pools": [{ base: "172.16.0.0/12", size: 24 }] };
    const engine = await TestDocker.start(host, { hostname: `n${index + 1}`, wrapper, namespace, settings });
    this.#engines[index] = this.owned.use(engine);
    if (index === 0) return;
    if (index === 1) await this.command("swarm", "init", "--advertise-addr", TestLan.address(0));
    const token = await this.command(
      "swarm",
      "join-token",
      "--quiet",
      index < MANAGERS ? "manager" : "worker",
    );
    const address = TestLan.address(index);
    await engine.ok(
      "swarm",
      "join",
      "--token",
      token.trim(),
      "--advertise-addr",
      address,
      TestLan.address(0),
    );
  }

  protected async formed(): Promise<void> {
    const { length } = this.#engines;
    if (length === 1) return;
    await until(`${length} nodes of the Swarm are ready`, async () => {
      return (await this.command("node", "ls", "--format", "{{.Status}}")).match(/Ready/g)?.length === length;
    });
  }

  protected command(...args: string[]): Promise<string> {
    return this.#engines[0].ok(...args);
  }

  protected upArgs(project: string[]): string[] {
    return ["compose", ...project, "up", "--detach"];
  }

  protected load(index: number, file: string): Promise<unknown> {
    return this.#engines[index].ok("load", "--input", file);
  }

  override shareImage(): Promise<void> {
    return this.loadImageOnOthers();
  }

  override async deploy(project: string, services: Record<string, object>): Promise<void> {
    const file = await this.composeFile(project, { services });
    await this.command(
      "stack",
      "deploy",
      "--detach",
      "--resolve-image",
      "never",
      "--compose-file",
      file,
      project,
    );
  }
}
