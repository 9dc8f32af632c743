import { SWITCH_WAIT_MS } from "./switch_gates.ts";

/** A service at one moment. */
export interface ServiceRun {
  key: string;
  /** Whether it serves or is switching. */
  isAwaited: boolean;
  /** Addresses of its containers that run. */
  containers: readonly string[];
}

/** Notices the containers that start for a service that clients already use. They may not listen yet. */
export class Successors {
  #awaited: ReadonlySet<string> = new Set();
  #untilMs: ReadonlyMap<string, number> = new Map();

  /** Takes all services. Returns the successors by address, with the time until which clients wait for them to listen, on the clock of `nowMs`. */
  update(services: readonly ServiceRun[], nowMs: number): Map<string, number> {
    const untilMs = new Map<string, number>();
    for (const { key, isAwaited, containers } of services) {
      const endMs = this.#awaited.has(key) ? nowMs + SWITCH_WAIT_MS : 0;
      for (const address of containers) {
        const ownMs = isAwaited ? this.#untilMs.get(address) ?? endMs : 0;
        untilMs.set(address, Math.max(ownMs, untilMs.get(address) ?? 0));
      }
    }
    this.#untilMs = untilMs;
    this.#awaited = new Set(services.filter(({ isAwaited }) => isAwaited).map(({ key }) => key));
    return new Map(untilMs.entries().filter(([, endMs]) => endMs > nowMs));
  }
}
