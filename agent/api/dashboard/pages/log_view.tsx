import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Cluster } from "../cluster.ts";
import { formatNames, formatTime } from "../format.ts";
import { Icon } from "../components/icon.tsx";
import type { LogLine } from "./log_lines.ts";
import { memo } from "../components/memo.ts";
import { type LogQuery, useLog } from "./use_log.ts";

/** Maximum distance from the end of the log at which the view still follows new lines, in pixels. */
const NEAR_END = 40;

/**
 * Log of an application, a service or a workload, with a search field and further controls in `children`. Scrolls to new lines unless the
 * user has scrolled up.
 */
export function LogView(
  { cluster, children, ...query }: LogQuery & { cluster: Cluster; children?: ComponentChildren },
) {
  const { lines, missing, problem, status } = useLog(query, cluster);
  const [search, setSearch] = useState("");
  const [isFollowing, setFollowing] = useState(true);
  const box = useRef<HTMLDivElement>(null);
  const wanted = search.toLowerCase();
  const shown = useMemo(
    () => wanted === "" ? lines : lines.filter(({ text }) => text.toLowerCase().includes(wanted)),
    [lines, wanted],
  );
  useLayoutEffect(() => {
    if (isFollowing && box.current) box.current.scrollTop = box.current.scrollHeight;
  }, [shown, isFollowing]);
  const scrolled = () => {
    if (box.current === null) return; // The scroll event can come after the user has left the page.
    const { scrollTop, scrollHeight, clientHeight } = box.current;
    setFollowing(scrollHeight - clientHeight - scrollTop < NEAR_END);
  };
  if (status === "denied") {
    return (
      <section class="log" id="log">
        <h2>Log</h2>
        <p class="hint">Logs can contain secrets, so reading them requires a token with the role operate.</p>
      </section>
    );
  }
  const today = new Date(cluster.agentTime(Date.now())).setHours(12, 0, 0, 0);
  const empty = status === "loading"
    ? "Loading…"
    : query.untilMs
    ? "No lines from that time."
    : "No output yet.";
  return (
    <section class="log" id="log">
      <div class="tools">
        <h2>Log</h2>
        <label class="search">
          <Icon name="search" />
          <span class="hidden">Search in the log</span>
          <input
            type="search"
            placeholder="Search in the log"
            value={search}
            onInput={(event) => setSearch(event.currentTarget.value)}
          />
        </label>
        {children}
        {wanted !== "" && <span class="count" role="status">{shown.length} lines</span>}
        {!isFollowing && (
          <button type="button" onClick={() => setFollowing(true)}>
            <Icon name="down" />
            Newest
          </button>
        )}
      </div>
      {problem !== "" && <p class="problem" role="alert">{problem}</p>}
      {missing.map(({ node, reason, names }) => (
        <p key={node} class="warn" role="status">
          {node} could not be asked: {reason}. {names.length > 0
            ? `The lines of ${formatNames(names)} are missing.`
            : "Lines that were written there are missing."}
        </p>
      ))}
      <div
        ref={box}
        class="lines"
        tabIndex={0}
        role="region"
        aria-label="Lines of the log"
        onScroll={scrolled}
      >
        {shown.length === 0 && problem === "" && (
          <p class="empty">{wanted === "" ? empty : `No line contains “${search}”.`}</p>
        )}
        {shown.map((line) => <Line key={line.number} line={line} wanted={wanted} today={today} />)}
      </div>
    </section>
  );
}

/**
 * Renders one log line. `today` is a fixed time of the current day rather than the current time, so that the
 * line is rarely rendered again.
 */
const Line = memo(
  ({ line: { text, atMs, source }, wanted, today }: { line: LogLine; wanted: string; today: number }) => {
    return (
      <div>
        <time>{formatTime(atMs, today)}</time>
        <span class="source">{source}</span>
        <code>{wanted === "" ? text : marked(text, wanted)}</code>
      </div>
    );
  },
);

/** Highlights all occurrences of `wanted` in `text`, ignoring case. `wanted` must be in lower case. */
function marked(text: string, wanted: string) {
  const parts = [];
  const lower = text.toLowerCase();
  let end = 0;
  for (let at = lower.indexOf(wanted); at >= 0; at = lower.indexOf(wanted, end)) {
    parts.push(text.slice(end, at), <mark key={at}>{text.slice(at, at + wanted.length)}</mark>);
    end = at + wanted.length;
  }
  return [...parts, text.slice(end)];
}
