import { globSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { allDone } from "../../../runtime/lib/async.ts";
import { run } from "../../../runtime/mirror/context.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { EARLIER_BUILD, MixedBuilds } from "../../faults/mixed_builds.ts";
import { DelayRelay } from "../../support/delay_relay.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { machineFacts } from "../support/agent.ts";
import { median } from "../support/stats.ts";

const ROUNDS = Number(Deno.env.get("HYPERCORE_ROUNDS") ?? 3);
const DELAYS_MS = (Deno.env.get("HYPERCORE_DELAYS") ?? "0,5,20").split(",").map(Number);
const [DATA_MIB, CHANGED_MIB] = [768, 64];
const IMAGE = "bench.test/idle:1";
const PEER_PORTS = { first: 7946, last: 7946 };
const [POLL_MS, TIMEOUT_MS] = [5, 300_000];

type Figures = Record<string, number>;

/** Measures the return of a former holder and of a mirror through real agents, in turns with an earlier build. Returns Markdown. */
export async function resyncBench(): Promise<string> {
  await using builds = await MixedBuilds.create({
    from: EARLIER_BUILD,
    isEarlier: [true, false],
  });
  await using stack = new AsyncDisposableStack();
  const rounds = [await prepare(builds.bundleOf(0), stack), await prepare(builds.bundleOf(1), stack)];
  const lines = ["| round trip, ms | | earlier build | this build | ratio |", "|---|---|---|---|---|"];
  for (const ms of DELAYS_MS) {
    const results: Figures[][] = [[], []];
    for (let done = 0; done < ROUNDS; done++) {
      for (const [build, round] of rounds.entries()) results[build].push(await round(ms));
    }
    for (const name of Object.keys(results[0][0])) {
      const [before, now] = results.map((all) => median(all.map((figures) => figures[name])));
      lines.push(
        `| ${ms} | ${name} | ${before.toFixed(0)} | ${now.toFixed(0)} | ${(now / before).toFixed(2)} |`,
      );
    }
  }
  return [`${machineFacts()}; ${DATA_MIB} MiB; medians of ${ROUNDS} in turns`, "", ...lines].join("\n");
}

/** Starts a cluster with a filled volume. Returns a function that measures one round at a round-trip time. */
async function prepare(
  bundle: string,
  stack: AsyncDisposableStack,
): Promise<(ms: number) => Promise<Figures>> {
  const cluster = stack.use(
    await LiveCluster.start(3, {
      bundle,
      isUrgent: true,
      flags: ["--profile", "lan", "--respawn-on-node-failure"],
      flagsOf: (index) => index === 0 ? ["--tag", "copies=no"] : [],
    }),
  );
  const [via, ...others] = cluster.agents, relays: DelayRelay[] = [];
  for (const [index, agent] of others.entries()) {
    await agent.load(busyboxImage(), IMAGE);
    relays.push(
      stack.use(
        await DelayRelay.start(agent.host, { client: TestLan.address(2 - index), ports: PEER_PORTS }),
      ),
    );
  }
  await via.ok("cordon", via.name);
  const id = await via.spawn(
    "--image-ref",
    IMAGE,
    "--volume",
    "v:/data:copies=2,size=2g",
    "--entrypoint",
    "sleep",
    "--",
    "1000000",
  );
  stack.defer(async () => void await via.cli(["stop", id, "--grace", "0"]));
  const inSync = (count: number) => untilInSync(cluster, { name: "v", count });
  const write = (mib: number) =>
    via.ok(
      "exec",
      id,
      "dd",
      "if=/dev/urandom",
      "of=/data/file",
      "bs=1M",
      `count=${mib}`,
      "conv=notrunc,fsync",
    );
  await inSync(2);
  await write(DATA_MIB);
  return async (ms) => {
    for (const relay of relays) await relay.delay(ms);
    const [former, next] = await inSync(2);
    await cluster.until(
      "it can fail over",
      async () => (await via.cli(["check", id])).out.includes("automatically"),
    );
    await former.killMachine();
    await cluster.until("it runs again", () => next.workloadPids(id).length > 0);
    const [compared] = await allDone([watchReads(next, DATA_MIB), former.run()]);
    await inSync(2);
    const plain = await plainRead(others);
    await former.killMachine();
    await inSync(1);
    await write(CHANGED_MIB);
    const [sent] = await allDone([watchReads(next, CHANGED_MIB), former.run()]);
    await inSync(2);
    return {
      "plain read of both images at once, MiB/s each": plain,
      "comparison, MiB/s": compared.mibPerSecond,
      "its CPU time in the holder's agent, ms per GiB": compared.cpuMs,
      "of that in the main thread": compared.mainMs,
      "changed blocks, MiB/s": sent.mibPerSecond,
    };
  };
}

/** Returns the rate, and the CPU times per GiB, with which an agent reads the middle of its next `mib`. That leaves out the other's start. */
async function watchReads({ pid }: LiveAgent, mib: number) {
  const readMib = () => Number(/^rchar: (\d+)/.exec(Deno.readTextFileSync(`/proc/${pid}/io`))![1]) / 2 ** 20;
  const cpuMs = (dir: string) => {
    const fields = Deno.readTextFileSync(`${dir}/stat`).split(") ")[1].split(" ");
    return 10 * (Number(fields[11]) + Number(fields[12]));
  };
  const firstMib = readMib(), signal = AbortSignal.timeout(TIMEOUT_MS);
  const sampleAt = async (share: number) => {
    while (readMib() < firstMib + share * mib) await delay(POLL_MS, undefined, { signal });
    return [readMib(), performance.now(), cpuMs(`/proc/${pid}`), cpuMs(`/proc/${pid}/task/${pid}`)];
  };
  const start = await sampleAt(0.25);
  const [read, ms, cpu, main] = (await sampleAt(0.99)).map((value, at) => value - start[at]);
  return { mibPerSecond: 1_000 * read / ms, cpuMs: 1_024 * cpu / read, mainMs: 1_024 * main / read };
}

/** Returns the rate at which dd reads the part of each image that the data fills, MiB/s. */
async function plainRead(agents: readonly LiveAgent[]): Promise<number> {
  const images = agents.flatMap(({ dataDir }) => globSync(`${dataDir}/volumes/.mirrors/*`));
  // ext4 keeps large files out of its first block group.
  const part = ["bs=4M", "skip=32", `count=${DATA_MIB / 4}`], startMs = performance.now();
  await allDone(
    images.map((image) =>
      run(["nice", "-n", "-15", "dd", `if=${image}`, "of=/dev/null", "iflag=direct", ...part])
    ),
  );
  return 1_000 * DATA_MIB / (performance.now() - startMs);
}
