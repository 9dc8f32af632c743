import { joinAddress } from "../e2e/support/live_cluster.ts";
import { LiveAgent } from "../e2e/support/live_agent.ts";
import { listedMembers } from "../e2e/support/listed.ts";
import { agentPid, rssMiB } from "../e2e/support/residue.ts";
import { TestLan } from "../support/lan.ts";
import { until } from "../support/until.ts";
import { machineFacts, measureInside } from "./support/agent.ts";
import type { JoinTimes } from "./support/cluster_inside.ts";
import { median } from "./support/stats.ts";

/** Environment variables that set the extent, with their defaults. */
const DEFAULTS = { JOINS: 6, IDLE_SECONDS: 60 };
const SIZE = 5;
/** Number of joins before the measured ones, during which the processes that observe the nodes start. */
const WARM_UP_JOINS = 1;
/** Time for the exchange of states and records after the last join, milliseconds. */
const SETTLE_MS = 20_000;
const SCRIPT = new URL("./support/cluster_inside.ts", import.meta.url);

/** A build to measure. */
interface Build {
  name: string;
  /** Directory of the bundle; $HYPERCORE_BUNDLE or the sources by default. */
  bundle?: string;
  /** Gossip key of a build without join tokens. */
  key?: string;
}

/** Results for one build. Each list has an element per node or per join. */
interface Figures {
  /** Empty for a build without join tokens. */
  enrolledMs: number[];
  listedMs: number[];
  joinedReadyMs: number[];
  aloneReadyMs: number[];
  bytesPerSecond: number[];
  rssMiB: number[];
}

function effort(name: keyof typeof DEFAULTS): number {
  return Number(Deno.env.get(name) ?? DEFAULTS[name]);
}

const pause = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Measures joins, and traffic and memory of five idle nodes. With the bundle of a build from before join tokens in the directory
 * $HYPERCORE_BEFORE, measures that one in turns. Returns Markdown.
 */
export async function joinBench(): Promise<string> {
  const facts = machineFacts();
  const before = Deno.env.get("HYPERCORE_BEFORE");
  const builds: Build[] = [{ name: "this build" }];
  if (before !== undefined) {
    builds.unshift({
      name: "without join tokens",
      bundle: before,
      key: new Uint8Array(32).fill(7).toBase64(),
    });
  }
  await using undo = new AsyncDisposableStack();
  const clusters: Members[] = [];
  for (const build of builds) clusters.push(undo.use(await Members.start(build)));
  await pause(SETTLE_MS);
  await Promise.all(clusters.map((cluster) => cluster.idle()));
  const names = Array.from({ length: WARM_UP_JOINS + effort("JOINS") }, (_, i) => `joined${i}`);
  await Promise.all([
    ...clusters.map((cluster) => cluster.watch(names)),
    (async () => {
      for (const [i, name] of names.entries()) {
        for (const cluster of clusters) await cluster.join(i, name);
      }
    })(),
  ]);
  return [
    `${facts}; ${effort("JOINS")} joins of each, ${effort("IDLE_SECONDS")} s of idling`,
    "",
    `| median (range) | ${builds.map(({ name }) => name).join(" | ")} |`,
    `|---|${builds.map(() => "---|").join("")}`,
    ...([
      ["first packet of a new node until all others have enrolled it, ms", "enrolledMs"],
      ["start of an agent that joins until all others have its state, ms", "listedMs"],
      ["start of an agent that joins until it is ready, ms", "joinedReadyMs"],
      ["start of an agent that does not join until it is ready, ms", "aloneReadyMs"],
      ["bytes that an idle node sends per second", "bytesPerSecond"],
      ["resident memory of an idle agent, MiB", "rssMiB"],
    ] as const).map(([name, figure]) =>
      `| ${name} | ${clusters.map(({ figures }) => cell(figures[figure])).join(" | ")} |`
    ),
  ].join("\n");
}

function cell(values: readonly number[]): string {
  if (values.length === 0) return "-";
  return `${median(values).toFixed(0)} (${Math.min(...values).toFixed(0)} to ${
    Math.max(...values).toFixed(0)
  })`;
}

