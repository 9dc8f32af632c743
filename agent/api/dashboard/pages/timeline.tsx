import { Fragment } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { ClusterEvent } from "../../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import type { WorkloadEvent } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import { AgentText } from "../components/agent_text.tsx";
import { api } from "../api.ts";
import type { Cluster } from "../cluster.ts";
import { Icon } from "../components/icon.tsx";
import { memo } from "../components/memo.ts";
import { More } from "../components/more.tsx";
import type { Tone } from "../components/status.tsx";
import { useFetched, usePeriod } from "../components/use_fetched.ts";
import { formatClock, formatDay } from "../format.ts";
import { mergeEvents } from "./past.ts";
import { linkTo } from "../route.ts";

/** Number of events that are added at a time while the user scrolls. */
const PAGE_EVENTS = 40;
/**
 * Number of stored events to fetch: `FIRST_EVENTS` initially, and `ALL_EVENTS` once the user has scrolled to
 * the end.
 */
const [FIRST_EVENTS, ALL_EVENTS] = [1_000, 10_000];
/**
 * How often the stored events are polled if the live stream delivers no events, as is the case for a scoped
 * token, in milliseconds.
 */
const REFRESH_MS = 30_000;

/** Events of the cluster, newest first, with a search field. */
export function Timeline({ cluster }: { cluster: Cluster }) {
  const [search, setSearch] = useState("");
  const [count, setCount] = useState(PAGE_EVENTS);
  const [limit, setLimit] = useState(FIRST_EVENTS);
  const { events, isTruncated, problem } = useEvents(cluster, limit);
  const rows = rowsOf(events, { cluster, search, count: count + 1 });
  const hasMore = rows.length > count;
  return (
    <>
      <h1>Events</h1>
      <div class="tools">
        <label class="search">
          <Icon name="search" />
          <span class="hidden">Search</span>
          <input
            type="search"
            placeholder="Search"
            value={search}
            onInput={(event) => setSearch(event.currentTarget.value)}
          />
        </label>
      </div>
      {problem && <p class="problem" role="alert">Past events may be missing. {problem}</p>}
      <EventList cluster={cluster} rows={rows.slice(0, count)} search={search} />
      {(hasMore || (isTruncated && limit < ALL_EVENTS)) && (
        <More
          shown={count + Number(hasMore)}
          onMore={() => hasMore ? setCount(count + PAGE_EVENTS) : setLimit(ALL_EVENTS)}
        />
      )}
      {!hasMore && isTruncated && events.length >= ALL_EVENTS && (
        <p class="hint">
          <code>hypercore events --since 7d APP</code> shows older events.
        </p>
      )}
    </>
  );
}

/** List of the latest `count` events. */
export function LatestEvents({ cluster, count }: { cluster: Cluster; count: number }) {
  const { events } = useEvents(cluster, PAGE_EVENTS);
  return <EventList cluster={cluster} rows={rowsOf(events, { cluster, search: "", count })} />;
}

/** Hook that returns the latest `limit` stored events plus the events streamed since then, newest first. */
function useEvents(cluster: Cluster, limit: number) {
  const period = usePeriod(REFRESH_MS);
  const { value, problem } = useFetched(
    (signal) => api.history.listEvents({ limit }, { signal }),
    `${limit} ${cluster.connections} ${cluster.events.length === 0 ? period : ""}`,
  );
  const events = useMemo(() => mergeEvents(value?.events ?? [], cluster.events), [value, cluster.events]);
  return { events, isTruncated: value?.truncated === true, problem };
}

type Row = EventText & { key: string; atMs: number };

/** Describes the first `count` events whose text contains `search`. */
function rowsOf(
  events: readonly ClusterEvent[],
  { cluster, search, count }: { cluster: Cluster; search: string; count: number },
): Row[] {
  const wanted = search.toLowerCase();
  const rows = new Map<string, Row>();
  for (const event of events) {
    if (rows.size === count) break;
    const text = describeEvent(event, cluster);
    if (text === undefined) continue;
    const words = `${text.subject} ${text.text} ${event.node}`;
    const key = `${event.atMs} ${words}`;
    if (words.toLowerCase().includes(wanted)) rows.set(key, { key, atMs: Number(event.atMs), ...text });
  }
  return [...rows.values()];
}

function EventList(
  { cluster, rows, search = "" }: { cluster: Cluster; rows: readonly Row[]; search?: string },
) {
  if (rows.length === 0) return <p class="empty">No events{search && ` match “${search}”`}.</p>;
  const nowMs = cluster.agentTime(Date.now());
  const days = Map.groupBy(rows, ({ atMs }) => formatDay(atMs, nowMs));
  return (
    <>
      {Array.from(days, ([day, rows]) => (
        <Fragment key={day}>
          <p class="day">{day}</p>
          <ol class="timeline">{rows.map(({ key, ...row }) => <Event key={key} {...row} />)}</ol>
        </Fragment>
      ))}
    </>
  );
}

const Event = memo((
  { atMs, tone, subject, link, text }: EventText & { atMs: number },
) => (
  <li class={tone}>
    <time dateTime={new Date(atMs).toISOString()}>{formatClock(atMs)}</time>
    <span class="event">
      {link === undefined ? <strong>{subject}</strong> : <a href={link}>{subject}</a>}{" "}
      <AgentText text={text} />
    </span>
  </li>
));

/** Description of an event for the timeline. */
interface EventText {
  tone: Tone;
  /** Name of the workload or node that the event is about. */
  subject: string;
  /** Link to the dashboard page of the workload or node; absent if there is none. */
  link?: string;
  text: string;
}

type MemberChange = Extract<ClusterEvent["event"], { case: "member" }>["value"];

const TONES: Partial<Record<MemberChange | WorkloadEvent["type"], Tone>> = {
  joined: "good",
  left: "idle",
  failed: "bad",
  spawned: "busy",
  started: "good",
  exited: "warn",
  "oom-killed": "bad",
  "restart-scheduled": "warn",
  "disk-nearly-full": "warn",
  "connections-dropped": "warn",
  healthy: "good",
  unhealthy: "bad",
  "backup-failed": "bad",
  "backed-up": "good",
  woken: "good",
  "wake-failed": "bad",
};

/** Describes an event of the cluster; returns undefined for events that are not shown to users. */
function describeEvent(described: ClusterEvent, cluster: Cluster): EventText | undefined {
  const { node, name, event, absence } = described;
  const toNode = { subject: node, link: linkTo("nodes", node) };
  switch (event.case) {
    case "member":
      if (event.value === "updated") return undefined;
      return { ...toNode, tone: TONES[event.value] ?? "idle", text: event.value };
    case "workload": {
      const { id, type, detail } = event.value;
      const what = type.replaceAll("-", " ");
      return {
        tone: TONES[type] ?? "idle",
        subject: name || cluster.workloadTitle(id),
        link: cluster.workloads.has(id) ? linkTo("workloads", id) : undefined,
        text: detail.startsWith(what) ? `${detail}, ${node}` : `${what} on ${node}${detail && `: ${detail}`}`,
      };
    }
    case "user":
      return { tone: "idle", subject: event.value.name, text: "custom event" };
    case "note":
      // Skips notes that a node failed or left, because the membership event already shows that.
      if (absence === "failed" || absence === "left") return undefined;
      return { ...toNode, tone: "busy", text: `– ${event.value}` };
    default:
      return undefined;
  }
}
