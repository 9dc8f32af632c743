import { setTimeout } from "node:timers/promises";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, LiveCluster } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { childrenOf } from "../../e2e/support/processes.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { localRequest } from "../../support/local_request.ts";
import { WeakMachine } from "../../support/weak_machine.ts";
import { BENCH_IMAGE, machineFacts } from "../support/agent.ts";
import { median } from "../support/stats.ts";

const SERVICES = 20;
const CORES = Number(Deno.env.get("HYPERCORE_CORES") ?? 0.5);
const POLL_MS = 250;
/** Time after which the services count as not returning, milliseconds. */
const GIVE_UP_MS = 300_000;
/** Duration of the measurement of the idle survivors, milliseconds. */
const IDLE_MS = 5_000;
/** Serves only after a synced write. The page has a line for each start with this data. */
const SERVE = "mkdir -p /data; echo started >>/data/index.html; sync /data/index.html /data; " +
  "exec httpd -f -p 8080 -h /data";
/** Rows of the profile by the name of a process: for itself, and for its children that have ended. */
const KINDS: Record<string, [string, string]> = {
  "deno": ["agents", "storage daemons and commands"],
  "qemu-storage-da": ["storage daemons and commands", "storage daemons and commands"],
  "containerd": ["containerd, shims, runc", "containerd, shims, runc"],
  "containerd-shim": ["containerd, shims, runc", "containerd, shims, runc"],
};

type Figures = Map<string, number>;

/**
 * Kills the node of twenty services, first without volumes and then with mirrored ones, while each of the two survivors has half a core.
 * A client on another host measures until all answer again. Returns Markdown. Throws if a survivor's own service is ended.
 */
export async function failoversBench(): Promise<string> {
  await using stack = new AsyncDisposableStack();
  const flags = ["--profile", "lan", "--respawn-on-node-failure"];
  await using cluster = await LiveCluster.start(3, { flags, spareHosts: 1 });
  const survivors = cluster.agents.slice(0, 2), victim = cluster.agents[2];
  const machines = survivors.map(({ namespace, pid, containerdPid }) => {
    const machine = stack.use(WeakMachine.create({ namespace }));
    machine.adopt([pid!, containerdPid, ...childrenOf(pid!)]);
    return machine;
  });
  for (const agent of cluster.agents) await agent.load(busyboxImage(), BENCH_IMAGE);
  const residents = await Promise.all(survivors.map(startResidents));
  const residentPids = () => survivors.map((agent, i) => residents[i].map((id) => agent.workloadPids(id)[0]));
  const facts = machineFacts(), pids = residentPids().join();
  const columns: Figures[] = [];
  for (const isMirrored of [false, true]) {
    const hosts = await deploy(cluster, isMirrored);
    columns.push(await failOver(cluster, { hosts, machines, starts: isMirrored ? 2 : 1 }));
    if (residentPids().join() !== pids) {
      throw new Error(`a survivor's service was ended\n${await cluster.logs()}`);
    }
    if (isMirrored) break;
    await victim.run();
    await cluster.heal();
    await survivors[0].ok("remove", "plain");
  }
  // Much faster than stopping each service.
  for (const agent of survivors) await agent.killMachine();
  const rows = Array.from(columns[1], ([name, mirrored]) => {
    const plain = columns[0].get(name) ?? 0;
    return `| ${name} | ${plain.toFixed(2)} | ${mirrored.toFixed(2)} | ${(mirrored / plain).toFixed(2)} |`;
  });
  return [
    `${facts}; ${SERVICES} services, ${CORES} cores per survivor; none of their own services was ended`,
    "",
    "| | without volumes | mirrored | ratio |",
    "|---|---|---|---|",
    ...rows,
  ].join("\n");
}

/** Starts two workloads with mirrored volumes, which need leases. Returns their ids. */
async function startResidents(agent: LiveAgent): Promise<string[]> {
  const { name } = agent;
  const spawn = (...args: string[]) =>
    agent.spawn("--image-ref", BENCH_IMAGE, "--cpu", "0.1", "--mem", "32", "--node", name, ...args);
  return [
    await spawn("--volume", `mirrored-${name}:/data:copies=2,min_copies=1`),
    await spawn("--volume", `mirrored-${name}-backed-up:/data:copies=2,min_copies=1`, "--backup", "every=1h"),
  ];
}