/** Five nodes of one build, and hosts for a sixth that joins and for one that does not. */
class Members implements AsyncDisposable {
  readonly figures: Figures = {
    enrolledMs: [],
    listedMs: [],
    joinedReadyMs: [],
    aloneReadyMs: [],
    bytesPerSecond: [],
    rssMiB: [],
  };
  readonly #agents: LiveAgent[] = [];
  /** Starts and first packets of the nodes that join, milliseconds since the epoch. */
  readonly #joins = Array.from(
    { length: WARM_UP_JOINS + effort("JOINS") },
    () => Promise.withResolvers<{ startMs: number; contactMs: number }>(),
  );
  readonly #owned = new AsyncDisposableStack();

  private constructor(readonly build: Build, private readonly lan: TestLan) {
    this.#owned.use(lan);
  }

  static async start(build: Build): Promise<Members> {
    const cluster = new Members(build, await TestLan.create(SIZE + 2));
    try {
      for (let i = 0; i < SIZE; i++) {
        const agent = cluster.#owned.use(await cluster.#prepare(i, `n${i + 1}`, { joins: i > 0 }));
        await agent.run();
        cluster.#agents.push(agent);
      }
    } catch (error) {
      await cluster[Symbol.asyncDispose]();
      throw error;
    }
    return cluster;
  }

  async #prepare(host: number, name: string, { joins }: { joins: boolean }): Promise<LiveAgent> {
    const { bundle, key } = this.build;
    const member = () => key === undefined ? joinAddress(this.#agents[0]) : TestLan.address(0);
    return await LiveAgent.prepare({
      host: this.lan.hosts[host],
      name,
      bundle,
      flags: [
        ...["--cluster-bind-addr", `${TestLan.address(host)}:7946`],
        ...key === undefined ? [] : ["--encrypt", key],
        ...joins ? ["--join", await member()] : [],
      ],
    });
  }

  /** Measures what the nodes send, and their memory afterwards. */
  async idle(): Promise<void> {
    const before = await this.#sentBytes();
    const seconds = effort("IDLE_SECONDS");
    await pause(seconds * 1000);
    const after = await this.#sentBytes();
    this.figures.bytesPerSecond = after.map((bytes, i) => (bytes - before[i]) / seconds);
    this.figures.rssMiB = this.#agents.map((agent) => rssMiB(agentPid(agent)));
  }

  async #sentBytes(): Promise<number[]> {
    return await Promise.all(this.#agents.map(async ({ host }) => {
      const { stdout } = await host.run("cat", "/proc/net/dev");
      return Number(/lan0:(?:\s+\d+){8}\s+(\d+)/.exec(stdout)![1]);
    }));
  }

  /** Measures when the five have enrolled these nodes, which {@linkcode join} one after the other, and have their states. */
  async watch(names: readonly string[]): Promise<void> {
    const views = await Promise.all(
      this.#agents.map((agent) => measureInside<JoinTimes>(agent, SCRIPT, ["joins", ...names])),
    );
    const { figures } = this;
    for (const [i, name] of names.entries()) {
      if (i < WARM_UP_JOINS) continue;
      const { startMs, contactMs } = await this.#joins[i].promise;
      figures.listedMs.push(Math.max(...views.map(({ listedMs }) => listedMs[name])) - startMs);
      if (this.build.key !== undefined) continue;
      figures.enrolledMs.push(Math.max(...views.map(({ enrolledMs }) => enrolledMs[i])) - contactMs);
    }
  }

  /** Starts a node that joins and one that does not, one after the other. */
  async join(i: number, name: string): Promise<void> {
    const { aloneReadyMs, joinedReadyMs } = this.figures;
    const isMeasured = i >= WARM_UP_JOINS;
    {
      await using agent = await this.#prepare(SIZE + 1, "alone", { joins: false });
      const ms = await readyMs(agent);
      if (isMeasured) aloneReadyMs.push(ms);
    }
    await using agent = await this.#prepare(SIZE, name, { joins: true });
    const packets = `${agent.dir}/packets`;
    let startMs = 0;
    {
      await using _ = await this.lan.capture(packets);
      startMs = Date.now();
      const ms = await readyMs(agent);
      if (isMeasured) joinedReadyMs.push(ms);
    }
    const filter = `src host ${TestLan.address(SIZE)} and port 7946`;
    const { stdout } = await agent.host.run("tcpdump", "-r", packets, "-n", "-tt", "-c", "1", filter);
    this.#joins[i].resolve({ startMs, contactMs: Number(stdout.split(" ")[0]) * 1000 });
    await until(`all list ${name}`, async () => {
      const views = await Promise.all(this.#agents.map(listedMembers));
      return views.every((members) =>
        members.some((each) => each.name === name && each.kind === "hypercore")
      );
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#owned.disposeAsync();
  }
}

/** Starts an agent. Returns the time until it is ready according to its log, milliseconds. */
async function readyMs(agent: LiveAgent): Promise<number> {
  const startMs = Date.now();
  await agent.run();
  const line = (await Deno.readTextFile(agent.logFile)).split("\n").find((line) => line.includes(" ready "))!;
  return Date.parse(line.split(" ")[0]) - startMs;
}

if (import.meta.main) console.log(await joinBench());
