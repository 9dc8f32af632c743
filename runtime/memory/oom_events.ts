import type { ContainerEvent } from "../engine.ts";
import { Channel } from "../lib/channel.ts";
import { repeat } from "../lib/repeat.ts";
import type { VirtualMachines } from "../vm/mod.ts";
import type { OomKills } from "./oom_kills.ts";

/**
 * How often the guests' out-of-memory counts are read, in milliseconds. This also limits the rate of events
 * that a guest can cause.
 */
const INTERVAL_MS = 5_000;

/** Exit code after SIGKILL. */
const KILLED = 137;

/**
 * An event as containerd reports it. The event `oom` is only a hint. With cgroups v1, it precedes the kill,
 * is sent for all containers if their parent cgroup is full, and is not sent at all if the machine is full.
 */
export type ReportedEvent = Exclude<ContainerEvent, { type: "oom" }> | { type: "oom"; id: string };

interface OomSources {
  cgroups: Pick<OomKills, "take">;
  vms: Pick<VirtualMachines, "owners" | "oomKills">;
  signal: AbortSignal;
}

/**
 * Yields the events of `source`, with `oom` events for the processes that the host's kernel or a guest has
 * killed. The `oom` event for a container's main process precedes the `exit` event.
 */
export async function* withOomKills(
  source: (signal: AbortSignal) => AsyncIterable<ReportedEvent>,
  { cgroups, vms, signal }: OomSources,
): AsyncGenerator<ContainerEvent> {
  const events = new Channel<ContainerEvent>("the events of containers");
  const count = () => new Map(vms.owners().map((id) => [id, vms.oomKills(id)]));
  let known = count();
  /**
   * Containers for which containerd has reported `oom`, each with how many more times its cgroup will be
   * checked. Several checks are needed, because the first may come before the kill.
   */
  const suspects = new Map<string, number>();
  const examine = (id: string) => {
    const cause = cgroups.take(id);
    if (cause !== undefined) events.push({ type: "oom", id, cause });
  };
  const polling = repeat(() => {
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
  }, { pauseMs: INTERVAL_MS, onError: (error) => events.close(error) });
  const closing = new AbortController();
  const copy = async () => {
    for await (const event of source(closing.signal)) {
      if (event.type !== "resync") examine(event.id);
      if (event.type === "oom") {
        suspects.set(event.id, 2);
        continue;
      }
      const kills = event.type === "exit" ? vms.oomKills(event.id) : 0;
      // Report an out-of-memory kill if the main process was killed and its virtual machine has counted at
      // least one such kill. The count is not compared with the earlier count in `known`, because that may
      // date from the container's previous run.
      if (event.type === "exit" && event.exitCode === KILLED && kills > 0) {
        known.set(event.id, kills);
        events.push({ type: "oom", id: event.id, cause: "limit" });
      }
      events.push(event);
    }
  };
  const copying = copy().then(() => events.close(), (error) => events.close(error));
  try {
    yield* events.read(signal);
  } finally {
    polling[Symbol.dispose]();
    closing.abort();
    await copying;
  }
}
