import { type JsonObject, toJson } from "@bufbuild/protobuf";
import {
  type GetUsageResponse,
  GetUsageResponseSchema,
  type Usage,
  UsageService,
} from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { gapText } from "../../../runtime/lib/wording/usage_text.ts";
import { connectApi } from "../../client/mod.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatBytes, formatLines, formatTable } from "../../output/mod.ts";
import { writeExport } from "./export_file.ts";

export interface UsageOptions extends ClientOptions {
  since?: number;
  until?: number;
  json?: true;
  export?: string;
}

const COLUMNS: Record<string, (usage: Usage) => string> = {
  "RUNNING H": ({ runningSeconds }) => (runningSeconds / 3_600).toFixed(3),
  "CPU S": ({ cpuSeconds }) => cpuSeconds.toFixed(1),
  "MEMORY GIB-H": ({ memoryGibHours }) => memoryGibHours.toFixed(3),
  "VOLUMES GIB-H": ({ volumeGibHours }) => volumeGibHours.toFixed(3),
  "NET IN": ({ networkInBytes }) => formatBytes(networkInBytes),
  "NET OUT": ({ networkOutBytes }) => formatBytes(networkOutBytes),
  "EXTERNAL IN": ({ externalInBytes }) => formatBytes(externalInBytes),
  "EXTERNAL OUT": ({ externalOutBytes }) => formatBytes(externalOutBytes),
  "FILES GIB-H": ({ fileGibHours }) => fileGibHours.toFixed(3),
  "RESERVED CPU S": ({ reservedCpuSeconds }) => reservedCpuSeconds.toFixed(1),
  "RESERVED GIB-H": ({ reservedMemoryGibHours }) => reservedMemoryGibHours.toFixed(3),
};

/** Runs `hypercore usage [APP]`. Prints what applications and single workloads have used in a period. */
export async function usage(name: string | undefined, options: UsageOptions, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const client = api.client(UsageService);
  const request = { name, sinceMs: options.since, untilMs: options.until };
  // The time grows with the period. The agent has a deadline for each node that it reads from.
  const call = { timeoutMs: 0 };
  const what = name === undefined ? "usage" : `the usage of "${name}"`;
  if (options.export !== undefined) {
    const { file, gaps } = await client.export(request, call).catch(api.failure(`Cannot export ${what}`));
    await writeExport(file, { path: options.export, what }, io);
    await io.err(formatLines(gaps.map((gap) => gapText(gap, minute))));
    return;
  }
  const report = await client.get(request, call).catch(api.failure(`Cannot show ${what}`));
  await io.out(options.json ? `${JSON.stringify(usageJson(report), null, 2)}\n` : usageText(report));
}

/** Returns the totals of a period and its gaps as the JSON of the API. */
export function usageJson(report: GetUsageResponse): JsonObject {
  return toJson(GetUsageResponseSchema, report, { alwaysEmitImplicit: true }) as JsonObject;
}

/** Returns the totals of a period as a table, followed by the gaps. */
export function usageText(report: GetUsageResponse): string {
  const period = `from ${minute(report.sinceMs)} to ${minute(report.untilMs)}`;
  const rows = report.usage.map((each) => [
    each.ownedSinceMs > 0 ? `${each.name} (since ${minute(each.ownedSinceMs)})` : each.name,
    ...Object.values(COLUMNS).map((format) => format(each)),
  ]);
  const header = ["NAME", ...Object.keys(COLUMNS)];
  const totals = rows.length > 0
    ? `Usage ${period}:\n${formatTable(header, rows)}`
    : `No usage is recorded ${period}.\n`;
  return totals + formatLines(report.gaps.map((gap) => gapText(gap, minute)));
}

/** Formats a time to the minute, in UTC. */
function minute(ms: number): string {
  return `${new Date(ms).toISOString().slice(0, 16)}Z`;
}
