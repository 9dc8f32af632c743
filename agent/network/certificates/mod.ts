/**
 * TLS certificates for the domains of workloads, from a certificate authority that speaks ACME (acme/).
 * One node orders a certificate (certificate_orders.ts) and stores it as a record; every node installs it in its proxy
 * (proxy_certificates.ts).
 */

import { Counter, Gauge, type Registry } from "prom-client";
import {
  CertificateOrderService,
  CertificateService,
} from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { reasonOf, RuntimeError, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { TAG } from "../../cluster/state/core/tags.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { ServedPort } from "../../cluster/state/route_set.ts";
import type { AcmeConfig, AgentConfig } from "../../config.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Proxy } from "../../proxy/types.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { changes, clientApi, type PeerApi, peerApi, READ } from "../../rpc/access.ts";
import type { Feature, RecordKinds } from "../../rpc/mod.ts";
import { AcmeClient } from "./acme/acme_client.ts";
import { CertificateOrders } from "./certificate_orders.ts";
import { CertificateRecords } from "./certificate_records.ts";
import type { DomainNetwork } from "./domain_check.ts";
import type { RouteChanges } from "../../proxy/types.ts";
import { DomainRoutes, siblingsOf } from "./domain_routes.ts";
import { type DomainStatus, domainStatuses } from "./domain_statuses.ts";
import { ProxyCertificates } from "./proxy_certificates.ts";
import { replicate } from "./replication.ts";

export interface CertificatesOptions {
  config: AgentConfig;
  nodeId: string;
  cluster: Cluster;
  network: PeerNetwork;
  records: RecordStore;
  proxy: Pick<Proxy, "setCertificates" | "setChallenges">;
  syncRoutes: () => Promise<unknown>;
  locks: ConstructorParameters<typeof CertificateOrders>[0]["locks"];
  domainNetwork: DomainNetwork;
  nowMs: () => number;
  registry: Registry;
  log: Log;
}

/**
 * Certificates for the domains of all workloads. Installs them in this node's proxy, and orders missing ones if this node is
 * configured with a certificate authority.
 */
export class Certificates implements Feature {
  readonly clientApis = [clientApi(CertificateService, {
    // All nodes return the same list, without private keys.
    methods: {
      list: () => ({ domains: this.#statuses() }),
      renew: ({ name }) => this.#renew(name.toLowerCase()).then(() => ({})),
      replaceKey: () => this.#replaceKey(),
    },
    access: {
      // Denied to tokens with a scope, because it lists the domains of all workloads.
      list: READ,
      renew: changes("operate", "name"),
      replaceKey: changes("admin"),
    },
  })];
  readonly peerApis: readonly PeerApi[];
  readonly recordKinds: RecordKinds = {
    "acme-account": () => ({ remedy: "hypercore certificates replace-key" }),
    "domain-certificate": ({ name }) => ({
      remedy: `hypercore certificates renew '${name.replace("+", "*")}'`,
    }),
  };
  readonly #options: CertificatesOptions;
  readonly #records: CertificateRecords;
  readonly #proxy: ProxyCertificates;
  readonly #routes = new DomainRoutes();
  #routedDomains?: ReadonlySet<string>;
  /** Orders and renews certificates; absent if this node has no certificate authority. */
  readonly #orders?: CertificateOrders;
  #domains: ReadonlySet<string> = new Set();

  constructor(options: CertificatesOptions) {
    const { config, nodeId, cluster, network, proxy, syncRoutes, locks, domainNetwork, nowMs, log } = options;
    const { core, events, recordSync, signal } = cluster;
    const { acme, nodeName } = config;
    this.#options = options;
    const certificateRecords = this.#records = new CertificateRecords(options.records);
    this.#proxy = new ProxyCertificates({ certificateRecords, proxy, syncRoutes, signal, log });
    this.peerApis = [peerApi(CertificateOrderService, { methods: this.#proxy.service })];
    this.#orders = acme && cluster.afterLeave.use(
      new CertificateOrders({
        nodeId,
        nodeName,
        acme,
        config: config.cluster,
        client: new AcmeClient({ directory: acme.directory, fetch: fetchWith(acme), nowMs, signal }),
        certificateRecords,
        core,
        locks,
        recordSync,
        replicate: (record, { needsMajority }) =>
          replicate(record, { parts: { core, network, signal, log }, needsMajority }),
        domainNetwork,
        events,
        nowMs,
        signal,
        log,
      }),
    );
    addMetrics(options.registry, { statuses: () => this.#statuses(), orders: this.#orders });
  }

  start(): Promise<void> {
    return this.#proxy.start();
  }

  /** Returns changed routes with HTTPS added for the domains that have a certificate. Orders the missing certificates. */
  complete(changes: RouteChanges, served: readonly ServedPort[]): RouteChanges {
    const { names, has } = this.#proxy, hasWildcard = has(`any.${this.#options.config.baseUrl}`);
    const completed = this.#routes.add(changes, {
      served,
      certificates: { names, covers: ({ domains = [] }) => hasWildcard || domains.some(has) },
    });
    if (this.#routes.toSecure !== this.#routedDomains) {
      this.#secure(this.#routedDomains = this.#routes.toSecure);
    }
    return completed;
  }

  #secure(domains: ReadonlySet<string>): void {
    const { acme } = this.#options.config, siblings = siblingsOf(domains);
    this.#proxy.redirect(siblings);
    this.#domains = acme?.wildcard === undefined ? domains : domains.union(new Set([acme.wildcard]));
    this.#orders?.want(this.#domains, siblings);
  }

  /** Returns all domains that need or have certificates, ordered by name. */
  #statuses(): DomainStatus[] {
    return domainStatuses(this.#records, {
      domains: this.#domains,
      renewsAtMs: (domain) => this.#orders?.renewsAtMs(domain),
    });
  }

  /**
   * Requests a new certificate for a domain immediately. Throws `not-found` if no workload has the domain, and `precondition` if no
   * node has a certificate authority.
   */
  async #renew(domain: string): Promise<void> {
    const { cluster: { core }, config: { acme }, nowMs } = this.#options;
    const refuse = (code: RuntimeErrorCode, reason: string) =>
      new RuntimeError(code, `Cannot renew the certificate of "${domain}": ${reason}`);
    if (!this.#domains.has(domain)) {
      throw refuse("not-found", "no workload has this domain on port 80 or 443");
    }
    const isPossible = acme !== undefined ||
      core.nodes().some(({ life, member }) => life === "live" && member?.tags[TAG.certificates] === "1");
    if (!isPossible) throw refuse("precondition", "no agent has a certificate authority, see --acme");
    await this.#records.requestOrder(domain, nowMs());
  }

  /** Replaces the key of the ACME account. Throws `precondition` without a certificate authority, and `failed` if it refuses. */
  async #replaceKey(): Promise<{ account: string; refusal: string }> {
    const action = "Cannot replace the key of the account";
    if (this.#orders === undefined) {
      throw new RuntimeError(
        "precondition",
        `${action}: this agent has no certificate authority; run it on one with --acme`,
      );
    }
    return await this.#orders.accounts.replaceKey().catch((cause) => {
      throw new RuntimeError("failed", `${action}: ${reasonOf(cause)}`, { cause });
    });
  }
}

/** Returns a `fetch` that trusts the root certificates of a private certificate authority. */
function fetchWith({ caCerts }: AcmeConfig): (url: string, init: RequestInit) => Promise<Response> {
  if (caCerts === undefined) return fetch;
  const client = Deno.createHttpClient({ caCerts: [caCerts] });
  return (url, init) => fetch(url, { ...init, client });
}

/** Registers the metrics about the certificates of domains. */
function addMetrics(
  registry: Registry,
  certificates: { statuses(): DomainStatus[]; orders?: CertificateOrders },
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
