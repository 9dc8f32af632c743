/**
 * The streams of logs and statistics of the emulated Docker API. Both follow a replica slot through restarts,
 * updates and moves.
 */

import { Buffer } from "node:buffer";
import { sleep } from "../../../runtime/lib/async.ts";
import type { LogEvent } from "../../operations/logs/types.ts";
import type { Container } from "./containers.ts";
import { type Sample, statsOf, timeOf } from "./views.ts";

/** Time between two measurements of a container, in milliseconds. Docker has the same interval. */
const STATS_INTERVAL_MS = 1_000;
const NEWLINE = 10;
/** First byte of a frame's header that marks standard output. */
const STDOUT = 1;

/**
 * Converts log lines to Docker's stream format. Unless the container has a terminal, each line gets a header
 * of 8 bytes with the stream and the length. Our logs do not separate the two outputs, so all lines are
 * standard output.
 *
 * Yields each line separately, so that it becomes one HTTP chunk, as with Docker. rsyslog's `imdocker` reads
 * only the first line of a chunk, and drops the others.
 */
export async function* logFrames(
  events: AsyncIterable<LogEvent>,
  { name, hasTerminal, hasTimestamps }: { name: string; hasTerminal: boolean; hasTimestamps: boolean },
): AsyncGenerator<Uint8Array> {
  for await (const event of events) {
    // Skip the log lines of other containers. A request for the replica `shop/web.1` also selects the
    // replicas of a service named "web.1", which the Docker API may not list.
    if (event.case !== "lines" || event.value.name !== name) continue;
    const { data = new Uint8Array(), writtenMs } = event.value;
    const prefix = Buffer.from(hasTimestamps ? `${timeOf(writtenMs)} ` : "");
    for (let start = 0; start < data.length;) {
      const line = data.subarray(start, data.indexOf(NEWLINE, start) + 1 || data.length);
      const header = Buffer.of(STDOUT, 0, 0, 0, 0, 0, 0, 0);
      header.writeUInt32BE(prefix.length + line.length, 4);
      yield Buffer.concat(hasTerminal ? [prefix, line] : [header, prefix, line]);
      start += line.length;
    }
  }
}

export interface StatsOptions {
  /** Returns the container's current state; undefined once it is removed. */
  find(): Container | undefined;
  /** Measures a workload. The counters are zero if it does not run or its node is unreachable. */
  measure(workloadId: string | undefined): Promise<Sample>;
  signal: AbortSignal;
}

/** Yields a container's statistics once per second, until the container is removed. */
export async function* statsStream({ find, measure, signal }: StatsOptions) {
  let before: Sample | undefined;
  for (let container = find(); container !== undefined; container = find()) {
    const now = await measure(container.workload?.id);
    // The counters of a replaced or restarted container begin at zero again.
    const isContinued = before?.id === now.id && before.node === now.node && before.cpuUs <= now.cpuUs;
    yield statsOf(container, { now, before: isContinued ? before : undefined });
    before = now;
    await sleep(STATS_INTERVAL_MS, signal);
  }
}
