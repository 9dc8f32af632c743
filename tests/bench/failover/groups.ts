import { cpus } from "node:os";
import { setTimeout } from "node:timers/promises";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { localRequest } from "../../support/local_request.ts";
import { BENCH_IMAGE, machineFacts } from "../support/agent.ts";
import { median } from "../support/stats.ts";

const ROUNDS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 3);
const MANY_VOLUMES = 12;
const [POLL_MS, REQUEST_MS] = [100, 500];
/** Time after which the service counts as not returning, milliseconds. */
const GIVE_UP_MS = 180_000;
/** Time in which a node that has returned becomes an ordinary member again, milliseconds. */
const SETTLE_MS = 5_000;
/** Serves only after a synced write to each volume. The page has a line for each start. */
const SERVE =
  "echo started | tee -a $$(printf '%s/index.html ' /data/*) && sync /data/*/index.html /data/* && " +
  "exec httpd -f -p 8080 -h /data/v0";

/**
 * Measures for how long a client gets no answer from a web server with one mirrored volume, and from one with twelve: in a move, after
 * the death of its node, and after that of a move's target. Returns Markdown.
 */
export async function groupsBench(): Promise<string> {
  await using cluster = await LiveCluster.start(3, {
    flags: ["--profile", "hypercore"],
    flagsOf: (index) => index === 0 ? ["--tag", "copies=no"] : [],
    spareHosts: 1,
  });
  const facts = machineFacts(), [via, ...others] = cluster.agents;
  for (const agent of others) await agent.load(busyboxImage(), BENCH_IMAGE);
  await via.ok("node", "cordon", via.name);
  const one = await Site.deploy(cluster, 1);
  const move = await sample(() => one.move());
  const failover = await sample(() => one.failOver());
  const failedMove = await sample(() => one.moveToDyingNode());
  await one.remove();
  const many = await Site.deploy(cluster, MANY_VOLUMES);
  const groupMove = await sample(() => many.move()), groupMoveCpu = [...many.busySeconds];
  const groupFailover = await sample(() => many.failOver());
  const row = (title: string, seconds: number[], base = seconds) => {
    const figures = [median(seconds), Math.max(...seconds), median(seconds) / median(base)];
    return `| ${title} | ${figures.map((each) => each.toFixed(2)).join(" | ")} |`;
  };
  return [
    `${facts}; two copies, ${ROUNDS} of each`,
    "",
    "| seconds without an answer | median | longest | ratio |",
    "|---|---|---|---|",
    row("**failover** with one volume", failover),
    row("with twelve volumes (target: at most 2)", groupFailover, failover),
    row("move of one volume whose target dies (target: at most 1.5)", failedMove, failover),
    row("**move** with one volume", move),
    row("with twelve volumes", groupMove, move),
    row("CPU time per core meanwhile (control)", groupMoveCpu, move),
  ].join("\n");
}

/** Returns the mean time for which the machine's cores have been idle, seconds. */
function idleSeconds(): number {
  const [idle, waiting] = Deno.readTextFileSync("/proc/stat").split(/\s+/).slice(4, 6).map(Number);
  return (idle + waiting) / 100 / cpus().length;
}

async function sample(measure: () => Promise<number>): Promise<number[]> {
  const samples: number[] = [];
  while (samples.length < ROUNDS) samples.push(await measure());
  return samples;
}

/** An application with copies on the second and third node, and a client of the first one. Its measurements return seconds. */
class Site {
  /** The CPU time per core during each outage so far. This machine cannot do the same work in less. */
  readonly busySeconds: number[] = [];
  readonly #cluster: LiveCluster;
  readonly #via: LiveAgent;
  readonly #name: string;
  readonly #volumes: string[];
  #dead: LiveAgent | undefined;

  private constructor(cluster: LiveCluster, volumeCount: number) {
    this.#cluster = cluster;
    this.#via = cluster.agents[0];
    this.#name = `site${volumeCount}`;
    this.#volumes = Array.from({ length: volumeCount }, (_, i) => `v${i}`);
  }

