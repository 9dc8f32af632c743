import { SWITCH_WAIT_MS } from "./switch_gates.ts";

/** The current state of a service. */
export interface ServiceRun {
  key: string;
  /** Whether clients expect the service to respond, because it is serving or only temporarily unavailable. */
  isAwaited: boolean;
  /** Addresses of the service's running containers. */
  containers: readonly string[];
}

/**
 * Detects newly started containers of a service that clients already use. Such containers may not be
 * listening yet.
 */
export class NewContainerTracker {
  #awaited: ReadonlySet<string> = new Set();
  #untilMs: ReadonlyMap<string, number> = new Map();

  /**
   * Takes the current state of all services, and returns the addresses of the containers that have just
   * replaced an unavailable one. Each address maps to the time until which connections wait for that
   * container to listen, on the clock of `nowMs`.
   */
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
