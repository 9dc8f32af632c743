import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { api, isUnreachable, reasonOf } from "../api.ts";
import { formatTime } from "../format.ts";
import { Icon } from "../components/icon.tsx";
import { type LogLine, LogLines } from "./log_lines.ts";
import { memo } from "../components/memo.ts";

/** Number of existing log lines that are fetched when the view opens. */
const TAIL = 500;
/** Minimum interval between two renderings of new lines, milliseconds. */
const DRAW_MS = 200;
/** Delay before reconnecting after a connection loss, in milliseconds. */
const RETRY_MS = 1_000;
/** Maximum distance from the end of the log at which the view still follows new lines, in pixels. */
const NEAR_END = 40;

/** Log of a workload with a search field. Scrolls to new lines unless the user has scrolled up. */
export function LogView({ id }: { id: string }) {
  const { lines, problem } = useLog(id);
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
    const { scrollTop, scrollHeight, clientHeight } = box.current!;
    setFollowing(scrollHeight - clientHeight - scrollTop < NEAR_END);
  };
  return (
    <section class="log">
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
        {wanted !== "" && <span class="count" role="status">{shown.length} lines</span>}
        {!isFollowing && (
          <button type="button" onClick={() => setFollowing(true)}>
            <Icon name="down" />
            Newest
          </button>
        )}
      </div>
      {problem !== "" && <p class="problem" role="alert">{problem}</p>}
      <div
        ref={box}
        class="lines"
        tabIndex={0}
        role="region"
        aria-label="Lines of the log"
        onScroll={scrolled}
      >
        {shown.length === 0 && (
          <p class="empty">{wanted === "" ? "No output yet." : `No line contains “${search}”.`}</p>
        )}
        {shown.map((line) => <Line key={line.number} line={line} wanted={wanted} />)}
      </div>
    </section>
  );
}

const Line = memo(({ line: { text, atMs }, wanted }: { line: LogLine; wanted: string }) => {
  return (
    <div>
      <time>{formatTime(atMs, atMs)}</time>
      <code>{wanted === "" ? text : marked(text, wanted)}</code>
    </div>
  );
});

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

/**
 * Hook that returns the log of a workload and re-renders the component when new lines arrive. Reconnects after a restart of the
 * agent.
 */
function useLog(id: string): { lines: readonly LogLine[]; problem: string } {
  const [lines, setLines] = useState<readonly LogLine[]>([]);
  const [problem, setProblem] = useState("");
  useEffect(() => {
    const abort = new AbortController();
    const log = new LogLines();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const draw = () => {
      timer = undefined;
      setLines(log.lines);
    };
    const follow = async () => {
      const request = { id, follow: true, timestamps: true };
      let position: { tail?: number; after?: string } = { tail: TAIL };
      while (!abort.signal.aborted) {
        try {
          const chunks = api.workloads.streamLogs({ ...request, ...position }, { signal: abort.signal });
          for await (const { data, position: after, writtenMs } of chunks) {
            setProblem("");
            if (data.length === 0) continue;
            log.add(data, Number(writtenMs ?? Date.now()));
            position = { after };
            timer ??= setTimeout(draw, DRAW_MS);
          }
          return;
        } catch (error) {
          if (abort.signal.aborted) return;
          setProblem(reasonOf(error));
          if (!isUnreachable(error)) return;
          await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
        }
      }
    };
    void follow();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [id]);
  return { lines, problem };
}
