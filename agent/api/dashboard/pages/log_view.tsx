import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { countOf } from "../../../../runtime/lib/wording/amounts.ts";
import { MAX_SEARCH_LENGTH, searchPattern } from "../../../../runtime/lib/wording/log_text.ts";
import type { Cluster } from "../cluster.ts";
import { formatNames, formatTime } from "../format.ts";
import { Icon } from "../components/icon.tsx";
import type { LogLine } from "./log_lines.ts";
import { memo } from "../components/memo.ts";
import { type Log, type LogQuery, useLog } from "./use_log.ts";

/** Maximum distance from the end of the log at which the view still follows new lines, in pixels. */
const NEAR_END = 40;
/** Pause in typing after which the nodes are asked to search, in milliseconds. */
const TYPING_MS = 300;

/**
 * Log of an application, a service or a workload, with a search field and further controls in `children`. Scrolls to new lines unless the
 * user has scrolled up.
 */
export function LogView(
  { cluster, children, ...query }: Omit<LogQuery, "text"> & {
    cluster: Cluster;
    children?: ComponentChildren;
  },
) {
  const [search, setSearch] = useState("");
  const [text, setText] = useState("");
  useEffect(() => {
    const timer = setTimeout(() => setText(search), TYPING_MS);
    return () => clearTimeout(timer);
  }, [search]);
  const log = useLog({ ...query, text }, cluster);
  const { lines, missing, problem, status, hasOlder, formerFirst, isBrowsing } = log;
  const [isFollowing, setFollowing] = useState(true);
  const box = useRef<HTMLDivElement>(null);
  useEffect(() => setFollowing(true), [query.name, query.untilMs, text]);
  useLayoutEffect(() => {
    if (!isBrowsing && isFollowing) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [lines, isFollowing]);
  useLayoutEffect(() => {
    if (formerFirst === undefined || box.current === null) return;
    // Put the line that was the first in the middle, below the older lines.
    const { top, height } = box.current.getBoundingClientRect();
    const line = box.current.querySelectorAll(":scope > div").item(formerFirst);
    if (line !== null) box.current.scrollTop += line.getBoundingClientRect().top - top - height / 2;
  }, [lines]);
  const showNewest = () => {
    log.showNewest();
    setFollowing(true);
  };
  const scrolled = () => {
    if (box.current === null) return; // The scroll event can come after the user has left the page.
    const { scrollTop, scrollHeight, clientHeight } = box.current;
    setFollowing(scrollHeight - clientHeight - scrollTop < NEAR_END);
  };
  if (status === "denied") {
    return (
      <section class="log" id="log">
        <h2>Log</h2>
        <p class="hint">
          Logs can contain secrets, so reading them requires a token with the role operate, or one created
          with --logs.
        </p>
      </section>
    );
  }
  const today = new Date(cluster.agentTime(Date.now())).setHours(12, 0, 0, 0);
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
            maxLength={MAX_SEARCH_LENGTH}
            value={search}
            onInput={(event) => setSearch(event.currentTarget.value)}
          />
        </label>
        {children}
        {text !== "" && lines.length > 0 && (
          <span class="count" role="status">{countOf(lines.length, "line")}{hasOlder && " so far"}</span>
        )}
        {isBrowsing && <span class="count" role="status">Paused</span>}
        {(!isFollowing || isBrowsing) && (
          <button type="button" onClick={showNewest}>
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
        {hasOlder && (
          <button type="button" class="more" disabled={status === "loading"} onClick={log.loadOlder}>
            Load older lines
          </button>
        )}
        {lines.length === 0 && problem === "" && <p class="empty">{emptyText(log, { ...query, text })}</p>}
        {lines.map((line) => <Line key={line.number} line={line} wanted={text} today={today} />)}
      </div>
    </section>
  );
}

/** Says why no line is shown. Claims nothing about the nodes that could not be asked. */
function emptyText({ status, missing }: Log, { text, untilMs }: LogQuery): string {
  if (status === "loading") return text === "" ? "Loading…" : "Searching…";
  if (missing.length > 0) {
    const nodes = formatNames(missing.map(({ node }) => node));
    return text === ""
      ? `The lines on ${nodes} could not be read.`
      : `The search is incomplete: the lines on ${nodes} were not searched.`;
  }
  if (text !== "") {
    return `No stored line ${untilMs === undefined ? "" : "until that time "}contains “${text}”.`;
  }
  return untilMs === undefined ? "No output yet." : "No lines from that time.";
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

/** Highlights all occurrences of `wanted` in `text`, ignoring case. */
function marked(text: string, wanted: string): ComponentChildren {
  return text.split(searchPattern(wanted)).map((part, at) =>
    at % 2 === 0 ? part : <mark key={at}>{part}</mark>
  );
}
