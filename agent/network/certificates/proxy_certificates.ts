import type { ServiceImpl } from "@connectrpc/connect";
import type { CertificateOrderService } from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import type { Proxy } from "../../proxy/mod.ts";
import type { CertificateRecords } from "./certificate_records.ts";

/** Minimum interval between updates of the proxy's certificates, in milliseconds. Changes within this interval are batched. */
const INTERVAL_MS = 1_000;

export interface ProxyCertificatesOptions {
  certificateRecords: CertificateRecords;
  proxy: Pick<Proxy, "setCertificates" | "setChallenges">;
  /** Updates the proxy's routes after the set of domains with a certificate has changed. */
  syncRoutes: () => Promise<unknown>;
  signal: AbortSignal;
  log: Log;
}

/**
 * Returns the token with which a node checks whether a domain points to this cluster. The node requests the
 * token's URL on that domain, as a certificate authority does for an ACME HTTP-01 challenge. Only nodes of
 * this cluster give the expected response, which contains the thumbprint of the cluster's ACME account.
 */
export function domainCheckToken(accountId: string): string {
  return `hypercore-${accountId}`;
}

/**
 * Keeps the local proxy's certificates and ACME HTTP-01 challenge responses in sync with the cluster's
 * records.
 */
export class ProxyCertificates {
  readonly #options: ProxyCertificatesOptions;
  #names: ReadonlySet<string> = new Set();
  /** Redirects between domains, for example from `www.example.org` to `example.org`. */
  #redirects: ReadonlyMap<string, string> = new Map();
  /** Updates of the proxy's certificates. Concurrent updates are serialized and coalesced. */
  readonly #certificates = new SharedRuns(() => this.#applyCertificates(), { intervalMs: INTERVAL_MS });
  readonly #challenges = new SharedRuns(() => this.#applyChallenges());

  constructor(options: ProxyCertificatesOptions) {
    this.#options = options;
  }

  /** Domains for which the proxy has a certificate. The set keeps its identity until the domains change. */
  get names(): ReadonlySet<string> {
    return this.#names;
  }

  /** Reports whether the proxy has a certificate for a domain, including wildcard certificates. */
  readonly has = (domain: string): boolean =>
    this.#names.has(domain) || this.#names.has(`*${domain.slice(domain.indexOf("."))}`);

  /**
   * Updates the proxy's certificates and its responses to ACME challenges, now and after each change of the stored records.
   * Resolves after the first update.
   */
  async start(): Promise<void> {
    const { certificateRecords } = this.#options;
    certificateRecords.listen({
      certificates: () => this.#follow(this.#certificates, "certificates"),
      orders: () => this.#follow(this.#challenges, "challenges"),
    });
    await Promise.all([this.#certificates.run(), this.#challenges.run()]);
  }

  /** Sets the redirects between domains, for example from `www.example.org` to `example.org`. */
  redirect(redirects: ReadonlyMap<string, string>): void {
    const isSame = [...this.#names].every((name) => redirects.get(name) === this.#redirects.get(name));
    this.#redirects = redirects;
    if (!isSame) this.#follow(this.#certificates, "certificates");
  }

  /** RPC service that other nodes call to wait until this node's proxy has applied a record. */
  readonly service: ServiceImpl<typeof CertificateOrderService> = {
    confirm: async ({ key, counter }, { signal }) => {
      const { certificateRecords } = this.#options;
      await certificateRecords.known(key, { counter: Number(counter), signal });
      await Promise.all([this.#certificates.run(), this.#challenges.run()]);
      return {};
    },
  };

  #follow(updates: SharedRuns, what: string): void {
    const { signal, log } = this.#options;
    if (signal.aborted) return;
    updates.run().catch(onFailure(log).error(`cannot update the proxy's ${what}`));
  }

  async #applyCertificates(): Promise<void> {
    const { certificateRecords, proxy, syncRoutes } = this.#options;
    const certificates = certificateRecords.certificates();
    const names = new Set(certificates.map(({ name }) => name));
    const isSame = names.symmetricDifference(this.#names).size === 0;
    if (!isSame) this.#names = names;
    // Add the HTTPS routes before giving the proxy the new certificates, because it redirects HTTP to HTTPS
    // as soon as it has a certificate.
    if (!isSame) await syncRoutes();
    await proxy.setCertificates(
      certificates.map(({ name, chain, key }) => ({
        names: [name],
        cert: chain,
        key,
        redirectTo: this.#redirects.get(name),
      })),
    );
  }

  async #applyChallenges(): Promise<void> {
    const { certificateRecords, proxy, log } = this.#options;
    const challenges = new Map<string, string>();
    for (const [id, thumbprint] of certificateRecords.thumbprints()) {
      challenges.set(domainCheckToken(id), thumbprint);
    }
    for (const order of certificateRecords.orders().values()) {
      for (const [token, response] of Object.entries(order.challenges)) challenges.set(token, response);
    }
    for (const { hostPort, reason } of await proxy.setChallenges(challenges)) {
      log.error("cannot respond to the challenges of the certificate authority", { hostPort, reason });
    }
  }
}
