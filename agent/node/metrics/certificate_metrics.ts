import { Counter, Gauge, type Registry } from "prom-client";
import type { ClusterCertificates } from "../../certificates/mod.ts";

/** Registers the metrics about the certificates of domains. */
export function addCertificateMetrics(
  registry: Registry,
  certificates: Pick<ClusterCertificates, "statuses" | "orders">,
): void {
  const registers = [registry];
  new Gauge({
    name: "hypercore_certificate_expiry_timestamp_seconds",
    help: "When the certificate of a workload's domain expires; 0 without a certificate",
    labelNames: ["domain"],
    registers,
    collect() {
      this.reset();
      for (const { name, used, notAfterMs = 0n } of certificates.statuses()) {
        if (used) this.set({ domain: name! }, Number(notAfterMs) / 1000);
      }
    },
  });
  new Counter({
    name: "hypercore_certificate_orders_total",
    help: "Orders of certificates by this node",
    labelNames: ["outcome"],
    registers,
    collect() {
      this.reset();
      const { completed = 0, failed = 0 } = certificates.orders?.counters ?? {};
      this.inc({ outcome: "ok" }, completed);
      this.inc({ outcome: "failed" }, failed);
    },
  });
}
