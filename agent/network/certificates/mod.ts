/**
 * TLS certificates for the domains of workloads, from a certificate authority that speaks ACME (acme/). One
 * node orders a certificate (certificate_orders.ts) and stores it as a record. Every node then installs the
 * certificate in the local proxy (proxy_certificates.ts).
 */

import { isDeepStrictEqual } from "node:util";
import { Counter, Gauge, type Registry } from "prom-client";
import {
  CertificateOrderService,
  CertificateService,
  GetHttpsOfferRequestSchema,
  ListCertificatesRequestSchema,
} from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Preview } from "../../../proto/gen/hypercore/v1/preview_pb.ts";
import { cannot, reasonOf, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { Cluster } from "../../cluster/state/mod.ts";
import type { ServedPort } from "../../cluster/core/routing/route_set.ts";
import type { AgentConfig } from "../../config.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { Proxy } from "../../proxy/types.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { changes, clientApi, type PeerApi, peerApi, READ } from "../../rpc/access.ts";
import type { Feature, RecordKinds } from "../../rpc/mod.ts";
import { CLIENT, hasRole, scopeOf } from "../../rpc/principal.ts";
import { rules, type Scope } from "../../rpc/scope.ts";
import type { NodeSettings } from "../../settings/mod.ts";
import { AcmeClient } from "./acme/acme_client.ts";
import { CertificateOrders } from "./certificate_orders.ts";
import { CertificateRecords } from "./certificate_records.ts";
import type { DomainNetwork } from "./domain_check.ts";
import type { RouteChanges } from "../../proxy/types.ts";
import { DomainRoutes, siblingsOf } from "./domain_routes.ts";
import { type DomainStatus, domainStatuses } from "./domain_statuses.ts";
import { ProxyCertificates } from "./proxy_certificates.ts";
import { renewalPreview } from "./renewal_preview.ts";
import { replicate } from "./replication.ts";
import { publishedDomains } from "../../spec/domain.ts";
import { allDomainsOf } from "../../spec/routing.ts";
import { owningApplication } from "../../spec/replica_name.ts";

export interface CertificatesOptions {
  config: AgentConfig;
  settings: NodeSettings;
  nodeId: string;
  cluster: Cluster;
  apps: { knownNames(): string[]; releases(name: string): ServiceRelease[] };
  network: PeerNetwork;
  records: RecordStore;
  proxy: Pick<Proxy, "setCertificates" | "setChallenges">;
  syncRoutes: () => Promise<unknown>;
  locks: ConstructorParameters<typeof CertificateOrders>[0]["locks"];
  domainNetwork: DomainNetwork;
  /** Returns the IP addresses that a member has published. */
  addressesOf: (nodeId: string) => readonly string[];
  nowMs: () => number;
  registry: Registry;
  log: Log;
}

/**
 * Certificates for the domains of all workloads. Installs them in this node's proxy, and orders missing
 * certificates if a certificate authority is configured for this node or the cluster. Without an authority,
 * the existing certificates are still used.
 */
export class Certificates implements Feature {
  readonly clientApis = [clientApi(CertificateService, {
    // All nodes return the same list of certificates. It contains no private keys.
    methods: {
      list: (_request, context) => ({ domains: this.#statusesFor(scopeOf(context)) }),
      renew: ({ name }) => this.#renew(name.toLowerCase()).then(() => ({})),
      previewRenewal: ({ name }) => this.#previewRenewal(name.toLowerCase()),
      replaceKey: () => this.#replaceKey(),
      getOffer: ({ domains }, { values }) => {
        const { principal, scope } = values.get(CLIENT) ?? {};
        // Return nothing to a token that is restricted to some applications. The response would reveal which
        // domains other applications use.
        if (scope !== undefined || !this.#needsAuthority()) return {};
        const mayAccept = principal !== undefined && hasRole(principal, "admin");
        const known = this.domains();
        return { domains: domains.filter((domain) => !known.has(domain)), mayAccept };
      },
    },
    access: {
      list: { ...READ, scope: "any" },
      renew: changes("operate", "name"),
      previewRenewal: { role: "operate" },
      replaceKey: changes("admin"),
      getOffer: { role: "read", scope: "any" },
    },
    fields: [
      rules(GetHttpsOfferRequestSchema, { domains: "free" }),
      rules(ListCertificatesRequestSchema, {}),
    ],
  })];
  readonly peerApis: readonly PeerApi[];
  readonly recordKinds: RecordKinds = {
    "acme-account": () => ({ remedy: "hypercore certificates replace-key" }),
    "domain-certificate": ({ name }) => ({
      remedy: commandLine`hypercore certificates renew ${name.replace("+", "*")}`,
    }),
  };
  readonly #options: CertificatesOptions;
  readonly #records: CertificateRecords;
  readonly #proxy: ProxyCertificates;
  readonly #routes = new DomainRoutes();
  #routedDomains?: ReadonlySet<string>;
  /** Orders and renews certificates; absent if this node has no certificate authority. */
  #orders?: CertificateOrders;
  /** The authority settings with which `#orders` was created, to detect a change of the settings. */
  #authority?: unknown;
  #opened = new DisposableStack();
  /**
   * Numbers of completed and failed orders from before the authority settings last changed, for the metrics.
   */
  readonly #pastCounters = { completed: 0, failed: 0 };
  #domains: ReadonlySet<string> = new Set();

  constructor(options: CertificatesOptions) {
    const { settings, cluster: { signal, afterLeave }, proxy, syncRoutes, log } = options;
    this.#options = options;
    const certificateRecords = this.#records = new CertificateRecords(options.records);
    this.#proxy = new ProxyCertificates({ certificateRecords, proxy, syncRoutes, signal, log });
    this.peerApis = [peerApi(CertificateOrderService, { methods: this.#proxy.service })];
    this.#followAuthority();
    afterLeave.defer(() => this.#opened.dispose());
    afterLeave.defer(settings.listen(async () => {
      this.#followAuthority();
      if (this.#routedDomains === undefined) return;
      this.#secure(this.#routedDomains);
      // Updates the routes, because the settings may name a different base domain for the cluster. HTTPS
      // routes depend on whether that domain has a wildcard certificate.
      await syncRoutes();
    }));
    addMetrics(options.registry, {
      statuses: () => this.statuses(),
      orders: (outcome) => this.#pastCounters[outcome] + (this.#orders?.counters[outcome] ?? 0),
    });
  }

  /**
   * Recreates the component that orders certificates (`#orders`) if the settings of the certificate authority
   * have changed. Orders in progress are aborted, but stay stored for the next attempt.
   */
  #followAuthority(): void {
    const { config, settings, nodeId, cluster, network, locks, domainNetwork, nowMs, log } = this.#options;
    const { acme, hasCommonAuthority } = settings.current;
    const { core, events, recordSync } = cluster;
    if (isDeepStrictEqual(this.#authority, { acme, hasCommonAuthority })) return;
    this.#authority = { acme, hasCommonAuthority };
    for (const outcome of ["completed", "failed"] as const) {
      this.#pastCounters[outcome] += this.#orders?.counters[outcome] ?? 0;
    }
    this.#opened.dispose();
    this.#orders = undefined;
    if (acme === undefined) return;
    const opened = this.#opened = new DisposableStack();
    const ended = opened.adopt(new AbortController(), (controller) => controller.abort());
    const signal = AbortSignal.any([cluster.signal, ended.signal]);
    const client = acme.caCerts === undefined
      ? undefined
      : opened.use(Deno.createHttpClient({ caCerts: [acme.caCerts] }));
    this.#orders = opened.use(
      new CertificateOrders({
        nodeId,
        nodeName: config.nodeName,
        acme,
        hasCommonAuthority,
        config: config.cluster,
        client: new AcmeClient({
          directory: acme.directory,
          fetch: (url, init) => fetch(url, { ...init, ...client && { client } }),
          nowMs,
          signal,
        }),
        certificateRecords: this.#records,
        core,
        locks,
        recordSync,
        replicate: (record, { needsMajority }) =>
          replicate(record, { parts: { core, network, signal, log }, needsMajority }),
        domainNetwork,
        addressesOf: this.#options.addressesOf,
        events,
        nowMs,
        signal,
        log,
      }),
    );
  }

  /** Returns the domains of all workloads and services. */
  domains(): ReadonlySet<string> {
    return this.#routes.all();
  }

  start(): Promise<void> {
    return this.#proxy.start();
  }

  /**
   * Returns the route changes with HTTPS routes added for the domains that have a certificate. Also requests
   * certificates for the domains that lack one.
   */
  complete(changes: RouteChanges, served: readonly ServedPort[]): RouteChanges {
    const { names, has } = this.#proxy;
    const { baseDomain, suspendedBaseDomain } = this.#options.settings.current;
    const hasWildcard = [baseDomain, suspendedBaseDomain].some((base) =>
      base !== undefined && has(`any.${base}`)
    );
    const completed = this.#routes.add(changes, {
      served,
      certificates: { names, hasWildcard, covers: ({ domains = [] }) => hasWildcard || domains.some(has) },
    });
    if (this.#routes.toSecure !== this.#routedDomains) {
      this.#secure(this.#routedDomains = this.#routes.toSecure);
    }
    return completed;
  }

  #secure(domains: ReadonlySet<string>): void {
    const { acme } = this.#options.settings.current;
    const siblings = siblingsOf(domains);
    this.#proxy.redirect(siblings);
    this.#domains = acme?.wildcard === undefined ? domains : domains.union(new Set([acme.wildcard]));
    this.#orders?.want(this.#domains, siblings);
  }

  /** Returns all domains that need or have certificates, ordered by name. */
  statuses(): DomainStatus[] {
    const statuses = domainStatuses(this.#records, {
      domains: this.#domains,
      renewsAtMs: (domain) => this.#orders?.renewsAtMs(domain),
    });
    if (this.#hasAuthority()) return statuses;
    const reason = this.#withoutAuthority();
    return statuses.map((status) => {
      if (!status.used || (!status.issuer && this.#options.config.proxyTls !== undefined)) return status;
      const problem = `${status.issuer ? "not renewed" : "no HTTPS"}: ${reason}`;
      return { ...status, problem, nextAttemptMs: 0n, renewsAtMs: 0n };
    });
  }

  /** Returns the statuses that a client may see. With a scope, these are the domains of the scope's workloads and routes. */
  #statusesFor(scope: Scope | undefined): DomainStatus[] {
    if (scope === undefined) return this.statuses();
    const requests = this.#options.cluster.core.list().flatMap(({ workload }) =>
      workload.sourceRequest ?? []
    );
    const own = requests.filter((request) => scope.covers(owningApplication(request) ?? request.name));
    // Nodes publish their workloads without routes, so the routes' domains are read from the applications.
    const { apps } = this.#options;
    const templates = apps.knownNames().filter((name) => scope.covers(name))
      .flatMap((name) => apps.releases(name)).map(({ service }) => service.template);
    const domains = new Set(publishedDomains({ domains: [...own, ...templates].flatMap(allDomainsOf) }));
    return this.statuses().filter(({ name }) => domains.has(name!));
  }

  /** Reports whether a live node orders certificates. */
  #hasAuthority(): boolean {
    return this.#orders !== undefined ||
      this.#options.cluster.core.nodes().some(({ life, member }) =>
        life === "live" && member?.tags[TAG.certificates] === "1"
      );
  }

  /** Reports whether the cluster serves domains without HTTPS only because nobody has chosen an authority. */
  #needsAuthority(): boolean {
    const { config, settings } = this.#options;
    return !this.#hasAuthority() && !settings.isQuarantined("acme") && config.proxyTls === undefined &&
      !this.#routes.isPortTaken;
  }

  /** Returns a message that explains why no certificates are ordered, and how to fix that. */
  #withoutAuthority(): string {
    return this.#options.settings.isQuarantined("acme")
      ? 'the setting acme is quarantined, because a revoked node changed it last; see "hypercore node review"'
      : 'no certificate authority is set; "hypercore settings set acme letsencrypt" sets one, and accepts its terms';
  }

  /** Requests a new certificate for a domain immediately. */
  async #renew(domain: string): Promise<void> {
    this.#requireRenewable(domain);
    await this.#records.requestOrder(domain, this.#options.nowMs());
  }

  #previewRenewal(domain: string): Preview {
    this.#requireRenewable(domain);
    return renewalPreview(this.statuses().find(({ name }) => name === domain)!, {
      nowMs: this.#options.nowMs(),
      pausedUntilMs: this.#orders?.accounts.pausedUntilMs ?? 0,
    });
  }

  /** Throws `not-found` if no workload has the domain, and `precondition` if no node has a certificate authority. */
  #requireRenewable(domain: string): void {
    const refuse = (code: RuntimeErrorCode, reason: string) =>
      cannot(`renew the certificate of "${domain}"`, code, reason);
    if (!this.#domains.has(domain)) {
      throw refuse("not-found", "no workload has this domain on port 80 or 443");
    }
    if (!this.#hasAuthority()) throw refuse("precondition", this.#withoutAuthority());
  }

  /**
   * Replaces the key of the ACME account. Throws `precondition` if there is no certificate authority, and
   * `failed` if the authority rejects the change.
   */
  async #replaceKey(): Promise<{ account: string; refusal: string }> {
    const action = "replace the key of the account";
    if (this.#orders === undefined) {
      const reason = this.#hasAuthority()
        ? "this agent has no certificate authority; run this command on a node whose agent has --acme"
        : this.#withoutAuthority();
      throw cannot(action, "precondition", reason);
    }
    return await this.#orders.accounts.replaceKey().catch((cause) => {
      throw cannot(action, "failed", reasonOf(cause), { cause });
    });
  }
}

/** Registers the metrics about the certificates of domains. */
function addMetrics(
  registry: Registry,
  certificates: { statuses(): DomainStatus[]; orders(outcome: "completed" | "failed"): number },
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
      this.inc({ outcome: "ok" }, certificates.orders("completed"));
      this.inc({ outcome: "failed" }, certificates.orders("failed"));
    },
  });
}
