import type { ContainerEvent } from "../engine.ts";
import { Channel } from "../lib/channel.ts";
import type { VirtualMachines } from "./mod.ts";

/** Interval at which the guests' reports are read, milliseconds. It also limits the events that a guest can cause. */
const INTERVAL_MS = 5_000;

/** Exit code after SIGKILL. */
const KILLED = 137;

/**
 * Yields the events of `source`, and `oom` events for the processes that guests kill, of which the node's kernel knows nothing. The
 * event for a container's first process precedes its `exit`.
 */
export async function* withGuestOoms(
  source: (signal: AbortSignal) => AsyncIterable<ContainerEvent>,
  { vms, signal }: { vms: Pick<VirtualMachines, "owners" | "oomKills">; signal: AbortSignal },
): AsyncGenerator<ContainerEvent> {
  const events = new Channel<ContainerEvent>("the events of containers");
  const count = () => new Map(vms.owners().map((id) => [id, vms.oomKills(id)]));
  let known = count();
  const timer = setInterval(() => {
    try {
      const now = count();
      for (const [id, kills] of now) if (kills > (known.get(id) ?? 0)) events.push({ type: "oom", id });
      known = now;
    } catch (error) {
      events.end(error);
    }
  }, INTERVAL_MS);
  const closing = new AbortController();
  const copy = async () => {
    for await (const event of source(closing.signal)) {
      const kills = event.type === "exit" ? vms.oomKills(event.id) : 0;
      // Regardless of `known`, which may be that of the previous run.
      if (event.type === "exit" && event.exitCode === KILLED && kills > 0) {
        known.set(event.id, kills);
        events.push({ type: "oom", id: event.id });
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
