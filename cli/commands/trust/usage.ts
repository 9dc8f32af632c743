import { toJson } from "@bufbuild/protobuf";
import {
  type GetUsageResponse,
  GetUsageResponseSchema,
  UsageService,
} from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatBytes, formatTable, printable } from "../../output/mod.ts";

export interface UsageOptions extends ClientOptions {
  since?: number;
  until?: number;
  json?: true;
}

/** Runs `hypercore usage [APP]`. Prints what applications and single workloads have used in a period. */
export async function usage(name: string | undefined, options: UsageOptions, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const report = await api.client(UsageService).get({ name, sinceMs: options.since, untilMs: options.until })
    .catch(api.failure(name === undefined ? "Cannot show usage" : `Cannot show the usage of "${name}"`));
  await printUsage(report, options, io);
  return exitCode.ok;
}

/** Prints the totals of a period and its gaps, as a table or as the JSON of the API. */
export async function printUsage(report: GetUsageResponse, options: { json?: true }, io: Io): Promise<void> {
  if (options.json) {
    const json = toJson(GetUsageResponseSchema, report, { alwaysEmitImplicit: true });
    return await io.out(`${JSON.stringify(json, null, 2)}\n`);
  }
  const period = `from ${minute(report.sinceMs)} to ${minute(report.untilMs)}`;
  const rows = report.usage.map((each) => [
    each.ownedSinceMs > 0 ? `${each.name} (since ${minute(each.ownedSinceMs)})` : each.name,
    (each.runningSeconds / 3_600).toFixed(3),
    each.cpuSeconds.toFixed(1),
    each.memoryGibHours.toFixed(3),
    each.volumeGibHours.toFixed(3),
    formatBytes(each.networkInBytes),
    formatBytes(each.networkOutBytes),
  ]);
  const header = ["NAME", "RUNNING H", "CPU S", "MEMORY GIB-H", "VOLUMES GIB-H", "NET IN", "NET OUT"];
  const totals = rows.length > 0
    ? `Usage ${period}:\n${formatTable(header, rows)}`
    : `No usage is recorded ${period}.\n`;
  const gaps = report.gaps.map(({ node, sinceMs, untilMs, reason }) =>
    `Gap: the usage on node "${printable(node)}" from ${minute(sinceMs)} to ${minute(untilMs)} is missing: ` +
    `${printable(reason)}\n`
  );
  await io.out(totals + gaps.join(""));
}

/** Formats a time to the minute, in UTC. */
function minute(ms: number): string {
  return `${new Date(ms).toISOString().slice(0, 16)}Z`;
}
