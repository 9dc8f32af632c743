/**
 * Sends input at ten times each limit to a node in this process, and prints the slowest rejection of each limit and
 * the process's peak memory meanwhile. Exits with 1 if an input is not rejected, or takes too much CPU time. The
 * arguments select the limits that contain one of them. tests/long/api/limits_test.ts runs it under a memory cap.
 */

import { cpuUsage } from "node:process";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { TestNode } from "../cluster/nodes.ts";
import type { Limit } from "./limit.ts";
import { startNode } from "./node.ts";
import { excessOf, prepareRejection } from "./rejection.ts";
import { TABLE } from "./table.ts";

/** CPU time stands for the time that a client waits, because other work on the machine does not change it. */
const MAX_CPU_MS = 2_000;
/** Written to /proc/self/clear_refs, this resets the peak of the resident memory. */
const RESET_PEAK = "5";

async function measure(
  limit: Limit,
  node: TestNode,
): Promise<{ cpuMs: number; wallMs: number; peakMib: number }> {
  const worst = { cpuMs: 0, wallMs: 0, peakMib: 0 };
  for (const input of await excessOf(limit, node)) {
    const assertRejected = await prepareRejection(input, { limit, node });
    await Deno.writeTextFile("/proc/self/clear_refs", RESET_PEAK);
    const [cpuBefore, beganMs] = [cpuUsage(), performance.now()];
    await assertRejected();
    const { user, system } = cpuUsage(cpuBefore);
    const peakKib = Number(/VmHWM:\s*(\d+)/.exec(await Deno.readTextFile("/proc/self/status"))![1]);
    worst.cpuMs = Math.max(worst.cpuMs, Math.ceil((user + system) / 1_000));
    worst.wallMs = Math.max(worst.wallMs, Math.ceil(performance.now() - beganMs));
    worst.peakMib = Math.max(worst.peakMib, Math.ceil(peakKib / 1_024));
  }
  return worst;
}

await using shared = await startNode();
console.log("CPU ms\twall ms\tpeak MiB\tlimit");
for (const [subject, limits] of Object.entries(TABLE)) {
  for (const limit of limits.filter(({ inputs, fill }) => inputs ?? fill)) {
    const name = `${subject}: ${limit.what}`;
    if (Deno.args.length > 0 && !Deno.args.some((each) => name.includes(each))) continue;
    try {
      await using own = limit.fill && await startNode();
      const { cpuMs, wallMs, peakMib } = await measure(limit, own ?? shared);
      console.log([cpuMs, wallMs, peakMib, name].join("\t"));
      if (cpuMs > MAX_CPU_MS) throw new Error("the rejection is too slow");
    } catch (error) {
      console.log(`FAILED\t${name}: ${reasonOf(error)}`);
      Deno.exitCode = 1;
    }
  }
}