  static async deploy(cluster: LiveCluster, volumeCount: number): Promise<Site> {
    const site = new Site(cluster, volumeCount), file = `${site.#via.dir}/compose.yaml`;
    const web = {
      image: BENCH_IMAGE,
      command: ["sh", "-c", SERVE],
      ports: ["8080"],
      stop_signal: "SIGKILL",
      volumes: site.#volumes.map((name) => `${name}:/data/${name}`),
    };
    const volumes = Object.fromEntries(
      site.#volumes.map((name) => [name, { "x-hypercore": { copies: 2, min_copies: 1, size: "256m" } }]),
    );
    await Deno.writeTextFile(file, JSON.stringify({ services: { web }, volumes }));
    await site.#via.ok("deploy", "--no-in-place", "-f", file, "-p", site.#name);
    return site;
  }

  async move(): Promise<number> {
    const [, mirror] = await this.#heal();
    return await this.#outage(() => this.#via.ok(...this.#moveTo(mirror)));
  }

  async failOver(): Promise<number> {
    const [primary] = await this.#heal();
    return await this.#outage(() => this.#kill(primary));
  }

  /** The target dies when it holds the volume, and has not started the service yet. */
  async moveToDyingNode(): Promise<number> {
    const [, target] = await this.#heal();
    const log = () => Deno.readTextFileSync(target.logFile), { length } = log();
    const holds = () => log().includes("continues with the copy", length);
    return await this.#outage(async () => {
      const moving = this.#via.cli(this.#moveTo(target));
      await this.#cluster.until("the target holds the volume", holds, { isUrgent: true });
      await this.#kill(target);
      if ((await moving).code === 0) throw new Error("the move has ended before the death of its target");
    });
  }

  async remove(): Promise<void> {
    await this.#heal();
    await this.#via.ok("remove", this.#name, "--volumes");
  }

  #moveTo({ name }: LiveAgent): string[] {
    return ["move", `${this.#name}/web.1`, "--to", name, "--min-uptime", "1ms"];
  }

  async #kill(victim: LiveAgent): Promise<void> {
    const { agents, lan } = this.#cluster, index = agents.indexOf(victim);
    this.#dead = victim;
    Deno.kill(victim.pid!, "SIGSTOP");
    // A dead machine is silent, while the kernel of this one would refuse connections.
    await lan.cut([index], [...agents.keys()].filter((each) => each !== index));
    await victim.killMachine();
  }

  /** Starts the dead node, if any, and waits until all copies are in sync. Returns the holder and the mirror. */
  async #heal(): Promise<LiveAgent[]> {
    const cluster = this.#cluster;
    if (this.#dead !== undefined) {
      await cluster.lan.heal();
      await this.#dead.run();
      await cluster.heal();
      this.#dead = undefined;
    }
    await setTimeout(SETTLE_MS);
    let nodes: LiveAgent[] = [];
    for (const name of this.#volumes) {
      nodes = await untilInSync(cluster, { name: `${this.#name}_${name}`, count: 2 });
    }
    return nodes;
  }

  /** Returns the time from the last answer of the present start to the first one of a later start, which `act` causes. */
  async #outage(act: () => Promise<unknown>): Promise<number> {
    let before = 0;
    await this.#cluster.until("the site answers", async () => (before = await this.#starts()) > 0);
    const watch = async () => {
      for (let answeredMs = performance.now(), idle = idleSeconds();; await setTimeout(POLL_MS)) {
        const starts = await this.#starts(), waitedMs = performance.now() - answeredMs;
        if (starts > before) {
          this.busySeconds.push(waitedMs / 1_000 - (idleSeconds() - idle));
          return waitedMs / 1_000;
        }
        if (starts === before) [answeredMs, idle] = [performance.now(), idleSeconds()];
        if (waitedMs > GIVE_UP_MS) throw new Error(`the site stays down\n${await this.#cluster.logs()}`);
      }
    };
    return (await Promise.all([watch(), act()]))[0];
  }

  /** Returns the number of starts that the page shows; zero without an answer. */
  async #starts(): Promise<number> {
    const headers = { host: `${this.#name}--web.example.com` };
    const request = { address: TestLan.address(0), port: 80, headers, timeoutMs: REQUEST_MS };
    const { text } = await localRequest(this.#cluster.lan.hosts[3], request);
    return text.match(/^started$/gm)?.length ?? 0;
  }
}
