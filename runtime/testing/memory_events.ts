import type { ContainerEvent } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";

/** Events of the containers of a `MemoryEngine`. */
export class MemoryEvents {
  readonly #watchers = new Set<(event: ContainerEvent) => void>();

  emit(event: ContainerEvent): void {
    for (const push of this.#watchers) push(event);
  }

  /** Yields `resync`, then all events until `signal` aborts. */
  async *watch(signal: AbortSignal): AsyncIterable<ContainerEvent> {
    const queue: ContainerEvent[] = [{ type: "resync" }];
    let wake = () => {};
    const push = (event: ContainerEvent) => {
      queue.push(event);
      wake();
    };
    const onAbort = () => wake();
    this.#watchers.add(push);
    signal.addEventListener("abort", onAbort);
    try {
      while (!signal.aborted) {
        const event = queue.shift();
        if (event !== undefined) yield event;
        else await new Promise<void>((resolve) => wake = resolve);
      }
    } finally {
      this.#watchers.delete(push);
      signal.removeEventListener("abort", onAbort);
    }
  }

  /** Resolves with the exit code of a container once it ends. */
  async exitOf(id: string): Promise<number> {
    const end = new AbortController();
    for await (const event of this.watch(end.signal)) {
      if (event.type === "exit" && event.id === id) return event.exitCode;
    }
    throw new RuntimeError("failed", `Cannot wait for container "${id}": the engine is closed`);
  }
}
