import { readdirSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { MAX_HISTORY_AGE_MS } from "../../../agent/operations/history/core/limits.ts";
import { PROOFS_DIR } from "../../../agent/trust/proof/log.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import type { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { type Sample, takeCounts, takeSample } from "../../faults/soak/sample.ts";
import { DAY_MS, type FakedClock } from "../../support/faked_clock.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/web:1";
const SERVICES = {
  web: {
    image: IMAGE,
    mem_limit: "32m",
    configs: [{ source: "page", target: "/www/index.html" }],
    ports: [{ published: 8081, target: 8080, app_protocol: "http" }],
    healthcheck: { test: ["CMD", "true"], interval: "1m", start_period: "1m", start_interval: "100ms" },
  },
  db: { image: IMAGE, mem_limit: "32m", volumes: ["data:/data"] },
};
const REPLICAS = Object.keys(SERVICES).length;
/** Time for which the counts of a node at rest stay the same, milliseconds. */
const REST_MS = 2_000;

/** An application on the first of two nodes, which does all the work. The second stores its backups. */
export class BusySite {
  /** Ids of the replicas that have run. */
  readonly ids = new Set<string>();
  readonly #cluster: LiveCluster;
  readonly #agent: LiveAgent;
  readonly #clock: FakedClock;
  #revision = 0;

  /** The agents must have inspectors, and timers that follow `clock`. */
  constructor(cluster: LiveCluster, clock: FakedClock) {
    this.#cluster = cluster;
    this.#agent = cluster.agents[0];
    this.#clock = clock;
  }

  /** Loads and unpacks the image. */
  async prepare(): Promise<void> {
    await this.#agent.ok("node", "cordon", "n2");
    await this.#agent.load(busyboxImage(), IMAGE);
    await this.#agent.ok("run", "--rm", IMAGE, "true");
    await Deno.mkdir(`${this.#agent.dir}/shop`);
  }

  /** Replaces the web server by one with a new file. */
  async deploy(): Promise<void> {
    const file = `${this.#agent.dir}/shop/compose.yaml`;
    const configs = { page: { content: `${++this.#revision}` } };
    await Deno.writeTextFile(file, JSON.stringify({ services: SERVICES, volumes: { data: {} }, configs }));
    await this.#agent.ok("deploy", "--yes", "--no-in-place", "--backup", "every=24h", "-f", file);
    for (const { id } of await this.#agent.list()) this.ids.add(String(id));
  }

  /** Runs a job that prints a line. */
  async job(): Promise<void> {
    await this.#agent.ok("run", "--rm", "--mem", "32", IMAGE, "date");
  }

  /** Changes 4 KiB of the volume, and backs it up. */
  async backup(): Promise<void> {
    await this.#agent.ok("exec", "shop/db", "--", "dd", "if=/dev/urandom", "of=/data/f", "bs=4k", "count=1");
    await this.#agent.ok("backup", "shop");
  }

  /** Lets the longest retention period pass, and waits until logs and proofs have expired and the repository is pruned. */
  async passMonth(): Promise<void> {
    const files = (dir: string) => readdirSync(`${this.#agent.dataDir}/${dir}`).length;
    await this.#clock.jumpTo(this.#clock.nowMs + MAX_HISTORY_AGE_MS + DAY_MS);
    await this.#cluster.until(
      "old logs and proofs are removed",
      () => files("ended-logs") === 0 && files(PROOFS_DIR) <= REPLICAS,
    );
    // The jump has also ended the deadlines of all calls between the nodes.
    await this.#cluster.until(
      "a backup succeeds",
      async () => (await this.#agent.cli(["backup", "shop"])).code === 0,
    );
  }

  /** Measures each node once it is at rest. */
  async sample(): Promise<Sample[]> {
    await until("former containers are removed", () => this.#agent.shimIds().length <= REPLICAS);
    return await Promise.all(this.#cluster.agents.map(async (agent) => {
      await until(
        `${agent.name} has sent its gossip`,
        async () => /^hypercore_serf_queue_depth \d$/m.test(await agent.metrics()),
      );
      const counts = await until(`${agent.name} is at rest`, async () => {
        const before = await takeCounts(agent);
        await setTimeout(REST_MS);
        return isDeepStrictEqual(before, await takeCounts(agent)) ? before : undefined;
      });
      return { ...await takeSample(agent), ...counts };
    }));
  }
}
