import { readdirSync } from "node:fs";
import { AUDIT_FILE } from "../../../agent/api/audit/audit_log.ts";
import { PROOFS_DIR } from "../../../agent/trust/proof/log.ts";
import { BALLAST_DIR } from "../../../runtime/ballast.ts";
import { collectedHeap } from "../../bench/support/agent.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { rssMiB } from "../../e2e/support/residue.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import type { Sample } from "./flatness.ts";

/** Paths in the data directory that keep the past, up to an age or a size. */
const HISTORY = [
  "logs",
  "ended-logs",
  PROOFS_DIR,
  AUDIT_FILE,
  "history",
  "cluster/records",
  "containerd/containerd.log",
];
/** Paths whose size depends on what the clients write, and on where the copies are. */
const UNMEASURED = ["volumes", BALLAST_DIR];

/** Measures a running agent, which must have an inspector. Resident memory and descriptors include its proxy. */
export async function takeSample(agent: LiveAgent): Promise<Sample> {
  const pid = agent.pid!;
  const pids = [pid, ...await agent.proxyPids()];
  const residentMiB = pids.reduce((sum, each) => sum + rssMiB(each), 0);
  const descriptors = pids.flatMap((each) => readdirSync(`/proc/${each}/fd`)).length;
  const { heapUsed, external } = await collectedHeap(agent);
  const diskMiB = await usedMiB(agent, [...UNMEASURED, ...HISTORY]);
  const historyMiB = await usedMiB(agent, UNMEASURED) - diskMiB;
  return {
    node: agent.name,
    pid,
    residentMiB,
    heapMiB: (heapUsed + external) / 2 ** 20,
    descriptors,
    diskMiB,
    historyMiB,
  };
}

/** Returns the disk use of an agent's directories, without some paths of its data directory. */
async function usedMiB({ host, dataDir, stateDir }: LiveAgent, without: readonly string[]): Promise<number> {
  const args = ["-skxc", ...without.map((path) => `--exclude=${dataDir}/${path}`), dataDir, stateDir];
  let last = { code: 1, stdout: "", stderr: "" };
  // It fails if a file is removed meanwhile.
  await until(
    () => `du succeeds: ${last.stderr}`,
    async () => (last = await host.runCommand({ program: "du", args, timeoutMs: DEADLINE_MS })).code === 0,
  );
  return parseInt(last.stdout.trim().split("\n").at(-1)!) / 1_024;
}
