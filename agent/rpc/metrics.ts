import { Counter, Gauge, type Registry } from "prom-client";
import type { MetricsRegistry } from "../../gossip/metrics.ts";

/** Returns functions that register metrics without labels, whose values are read at each scrape. */
export function polledMetrics(registry: Registry): MetricsRegistry {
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
