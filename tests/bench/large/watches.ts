/** What is measured during each step of the migrated project, apart from the downtime. */

import { stripVTControlCharacters } from "node:util";
import { mebibytesIn, type NodeMeter } from "../../support/node_meter.ts";
import type { Figures } from "../scale/figures.ts";
import type { Hypercore } from "../scale/systems.ts";

const SAMPLE_MS = 1_000;
/** Programs that the agents run to copy data. */
const HELPERS = ["restic", "rsync", "qemu-storage-daemon"];

/** Finds the longest time in which a user sees no new output. Prints all output to standard error, with its time. */
export class Silence {
  readonly #beganMs = performance.now();
  #lastMs = this.#beganMs;
  #lastText = "";
  #longestMs = 0;

  /** The longest silence so far, in seconds. */
  get seconds(): number {
    return Math.max(this.#longestMs, performance.now() - this.#lastMs) / 1_000;
  }

  /** Takes a piece of output. A status line that is redrawn without a change does not end a silence. */
  note(output: string): void {
    const text = stripVTControlCharacters(output).trim();
    if (text === "" || text === this.#lastText) return;
    const nowMs = performance.now();
    this.#longestMs = Math.max(this.#longestMs, nowMs - this.#lastMs);
    this.#lastMs = nowMs;
    this.#lastText = text;
    console.error(`${((nowMs - this.#beganMs) / 1_000).toFixed(1)} s: ${text}`);
  }
}

/**
 * Runs `work`, and returns the mean load average and the peaks of memory meanwhile. The kernel records the peak of the agents'
 * resident memory. The other peaks are samples of anonymous memory. `command` measures the command line with its child processes.
 */
export async function peaksDuring(
  work: () => Promise<unknown>,
  { cluster, command }: { cluster: Hypercore; command: NodeMeter },
): Promise<Figures> {
  const agentPids = () => cluster.agents.flatMap(({ pid }) => pid ?? []);
  const peaks: Figures = {};
  const loads: number[] = [];
  const note = (name: string, sizes: number[]) => {
    const title = `peak of ${name}, MiB`;
    peaks[title] = Math.max(peaks[title] ?? 0, ...sizes);
  };
  const sample = () => {
    loads.push(Deno.loadavg()[0]);
    note("an agent", agentPids().map((pid) => mebibytesIn(`/proc/${pid}/status`, "VmHWM")));
    note("the command", [command.footprint().mebibytes]);
    for (const program of HELPERS) {
      const pids = cluster.meters.flatMap((meter) => meter.pidsOf(program));
      note(program, pids.map((pid) => mebibytesIn(`/proc/${pid}/status`, "RssAnon")));
    }
  };
  // Resets VmHWM; see proc_pid_clear_refs(5).
  for (const pid of agentPids()) Deno.writeTextFileSync(`/proc/${pid}/clear_refs`, "5");
  const timer = setInterval(sample, SAMPLE_MS);
  await work().finally(() => clearInterval(timer));
  sample();
  return { ...peaks, "load average": loads.reduce((sum, each) => sum + each) / loads.length };
}
