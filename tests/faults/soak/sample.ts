import { readdirSync, readFileSync } from "node:fs";
import { dirname, relative } from "node:path";
import { BALLAST_DIR } from "../../../runtime/machine/ballast.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { collectedHeap } from "../../bench/support/agent.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { childrenOf } from "../../e2e/support/processes.ts";
import { rssMiB } from "../../e2e/support/residue.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";

/** Paths in the data directory whose size depends on what the clients write, and on where the copies are. */
const UNMEASURED = ["volumes", BALLAST_DIR];
/** Paths that are measured apart from their directories, because they have limits of their own. */
const NESTED = ["cluster/records", "containerd/containerd.log"];

/** What a node holds in the kernel. Descriptors are those of its agent, proxy and containerd, and `rules` are the lines of its firewall. */
export type Counts = Record<"descriptors" | "mounts" | "rules" | "processes", number>;

/** What a node uses at one moment. */
export interface Sample extends Counts {
  node: string;
  /** Pid of the agent. */
  pid: number;
  /** Memory of the agent and its proxy, with what the C library retains. */
  residentMiB: number;
  /** Objects and buffers of the agent after a garbage collection, without compiled code. */
  heapBytes: number;
  /** Allocated bytes of each entry of the data directory except the volumes, and of the state directory as `state`. */
  diskBytes: Record<string, number>;
}

/** Measures a running agent, which must have an inspector. */
export async function takeSample(agent: LiveAgent): Promise<Sample> {
  const pid = agent.pid!;
  const counts = await takeCounts(agent);
  const { heapUsed, code, external } = await collectedHeap(agent);
  return {
    node: agent.name,
    pid,
    ...counts,
    residentMiB: sum([pid, ...await agent.proxyPids()].map(rssMiB)),
    heapBytes: heapUsed - code + external,
    diskBytes: await diskBytes(agent),
  };
}

/** Counts what the node of a running agent holds in the kernel. */
export async function takeCounts(agent: LiveAgent): Promise<Counts> {
  const { host, dataDir, stateDir } = agent;
  const daemons = [agent.pid!, agent.containerdPid, ...await agent.proxyPids()];
  const inNetwork = lines(
    (await runCommand({ program: "ip", args: ["netns", "pids", host.name], timeoutMs: DEADLINE_MS })).stdout,
  ).map(Number);
  // Its mount namespace also receives the mounts of other tests.
  const isOwn = (mount: string) =>
    [dataDir, stateDir, " /run/netns/"].some((path) => mount.includes(path)) && !mount.includes(" master:");
  return {
    descriptors: daemons.flatMap((pid) => readdirSync(`/proc/${pid}/fd`)).length,
    mounts: lines(readFileSync(`/proc/${agent.pid}/mountinfo`, "utf8")).filter(isOwn).length,
    rules: lines((await host.run("nft", "--stateless", "list", "ruleset")).stdout).length,
    // Containers and zombies are not in the node's network.
    processes: new Set(inNetwork.flatMap((pid) => [pid, ...childrenOf(pid)])).size,
  };
}

async function diskBytes({ host, dataDir, stateDir }: LiveAgent): Promise<Record<string, number>> {
  const excluded = UNMEASURED.map((path) => `--exclude=${dataDir}/${path}`);
  const args = ["-axB1", "--max-depth=2", ...excluded, dataDir, stateDir];
  let last = { code: 1, stdout: "", stderr: "" };
  // It fails if a file is removed meanwhile.
  await until(
    () => `du succeeds: ${last.stderr}`,
    async () => (last = await host.runCommand({ program: "du", args, timeoutMs: DEADLINE_MS })).code === 0,
  );
  const sizes: Record<string, number> = {};
  for (const [bytes, path] of lines(last.stdout).map((line) => line.split("\t"))) {
    const name = relative(dataDir, path);
    if (path === stateDir) sizes.state = Number(bytes);
    else if (dirname(path) === dataDir || NESTED.includes(name)) sizes[name] = Number(bytes);
  }
  for (const name of NESTED) sizes[dirname(name)] -= sizes[name];
  return sizes;
}

export function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0);
}

function lines(text: string): string[] {
  return text.split("\n").filter((line) => line !== "");
}
