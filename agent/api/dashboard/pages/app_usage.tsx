import { useState } from "preact/hooks";
import type { GetUsageResponse, Usage } from "../../../../proto/gen/hypercore/v1/usage_pb.ts";
import { gapText } from "../../../../runtime/lib/wording/usage_text.ts";
import { api } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { Tile } from "../components/status.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { formatAmount, formatBytes, formatTime } from "../format.ts";

/** How often the totals are fetched, in milliseconds. Each call asks all nodes. */
const REFRESH_MS = 300_000;

/** The periods to choose from. Each is the number of calendar months, in UTC, before the current one. */
const PERIODS = ["This month", "Last month"];

/** What an application has used in a calendar month, as in `hypercore usage APP`. */
export function AppUsage({ cluster, application }: { cluster: Cluster; application: string }) {
  const [monthsAgo, setMonthsAgo] = useState(0);
  const nowMs = cluster.agentTime(Date.now());
  const { value, problem } = useFetched(
    async (signal) => {
      const request = { name: application, untilMs: monthsAgo === 0 ? 0 : monthStartMs(nowMs) };
      return { monthsAgo, report: await api.usage.get(request, { signal }) };
    },
    `${monthsAgo} ${usePeriod(REFRESH_MS)} ${cluster.connections} ${cluster.downNodes.map(({ id }) => id)}`,
  );
  const report = value?.monthsAgo === monthsAgo ? value.report : undefined;
  return (
    <section class="usage">
      <div class="tools">
        <h2>Usage</h2>
        <div class="choice" role="group" aria-label="Period">
          {PERIODS.map((title, at) => (
            <button
              key={title}
              type="button"
              aria-pressed={at === monthsAgo}
              onClick={() => setMonthsAgo(at)}
            >
              {title}
            </button>
          ))}
        </div>
      </div>
      {problem && <p class="problem" role="alert">{problem}</p>}
      {report ? <Report report={report} nowMs={nowMs} /> : !problem && <p class="hint">Loading…</p>}
    </section>
  );
}

function Report({ report, nowMs }: { report: GetUsageResponse; nowMs: number }) {
  const { usage, gaps, sinceMs, untilMs } = report;
  const time = (ms: number) => formatTime(ms, nowMs);
  const period = (startMs: number, endMs: number) =>
    `from ${time(startMs)} ${endMs > nowMs ? "until now" : `to ${time(endMs)}`}`;
  // An application that was deleted and deployed again has totals for each of its lives.
  const lives = usage.toSorted((a, b) => a.ownedSinceMs - b.ownedSinceMs);
  return (
    <>
      {usage.length === 0 && <p class="hint">No usage is recorded {period(sinceMs, untilMs)}.</p>}
      {lives.map((each, at) => (
        <div key={each.ownedSinceMs}>
          <p class="hint">
            Used {period(each.ownedSinceMs || sinceMs, lives[at + 1]?.ownedSinceMs ?? untilMs)}
          </p>
          <Totals usage={each} />
        </div>
      ))}
      {gaps.map((gap, at) => <p key={at} class="warn">{gapText(gap, time)}</p>)}
    </>
  );
}

function Totals({ usage }: { usage: Usage }) {
  const external = (bytes: number) => `${formatBytes(bytes)} external`;
  return (
    <>
      <dl class="tiles">
        <Tile title="Running" value={formatAmount(usage.runningSeconds / 3_600)} detail="hours" />
        <Tile title="CPU" value={formatAmount(usage.cpuSeconds)} detail="seconds" />
        <Tile title="Memory" value={formatAmount(usage.memoryGibHours)} detail="GiB-hours" />
        <Tile title="Reserved CPU" value={formatAmount(usage.reservedCpuSeconds)} detail="seconds" />
        <Tile title="Reserved memory" value={formatAmount(usage.reservedMemoryGibHours)} detail="GiB-hours" />
      </dl>
      <dl class="tiles">
        <Tile title="Volumes" value={formatAmount(usage.volumeGibHours)} detail="GiB-hours" />
        <Tile title="Other files" value={formatAmount(usage.fileGibHours)} detail="GiB-hours" />
        <Tile
          title="Network in"
          value={formatBytes(usage.networkInBytes)}
          detail={external(usage.externalInBytes)}
        />
        <Tile
          title="Network out"
          value={formatBytes(usage.networkOutBytes)}
          detail={external(usage.externalOutBytes)}
        />
      </dl>
    </>
  );
}

/** Returns the start of the calendar month in UTC, in milliseconds since the epoch. */
function monthStartMs(nowMs: number): number {
  const now = new Date(nowMs);
  return Date.UTC(now.getUTCFullYear(), now.getUTCMonth());
}
