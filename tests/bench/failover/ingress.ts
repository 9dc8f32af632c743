import { setTimeout } from "node:timers/promises";
import { listedMembers } from "../../e2e/support/listed.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { isWhole, listOn } from "../../e2e/support/live_cluster.ts";
import { IMAGE, Machines } from "../../faults/machines.ts";
import type { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { onEachLine } from "../../support/lines.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { machineFacts } from "../support/agent.ts";
import { median } from "../support/stats.ts";

const ROUNDS = Number(Deno.env.get("ROUNDS") ?? 5);
/** Our floating address, and that of keepalived. */
const [OURS, THEIRS] = ["10.77.0.100", "10.77.0.101"];
/** Time for which a cluster is left alone before a fault, milliseconds. */
const SETTLE_MS = 8_000;
/** The ports of the services, by what the table calls them. Only `near` runs on the machine that fails. */
const PORTS = {
  "published port, service on another node": 8081,
  "HTTP proxy, service on another node": 8082,
  "published port, service on that node": 8083,
  "HTTP proxy, service on that node": 8084,
};
const service = (
  port: number,
) => `{ image: "${IMAGE}", command: "httpd -f -p 80 -h /www", stop_signal: SIGKILL,
     ports: ["${port}:80", { published: ${port + 1}, target: 80, app_protocol: http }] }`;
const COMPOSE = `services:\n  far: ${service(8081)}\n  near: ${service(8083)}\n`;

/** Adds a time, in milliseconds, to a row of the table. */
type Note = (row: string, ms: number) => void;

/**
 * Measures what clients of a floating address see when its holder loses power, beside keepalived on the same machines, and when the holder's
 * agent restarts. The three agents have the settings of `install`. Returns Markdown.
 */
export async function ingressBench(): Promise<string> {
  await using stack = new AsyncDisposableStack();
  const logDir = stack.adopt(await makeStateDir("hc-entry-"), (dir) => Deno.remove(dir, { recursive: true }));
  const flags = ["--floating-address", OURS];
  const machines = stack.use(await Machines.start({ count: 3, image: busyboxImage(), logDir, flags }));
  await Deno.writeTextFile(`${logDir}/compose.yaml`, COMPOSE);
  await machines.agents[0].ok("up", "-p", "site", "-f", `${logDir}/compose.yaml`);
  const facts = machineFacts(), times = new Map<string, number[]>();
  const note: Note = (row, ms) => times.set(row, [...times.get(row) ?? [], ms / 1_000]);
  for (let round = 0; round < ROUNDS; round++) await cutPower(machines, note);
  for (let round = 0; round < ROUNDS; round++) await restartAgent(machines, note);
  const rows = Array.from(
    times,
    ([row, all]) => `| ${row} | ${median(all).toFixed(2)} | ${Math.max(...all).toFixed(2)} |`,
  );
  return [`${facts}; ${ROUNDS} rounds`, "", "| | median, s | longest, s |", "|---|---|---|", ...rows].join(
    "\n",
  );
}

async function cutPower(machines: Machines, note: Note): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const { holder, others } = await arrange(machines), index = machines.agents.indexOf(holder);
  for (const agent of machines.agents) stack.use(await startKeepalived(agent, agent === holder ? 200 : 100));
  const survivor = TestLan.address(machines.agents.indexOf(others[0]));
  const probes = stack.use(startProbes(machines.outside, [OURS, survivor]));
  // The random part keeps the fault from being in step with probes and advertisements.
  await setTimeout(SETTLE_MS + 1_000 * Math.random());
  if (await holderOf(THEIRS, machines.agents) !== holder) throw new Error("keepalived chose another node");
  await machines.lan.unplug([index]);
  const cutMs = Date.now();
  const timeUntil = (what: string, holds: () => Promise<unknown>) =>
    until(what, holds, DEADLINE_MS, { isUrgent: true }).then(() => Date.now() - cutMs);
  const isDead = async (agent: LiveAgent) =>
    (await listedMembers(agent)).some(({ name, status }) => name === holder.name && status === "failed");
  const [deadMs, movedMs, theirsMs] = await Promise.all([
    timeUntil("it is declared dead", async () => (await Promise.all(others.map(isDead))).includes(true)),
    timeUntil("our address moves", () => holderOf(OURS, others)),
    timeUntil("keepalived's address moves", () => holderOf(THEIRS, others)),
    machines.powerOff([index]),
  ]);
  note("power cut, until keepalived's address has moved", theirsMs);
  note("power cut, until our address has moved", movedMs);
  note("of that, after the first node has declared the holder dead", movedMs - deadMs);
  for (const [name, port] of Object.entries(PORTS)) {
    const waitMs = await probes.longestGapMs(OURS, port, cutMs);
    note(`${name}: a client's wait`, waitMs);
    const boundMs = Math.max(movedMs, await probes.longestGapMs(survivor, port, cutMs));
    note(`${name}: beyond the move, or the wait at a surviving node`, waitMs - boundMs);
  }
  await machines.powerOn(index);
}

