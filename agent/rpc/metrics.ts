import { Counter, Gauge, Histogram, type Registry } from "prom-client";
import type { MetricsRegistry } from "../../gossip/metrics.ts";

/** The labels that name something of a tenant. Only a token that may see the name gets a series with such a label. */
export const NAME_LABELS = ["application", "workload", "volume", "domain", "pool"] as const;
export type NameLabel = typeof NAME_LABELS[number];

/** Selects the series with one of the {@linkcode NAME_LABELS}, those without, or both. */
export type MetricsPart = "named" | "unnamed" | "all";

interface PolledMetrics extends MetricsRegistry {
  /** Registers a gauge with one label. `read` returns a number for each value of the label. */
  gaugeBy(label: string, name: string, help: string, read: () => [string, number][]): void;
}

/** Returns functions that register metrics, whose values are read at each scrape. */
export function polledMetrics(registry: Registry): PolledMetrics {
  const registers = [registry];
  return {
    gauge(name, help, read) {
      new Gauge({
        name,
        help,
        registers,
        collect() {
          this.set(read());
        },
      });
    },
    gaugeBy(label, name, help, read) {
      new Gauge({
        name,
        help,
        labelNames: [label],
        registers,
        collect() {
          this.reset();
          for (const [key, value] of read()) this.set({ [label]: key }, value);
        },
      });
    },
    counter(name, help, read) {
      new Counter({
        name,
        help,
        registers,
        collect() {
          this.reset();
          this.inc(read());
        },
      });
    },
  };
}

/** Returns functions that register metrics, which the caller updates at each event. */
export function eventMetrics(registry: Registry) {
  const registers = [registry];
  return {
    counter: (name: string, help: string, labelNames: string[] = []) =>
      new Counter({ name, help, labelNames, registers }),
    histogram: (name: string, help: string, options: { buckets: number[]; labelNames?: string[] }) =>
      new Histogram({ name, help, ...options, registers }),
  };
}
