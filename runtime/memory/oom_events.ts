import type { ContainerEvent } from "../engine.ts";
import { Channel } from "../lib/channel.ts";
import type { VirtualMachines } from "../vm/mod.ts";
import type { OomKills } from "./oom_kills.ts";

/** Interval at which the guests' reports are read, milliseconds. It also limits the events that a guest can cause. */
const INTERVAL_MS = 5_000;

/** Exit code after SIGKILL. */
const KILLED = 137;

/**
 * An event of containerd. Its `oom` is only a hint. With cgroups v1 it precedes the kill, comes for all containers if their parent cgroup
 * is full, and for none if the machine is.
 */
export type ReportedEvent = Exclude<ContainerEvent, { type: "oom" }> | { type: "oom"; id: string };

interface OomSources {
  cgroups: Pick<OomKills, "take">;
  vms: Pick<VirtualMachines, "owners" | "oomKills">;
  signal: AbortSignal;
}

/**
 * Yields the events of `source`, with `oom` events for the processes that the node's kernel or a guest has killed. The event for a
 * container's first process precedes its `exit`.
 */
export async function* withOomKills(
  source: (signal: AbortSignal) => AsyncIterable<ReportedEvent>,
  { cgroups, vms, signal }: OomSources,
): AsyncGenerator<ContainerEvent> {
  const events = new Channel<ContainerEvent>("the events of containers");
  const count = () => new Map(vms.owners().map((id) => [id, vms.oomKills(id)]));
  let known = count();
  /** Containers with a hint, and how many more times their cgroups are read. The first time may be just after the hint. */
  const suspects = new Map<string, number>();
  const examine = (id: string) => {
    const cause = cgroups.take(id);
    if (cause !== undefined) events.push({ type: "oom", id, cause });
  };
  const timer = setInterval(() => {
    try {
      for (const [id, times] of suspects) {
        examine(id);
        if (times > 1) suspects.set(id, times - 1);
        else suspects.delete(id);
      }
      const now = count();
      for (const [id, kills] of now) {
        if (kills > (known.get(id) ?? 0)) events.push({ type: "oom", id, cause: "limit" });
      }
      known = now;
    } catch (error) {
      events.end(error);
    }
  }, INTERVAL_MS);
  const closing = new AbortController();
  const copy = async () => {
    for await (const event of source(closing.signal)) {
      if (event.type !== "resync") examine(event.id);
      if (event.type === "oom") {
        suspects.set(event.id, 2);
        continue;
      }
      const kills = event.type === "exit" ? vms.oomKills(event.id) : 0;
      // Regardless of `known`, which may be that of the previous run.
      if (event.type === "exit" && event.exitCode === KILLED && kills > 0) {
        known.set(event.id, kills);
        events.push({ type: "oom", id: event.id, cause: "limit" });
      }
      events.push(event);
    }
  };
  const copying = copy().then(() => events.end(), (error) => events.end(error));
  try {
    yield* events.read(signal);
  } finally {
    clearInterval(timer);
    closing.abort();
    await copying;
  }
}
