import {
  type ReadStatsResponse,
  StatsService,
  type WorkloadStats,
} from "../../../proto/gen/hypercore/v1/stats_pb.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { expandNames } from "../../client/names.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatBytes, formatTable, printable, terminalWidth } from "../../output/mod.ts";
import { resolveNames } from "../../current_project/mod.ts";

/** Sampling interval for CPU usage, in milliseconds. */
const INTERVAL_MS = 1_000;
/** ANSI escape sequences: move the cursor to the top left, erase to the end of the line, erase to the end of the screen. */
const [HOME, ERASE_LINE, ERASE_REST] = ["\x1b[H", "\x1b[K", "\x1b[J"];

/**
 * Runs `hypercore stats`. Prints the resource usage of workloads, sorted by descending CPU usage. On a terminal, refreshes the
 * table until interrupted.
 */
export async function stats(
  words: readonly string[],
  options: ClientOptions & { stream: boolean; json?: true },
  io: Io,
): Promise<number> {
  const ids = await resolveNames(words, { options, io, isReadOnly: true });
  const api = connectApi(options, io);
  const isLive = options.stream && io.stdoutIsTerminal && !options.json;
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  try {
    let before = await read(api, ids, signal);
    for (;;) {
      await io.sleep(INTERVAL_MS, signal);
      const now = await read(api, ids, signal);
      const measured = compare(before, now);
      const missing = Object.entries(now.missing).map(([node, reason]) =>
        `hypercore: the workloads of node ${printable(node)} could not be measured: ${printable(reason)}\n`
      );
      if (!isLive) {
        await io.out(options.json ? `${JSON.stringify(measured, null, 2)}\n` : table(measured, io));
        await io.err(missing.join(""));
        return missing.length === 0 ? exitCode.ok : exitCode.failed;
      }
      await io.out(screen(table(measured, io) + missing.join(""), io.windowSize()));
      before = now;
    }
  } catch (error) {
    if (signal.aborted) return isLive ? exitCode.ok : exitCode.interrupted;
    throw apiError("Cannot measure the workloads", api, error);
  }
}

/** Resource use of a workload. */
interface Measured {
  id: string;
  name?: string;
  node: string;
  /** CPU usage; 100 is one CPU. */
  cpuPercent: number;
  memoryBytes: number;
  memoryLimitBytes: number;
  networkInBytes: number;
  networkOutBytes: number;
  diskReadBytes: number;
  diskWrittenBytes: number;
  pids: number;
}

async function read(api: Api, given: readonly string[], signal: AbortSignal): Promise<ReadStatsResponse> {
  // Resolve the given names to workloads again for each sample, because the replicas of an application can
  // change.
  const { workloads } = await expandNames(api, given, signal);
  const ids = workloads.map(({ id }) => id);
  if (ids.length === 0 && given.length > 0) {
    throw new CommandError(`Cannot measure "${given.join('", "')}": it has no replicas`);
  }
  return await api.client(StatsService).read({ ids }, { signal });
}

/**
 * Compares two samples. Returns each workload's resource usage, sorted by descending CPU usage. CPU usage is averaged over the time
 * between the samples.
 */
function compare(before: ReadStatsResponse, now: ReadStatsResponse): Measured[] {
  const earlier = new Map(before.workloads.map((each) => [`${each.id} ${each.node}`, each]));
  return now.workloads
    .map((each) => ({
      id: each.id,
      name: each.name || undefined,
      node: each.node,
      cpuPercent: cpuPercent(earlier.get(`${each.id} ${each.node}`), each),
      memoryBytes: Number(each.memoryBytes),
      memoryLimitBytes: Number(each.memoryLimitBytes),
      networkInBytes: Number(each.networkInBytes),
      networkOutBytes: Number(each.networkOutBytes),
      diskReadBytes: Number(each.diskReadBytes),
      diskWrittenBytes: Number(each.diskWrittenBytes),
      pids: each.pids,
    }))
    .sort((a, b) => b.cpuPercent - a.cpuPercent || b.memoryBytes - a.memoryBytes || compareTexts(a.id, b.id));
}

function cpuPercent(before: WorkloadStats | undefined, now: WorkloadStats): number {
  // If the workload restarted between the two samples, its CPU time began at zero again.
  const usedUs = Number(now.cpuUs) - (before && before.cpuUs <= now.cpuUs ? Number(before.cpuUs) : 0);
  const wallUs = Number(now.clockUs) - Number(before?.clockUs ?? now.clockUs);
  return wallUs > 0 ? Math.round(usedUs / wallUs * 1000) / 10 : 0;
}

function table(measured: readonly Measured[], io: Io): string {
  return formatTable(
    ["ID", "NAME", "NODE", "CPU %", "MEMORY", "LIMIT", "NET IN", "NET OUT", "DISK READ", "WRITTEN", "PIDS"],
    measured.map((each) => [
      each.id,
      each.name ?? "",
      each.node,
      each.cpuPercent.toFixed(1),
      ...[
        each.memoryBytes,
        each.memoryLimitBytes,
        each.networkInBytes,
        each.networkOutBytes,
        each.diskReadBytes,
        each.diskWrittenBytes,
      ].map(formatBytes),
      String(each.pids),
    ]),
    {
      width: terminalWidth(io),
      optional: ["LIMIT", "PIDS", "NET IN", "NET OUT", "DISK READ", "WRITTEN"],
    },
  );
}

/**
 * Returns a frame for the terminal: the text, cropped to the terminal's size, with escape sequences that overwrite the previous
 * frame.
 */
function screen(text: string, { rows, columns } = { rows: 24, columns: 80 }): string {
  const lines = text.trimEnd().split("\n").slice(0, rows - 1).map((line) => line.slice(0, columns));
  return HOME + lines.map((line) => `${line}${ERASE_LINE}\n`).join("") + ERASE_REST;
}