/** Starts the services on the third node, and waits until they can fail over. Returns their host names. */
async function deploy(cluster: LiveCluster, isMirrored: boolean): Promise<string[]> {
  const [via] = cluster.agents, file = `${via.dir}/compose.yaml`;
  const project = isMirrored ? "mirrored" : "plain";
  const each = (define: (name: string) => unknown) =>
    Object.fromEntries(Array.from({ length: SERVICES }, (_, i) => [`s${i}`, define(`s${i}`)]));
  const services = each((name) => ({
    image: BENCH_IMAGE,
    command: ["sh", "-c", SERVE],
    ports: ["8080"],
    mem_limit: "32m",
    stop_signal: "SIGKILL",
    volumes: isMirrored ? [`${name}:/data`] : [],
  }));
  const volumes = isMirrored ? each(() => ({ "x-hypercore": { copies: 2, min_copies: 1 } })) : {};
  await Deno.writeTextFile(file, JSON.stringify({ services, volumes }));
  for (const node of ["n1", "n2"]) await via.ok("node", "cordon", node);
  await via.ok("deploy", "--no-in-place", "-f", file, "-p", project);
  for (const node of ["n1", "n2"]) await via.ok("node", "uncordon", node);
  await cluster.until(
    "all copies are in sync",
    async () =>
      (await volumesOn(via)).filter(({ name }) => name.startsWith("mirrored"))
        .every(({ copies = [] }) => copies.filter(({ state }) => state === "in sync").length === 2),
  );
  const hosts = Object.keys(services).map((name) => `${project}--${name}.example.com`);
  await untilServed(cluster, { hosts, starts: 1 });
  return hosts;
}

async function failOver(
  cluster: LiveCluster,
  { hosts, machines, starts }: { hosts: string[]; machines: WeakMachine[]; starts: number },
): Promise<Figures> {
  const victim = cluster.agents[2];
  for (const machine of machines) machine.limit(CORES);
  await setTimeout(IDLE_MS);
  const before = cpuSeconds(machines);
  // A dead machine is silent, while the kernel of this one would refuse connections.
  await cluster.lan.cut([2], [0, 1]);
  const deathMs = Date.now();
  const [seconds] = await Promise.all([untilServed(cluster, { hosts, starts }), victim.killMachine()]);
  const after = cpuSeconds(machines);
  await setTimeout(IDLE_MS);
  const idle = cpuSeconds(machines).get("all")! - after.get("all")!;
  for (const machine of machines) machine.limit(Infinity);
  const nodes = (await listOn(cluster.agents[0])).filter(({ url }) => url);
  const attemptsMs = cluster.agents
    .flatMap(({ logFile }) => Deno.readTextFileSync(logFile).match(/^\S+(?=.*Starting workload)/gm) ?? [])
    .map((time) => Date.parse(time)).filter((ms) => ms > deathMs);
  // It varies by seconds with the phase of the survivors' heartbeats.
  const detection = (Math.min(...attemptsMs) - deathMs) / 1_000;
  return new Map([
    ["until the first answers, s", Math.min(...seconds)],
    ["until half answer, s", median(seconds)],
    ["**until all answer, s**", Math.max(...seconds)],
    ["of that, until the first attempt, s", detection],
    ["from then on, s", Math.max(...seconds) - detection],
    ["attempts", attemptsMs.length],
    [
      "services on the busier survivor",
      Math.max(...["n1", "n2"].map((name) => nodes.filter(({ node }) => node === name).length)),
    ],
    ...Array.from(after, ([kind, used]) => [`CPU s: ${kind}`, used - (before.get(kind) ?? 0)] as const),
    ["cores in use afterwards", idle / (IDLE_MS / 1_000)],
  ]);
}

/** Returns the seconds until each service answers with the data of `starts` starts, through the survivors' proxies. */
function untilServed(
  cluster: LiveCluster,
  { hosts, starts }: { hosts: string[]; starts: number },
): Promise<number[]> {
  const startMs = performance.now();
  return Promise.all(hosts.map(async (host, i) => {
    const request = { address: TestLan.address(i % 2), port: 80, headers: { host }, timeoutMs: 2_000 };
    for (;; await setTimeout(POLL_MS)) {
      const { text } = await localRequest(cluster.lan.hosts[3], request);
      const waitedMs = performance.now() - startMs;
      if (text.startsWith("started\n".repeat(starts))) return waitedMs / 1_000;
      if (waitedMs > GIVE_UP_MS) throw new Error(`${host} answers: ${text}\n${await cluster.logs()}`);
    }
  }));
}

function cpuSeconds(machines: WeakMachine[]): Figures {
  const sums: Figures = new Map();
  const add = (kind: string, seconds: number) => sums.set(kind, (sums.get(kind) ?? 0) + seconds);
  for (const { name, seconds, childSeconds } of machines.flatMap((machine) => machine.usage())) {
    const [own, children] = KINDS[name] ?? ["others", "others"];
    add("all", seconds + childSeconds);
    add(own, seconds);
    add(children, childSeconds);
  }
  return sums;
}
