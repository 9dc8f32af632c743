import { reasonOf, RuntimeError, type RuntimeErrorCode } from "../../runtime/lib/errors.ts";
import { TAG } from "../cluster/core/tags.ts";
import type { AcmeConfig } from "../config.ts";
import type { SharedParts } from "../node/cluster_parts.ts";
import type { Locks } from "../placement/locks.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { RouteSet } from "../workloads/routes.ts";
import { AcmeClient } from "./acme/acme_client.ts";
import { CertificateOrders } from "./certificate_orders.ts";
import { domainsToSecure, siblingsOf, withHttps } from "./domain_routes.ts";
import { type DomainStatus, domainStatuses } from "./domain_statuses.ts";
import { ProxyCertificates } from "./proxy_certificates.ts";
import { replicate } from "./replication.ts";

/**
 * Certificates for the domains of all workloads. Installs them in this node's proxy, and orders missing ones if this node is
 * configured with a certificate authority.
 */
export class ClusterCertificates implements Disposable {
  readonly proxy: ProxyCertificates;
  /** Orders and renews certificates; absent if this node has no certificate authority. */
  readonly orders?: CertificateOrders;
  readonly #parts: SharedParts;
  #domains: ReadonlySet<string> = new Set();

  constructor(parts: SharedParts, options: { locks: Locks; recordSync: RecordSync }) {
    this.#parts = parts;
    const { acme, manager, scheduleClock: nowMs, signal } = parts;
    this.proxy = new ProxyCertificates({ ...parts, syncRoutes: () => manager.syncRoutes() });
    if (acme === undefined) return;
    this.orders = new CertificateOrders({
      ...parts,
      ...options,
      acme,
      client: new AcmeClient({ directory: acme.directory, fetch: fetchWith(acme), nowMs, signal }),
      replicate: (record, { needsMajority }) => replicate(record, { parts, needsMajority }),
      nowMs,
    });
  }

  /** Returns `routes` with HTTPS routes added for the domains that have a certificate. Orders the missing certificates. */
  complete(routes: RouteSet): RouteSet {
    const { acme } = this.#parts;
    const domains = domainsToSecure(routes), siblings = siblingsOf(domains);
    this.proxy.redirect(siblings);
    this.#domains = acme?.wildcard === undefined ? domains : domains.union(new Set([acme.wildcard]));
    this.orders?.want(this.#domains, siblings);
    const hasWildcard = this.proxy.has(`any.${this.#parts.baseUrl}`);
    return withHttps(routes, ({ domains = [] }) => hasWildcard || domains.some(this.proxy.has));
  }

  /** Returns all domains that need or have certificates, ordered by name. */
  statuses(): DomainStatus[] {
    return domainStatuses(this.#parts.certificateRecords, {
      domains: this.#domains,
      renewsAtMs: (domain) => this.orders?.renewsAtMs(domain),
    });
  }

  /**
   * Requests a new certificate for a domain immediately. Throws `not-found` if no workload has the domain, and `precondition` if no
   * node has a certificate authority.
   */
  async renew(domain: string): Promise<void> {
    const { certificateRecords, core, acme, scheduleClock } = this.#parts;
    const refuse = (code: RuntimeErrorCode, reason: string) =>
      new RuntimeError(code, `Cannot renew the certificate of "${domain}": ${reason}`);
    if (!this.#domains.has(domain)) {
      throw refuse("not-found", "no workload has this domain on port 80 or 443");
    }
    const isPossible = acme !== undefined ||
      core.nodes().some(({ life, member }) => life === "live" && member?.tags[TAG.certificates] === "1");
    if (!isPossible) throw refuse("precondition", "no agent has a certificate authority, see --acme");
    await certificateRecords.requestOrder(domain, scheduleClock());
  }

  /** Replaces the key of the ACME account. Throws `precondition` without a certificate authority, and `failed` if it refuses. */
  async replaceKey(): Promise<{ account: string; refusal: string }> {
    const action = "Cannot replace the key of the account";
    if (this.orders === undefined) {
      throw new RuntimeError(
        "precondition",
        `${action}: this agent has no certificate authority; run it on one with --acme`,
      );
    }
    return await this.orders.accounts.replaceKey().catch((cause) => {
      throw new RuntimeError("failed", `${action}: ${reasonOf(cause)}`, { cause });
    });
  }

  [Symbol.dispose](): void {
    this.orders?.[Symbol.dispose]();
  }
}

/** Returns a `fetch` that trusts the root certificates of a private certificate authority. */
function fetchWith({ caCerts }: AcmeConfig): (url: string, init: RequestInit) => Promise<Response> {
  if (caCerts === undefined) return fetch;
  const client = Deno.createHttpClient({ caCerts: [caCerts] });
  return (url, init) => fetch(url, { ...init, client });
}
