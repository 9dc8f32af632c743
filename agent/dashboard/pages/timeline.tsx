import { useState } from "preact/hooks";
import type { Cluster } from "../cluster.ts";
import { describeEvent, type EventText } from "./event_text.ts";
import { formatTime } from "../format.ts";
import { Icon } from "../components/icon.tsx";
import { memo } from "../components/memo.ts";
import { More } from "../components/more.tsx";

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