async function restartAgent(machines: Machines, note: Note): Promise<void> {
  const { holder } = await arrange(machines), index = machines.agents.indexOf(holder);
  await using probes = startProbes(machines.outside, [OURS]);
  await setTimeout(SETTLE_MS);
  const stopMs = Date.now();
  await machines.endAgent(index, "SIGTERM");
  await machines.startAgent(index);
  note("restart of the holder's agent, until it is ready", Date.now() - stopMs);
  await setTimeout(SETTLE_MS);
  for (const [name, port] of Object.entries(PORTS)) {
    note(`${name}: a client's wait during the restart`, await probes.longestGapMs(OURS, port, stopMs));
  }
}

/** Moves `near` to the holder of our address, and `far` to another node. */
async function arrange({ agents }: Machines): Promise<{ holder: LiveAgent; others: LiveAgent[] }> {
  await isWhole(agents);
  const holder = await until("a node holds the address", () => holderOf(OURS, agents));
  const others = agents.filter((agent) => agent !== holder);
  await until("the services are in their places", async () => {
    const workloads = await listOn(others[0]);
    const to = (name: string) => name.includes("near") ? holder.name : others[1].name;
    const misplaced = workloads.filter(({ name, node }) => node !== to(name));
    for (const { id, name } of misplaced) {
      await holder.cli(["move", id, "--to", to(name), "--min-uptime", "1ms"]);
    }
    return workloads.length === 2 && misplaced.length === 0;
  });
  return { holder, others };
}

/** Returns the first of these agents whose machine has the address. */
async function holderOf(address: string, agents: readonly LiveAgent[]): Promise<LiveAgent | undefined> {
  const shown = await Promise.all(agents.map(({ host }) => host.run("ip", "address", "show", "to", address)));
  return agents.find((_, index) => shown[index].stdout !== "");
}

/** Runs keepalived with its default times until disposal. */
async function startKeepalived({ host, dir }: LiveAgent, priority: number): Promise<AsyncDisposable> {
  const instance = ["interface lan0", "virtual_router_id 77", `priority ${priority}`];
  await Deno.writeTextFile(
    `${dir}/keepalived.conf`,
    `vrrp_instance entry {\n${instance.join("\n")}\nvirtual_ipaddress {\n${THEIRS}/32\n}\n}\n`,
  );
  const files = ["-f", `${dir}/keepalived.conf`, "-p", `${dir}/keepalived.pid`, "-r", `${dir}/vrrp.pid`];
  return endedOnDisposal(
    host.spawn("keepalived", ["--dont-fork", "--vrrp", "--no-syslog", ...files], { stdin: "null" }),
  );
}

/** Starts clients of all ports of these addresses. */
function startProbes(host: TestHost, addresses: readonly string[]) {
  const urlOf = (address: string, port: number) => `http://${address}:${port}/`;
  const urls = addresses.flatMap((address) => Object.values(PORTS).map((port) => urlOf(address, port)));
  const program = new URL("../support/probes_inside.ts", import.meta.url).pathname;
  const child = host.spawn(Deno.execPath(), ["run", "-A", "--no-config", program, ...urls], {
    stdin: "null",
    stdout: "piped",
  });
  const answers: { url: string; sentMs: number; receivedMs: number }[] = [];
  onEachLine(child, (line) => {
    const [url, sent, received] = line.split(" ");
    answers.push({ url, sentMs: Number(sent), receivedMs: Number(received) });
  });
  return {
    ...endedOnDisposal(child),
    /** Waits for an answer. Returns the longest time without one since `sinceMs`, in milliseconds. */
    async longestGapMs(address: string, port: number, sinceMs: number): Promise<number> {
      const wanted = urlOf(address, port), nowMs = Date.now();
      await until(
        `${wanted} answers`,
        () => answers.some((each) => each.url === wanted && each.sentMs > nowMs),
      );
      const times = answers.filter(({ url, sentMs }) => url === wanted && sentMs > sinceMs)
        .map(({ receivedMs }) => receivedMs);
      return Math.max(...times.map((ms, index) => ms - (times[index - 1] ?? sinceMs)));
    },
  };
}

function endedOnDisposal(child: Deno.ChildProcess): AsyncDisposable {
  let hasEnded = false;
  void child.status.then(() => hasEnded = true);
  return {
    async [Symbol.asyncDispose]() {
      if (!hasEnded) child.kill("SIGTERM");
      await child.status;
    },
  };
}
