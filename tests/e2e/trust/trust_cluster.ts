import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import type { TestHost } from "../../support/host.ts";
import type { LiveAgent, Outcome } from "../support/live_agent.ts";
import { LiveCluster } from "../support/live_cluster.ts";

/** Name of a BusyBox image with a web server on port 8080, which every node has. */
export const IMAGE = "test/web:1";

/** The steps of one subject. They use names of their own, stop what they start, and leave the three agents running as members. */
export type Steps = (test: Deno.TestContext, trust: TrustCluster) => Promise<void>;

/** An API token that all nodes know. */
export interface Client {
  readonly token: string;
  /** Runs the command line with the token on a node. */
  cli(agent: LiveAgent, ...args: string[]): Promise<Outcome>;
}

/** Three agents and a stranger's machine on one Ethernet. n3 gossips on port 7999 and runs with `--allow-original-nodes`. */
export class TrustCluster implements AsyncDisposable {
  readonly agents: readonly LiveAgent[];
  /** A machine without an agent, at `TestLan.address(3)`. */
  readonly stranger: TestHost;

  private constructor(
    readonly cluster: LiveCluster,
    /** Directory that all nodes allow with `--allow-mount`. */
    readonly allowedDirectory: string,
    /** Id of a workload on n2 that every node serves on port 8080. No step stops it. */
    readonly neighbor: string,
    private readonly owned: AsyncDisposable,
  ) {
    this.agents = cluster.agents;
    this.stranger = cluster.lan.hosts[3];
  }

  static async start(): Promise<TrustCluster> {
    await using undo = new AsyncDisposableStack();
    const directory = undo.adopt(
      await makeStateDir("hc-allowed-"),
      (dir) => Deno.remove(dir, { recursive: true }),
    );
    const ofThird = ["--cluster-bind-addr", `${TestLan.address(2)}:7999`, "--allow-original-nodes"];
    const cluster = undo.use(
      await LiveCluster.start(3, {
        flags: ["--allow-mount", directory],
        flagsOf: (i) => i === 2 ? ofThird : [],
        spareHosts: 1,
        // Small pools of connections, which a step fills quickly.
        wrapper: ["prlimit", `--nofile=${Deno.env.get("HYPERCORE_OPEN_FILES") ?? 3_072}`],
      }),
    );
    const image = busyboxImage();
    for (const agent of cluster.agents) await agent.load(image, IMAGE);
    const id = await cluster.agents[0].spawn("--image", IMAGE, "--ports", "8080:8080", "--node", "n2");
    for (const agent of cluster.agents) {
      await cluster.until(`${agent.name} serves it`, async () => /^Hello/.test(await agent.page(id)));
    }
    return new TrustCluster(cluster, directory, id, undo.move());
  }

  /** Creates a token with the arguments of `hypercore token create`. */
  async client(...args: string[]): Promise<Client> {
    const token = (await this.agents[0].ok("token", "create", ...args)).trim();
    const client = clientWith(token);
    for (const agent of this.agents) {
      const isKnown = async () => (await client.cli(agent, "node", "info")).code === 0;
      await this.cluster.until(`${agent.name} knows the token`, isKnown);
    }
    return client;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.owned[Symbol.asyncDispose]();
  }
}

/** Returns a client that sends any text as its token. */
export function clientWith(token: string): Client {
  return { token, cli: (agent, ...args) => agent.cli(args, { env: { HYPERCORE_TOKEN: token } }) };
}
