import { useState } from "preact/hooks";
import type { ClusterEvent } from "../../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { Cluster } from "../cluster.ts";
import { Icon } from "../components/icon.tsx";
import { memo } from "../components/memo.ts";
import { More } from "../components/more.tsx";
import type { Tone } from "../components/status.tsx";
import { formatTime } from "../format.ts";
import { linkTo } from "../route.ts";

/** Number of events that are added at a time while the user scrolls. */
const PAGE_EVENTS = 40;

/** Events of the cluster, newest first, with a search field. */
export function Timeline({ cluster }: { cluster: Cluster }) {
  const [search, setSearch] = useState("");
  const [count, setCount] = useState(PAGE_EVENTS);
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
      <EventList cluster={cluster} search={search} count={count} />
      {cluster.events.length > count && <More shown={count} onMore={() => setCount(count + PAGE_EVENTS)} />}
    </>
  );
}

/** List of the latest `count` events whose text contains `search`. */
export function EventList(
  { cluster, search = "", count }: { cluster: Cluster; search?: string; count: number },
) {
  const nowMs = cluster.agentTime(Date.now());
  const wanted = search.toLowerCase();
  const shown = [];
  for (const [index, event] of cluster.events.entries()) {
    if (shown.length === count) break;
    const text = describeEvent(event, cluster);
    if (text === undefined || !`${text.subject} ${text.text} ${event.node}`.toLowerCase().includes(wanted)) {
      continue;
    }
    shown.push({ key: cluster.eventCount - index, atMs: Number(event.atMs), ...text });
  }
  if (shown.length === 0) return <p class="empty">No events{search && ` match “${search}”`}.</p>;
  return (
    <ol class="timeline">
      {shown.map(({ key, atMs, ...text }) => (
        <Event key={key} atMs={atMs} time={formatTime(atMs, nowMs)} {...text} />
      ))}
    </ol>
  );
}

const Event = memo((
  { atMs, time, tone, subject, link, text }: EventText & { atMs: number; time: string },
) => (
  <li class={tone}>
    <time dateTime={new Date(atMs).toISOString()}>{time}</time>
    <span class="event">
      {link === undefined ? <strong>{subject}</strong> : <a href={link}>{subject}</a>} {text}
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

const TONES: Readonly<Record<string, Tone>> = {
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
function describeEvent({ node, event }: ClusterEvent, cluster: Cluster): EventText | undefined {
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
        subject: cluster.workloadTitle(id),
        link: cluster.workloads.has(id) ? linkTo("workloads", id) : undefined,
        text: detail.startsWith(what) ? `${detail}, ${node}` : `${what} on ${node}${detail && `: ${detail}`}`,
      };
    }
    case "user":
      return { tone: "idle", subject: event.value.name, text: "custom event" };
    case "note":
      return { ...toNode, tone: "busy", text: event.value };
    default:
      return undefined;
  }
}
