import { AbortScope } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { AcmeConfig, ClusterConfig } from "../../config.ts";
import type { Locks } from "../../cluster/state/locks.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { Accounts } from "./accounts.ts";
import { type AcmeClient, AcmeError, MAX_RETRY_AFTER_MS } from "./acme/acme_client.ts";
import { CertificateOrder } from "./certificate_order.ts";
import type { CertificateRecords, StoredCertificate, StoredOrder } from "./certificate_records.ts";
import { checkDomain, type DomainNetwork, type DomainProblem, resolveAll } from "./domain_check.ts";
import { domainCheckToken } from "./proxy_certificates.ts";
import { renewalIdOf, RenewalTimes } from "./renewal_times.ts";

/** Maximum number of certificate orders that a node processes concurrently. Further orders wait. */
export const MAX_ORDERS = 4;
/** Delay before the next attempt if another node is processing the certificate order, in milliseconds. */
const TAKEN_MS = 5_000;
/**
 * Retry delay if the failure of an order cannot be stored, in milliseconds. It is fixed, because the exponential backoff depends on
 * the stored failures.
 */
const UNSTORED_FAILURE_RETRY_MS = 600_000;
/**
 * Retry delay that replaces a stored retry time that is implausibly far in the future, in milliseconds. Such
 * a time comes from a node whose clock was ahead. Without any delay, nodes whose clocks still differ would
 * retry in turns until they hit the authority's rate limit.
 */
export const MISDATED_RETRY_MS = 900_000;
/** Timeout of an attempt to order a certificate, milliseconds. */
const ORDER_MS = 1_800_000;
/**
 * Maximum interval between checks for due orders, in milliseconds. Clock and membership changes trigger no check, so they take
 * effect after this time at the latest.
 */
const MAX_SLEEP_MS = 10_000;
/**
 * Delay between a change of the stored certificate orders and the next check for due orders, in milliseconds.
 * After a partition, the removal of a completed order can arrive before the new certificate, and an immediate
 * check would order a duplicate.
 */
const SETTLE_MS = 2_000;
/**
 * How often a domain is checked again while its order backs off after a failed domain check and a failed
 * validation, in milliseconds.
 */
export const RECHECK_MS = 600_000;

const CHECK_FAILED = "cannot check whether a domain points to this cluster";

export interface CertificateOrdersOptions {
  nodeId: string;
  nodeName: string;
  acme: AcmeConfig;
  /**
   * Whether a certificate authority is configured for the whole cluster. If not, only nodes that were started
   * with the ACME flag order certificates.
   */
  hasCommonAuthority?: boolean;
  config: Pick<ClusterConfig, "quorum">;
  client: AcmeClient;
  certificateRecords: CertificateRecords;
  core: Pick<ClusterCore, "nodes" | "hasMajority">;
  locks: Pick<Locks, "take">;
  recordSync: Pick<RecordSync, "isBehind">;
  /**
   * Waits until the proxies of all reachable members have applied a record. With `needsMajority`, throws an Error unless a majority
   * of the members confirms the record.
   */
  replicate: (record: StoredRecord, options: { needsMajority: boolean }) => Promise<void>;
  domainNetwork: DomainNetwork;
  /** Returns the IP addresses that a member has published. */
  addressesOf: (nodeId: string) => readonly string[];
  events: Pick<ClusterEvents, "emit">;
  /** Returns the current time, milliseconds since the epoch. */
  nowMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/**
 * Orders and renews the certificates of domains. Each order is processed by one node at a time; if that node fails, another one
 * continues the order. In a partition, nodes without a majority wait longer, so that the majority can order first.
 */
export class CertificateOrders implements Disposable {
  readonly counters = { completed: 0, failed: 0 };
  readonly #options: CertificateOrdersOptions;
  readonly accounts: Accounts;
  readonly #renewals: RenewalTimes;
  /** Domains that need certificates. */
  #domains: ReadonlySet<string> = new Set();
  /**
   * Sibling domains that only redirect, each mapped to its target: for example `www.example.org` to `example.org`. See
   * `siblingsOf`.
   */
  #siblings: ReadonlyMap<string, string> = new Map();
  /** Times at which certificate orders became due, by domain, milliseconds since the epoch. */
  readonly #dueSince = new Map<string, number>();
  /**
   * For each domain whose certificate order has a stored retry time that is implausibly far in the future:
   * that stored time, and the time at which the order is actually retried.
   */
  readonly #misdated = new Map<string, { storedMs: number; dueMs: number }>();
  /**
   * The domains whose last order this node began although the domain check had failed: the check's problem, and
   * the time of the next check in milliseconds since the epoch.
   */
  readonly #doubts = new Map<string, { text: string; recheckMs: number }>();
  readonly #running = new Map<string, Promise<void>>();
  readonly #stopListening: () => void;
  #timer?: ReturnType<typeof setTimeout>;
  /** Timer that rechecks which certificates are due, shortly after the stored orders have changed. */
  #settling?: ReturnType<typeof setTimeout>;

  constructor(options: CertificateOrdersOptions) {
    this.#options = options;
    const { client, certificateRecords, locks, nodeName, nowMs, signal, log } = options;
    const replicate = (record: StoredRecord) => options.replicate(record, { needsMajority: false });
    this.accounts = new Accounts({
      config: options.acme,
      client,
      certificateRecords,
      locks,
      replicate,
      nodeName,
      nowMs,
      signal,
    });
    this.#renewals = new RenewalTimes({ client, nowMs, log });
    this.#stopListening = certificateRecords.listen({
      orders: () => {
        if (signal.aborted) return;
        this.#settling ??= setTimeout(() => {
          this.#settling = undefined;
          this.#arm(0);
        }, SETTLE_MS);
      },
    });
  }

  /**
   * Sets the domains that need certificates. `siblings` are additional domains that only redirect to them (see
   * `siblingsOf`). A sibling gets a certificate only if its DNS records point to the cluster.
   */
  want(domains: ReadonlySet<string>, siblings: ReadonlyMap<string, string> = new Map()): void {
    const isSame = domains.symmetricDifference(this.#domains).size === 0;
    this.#domains = domains;
    this.#siblings = siblings;
    if (!isSame) this.#arm(0);
  }

  /**
   * Returns when a domain's certificate will be renewed, milliseconds since the epoch. Zero means that there is no certificate yet,
   * so the first one is due immediately.
   */
  renewsAtMs(domain: string): number {
    const certificate = this.#options.certificateRecords.certificate(domain);
    return certificate === undefined ? 0 : this.#renewals.of(certificate);
  }

  /**
   * Starts the certificate orders that are due and for which it is this node's turn. Resolves once all
   * running orders have finished.
   */
  async check(): Promise<void> {
    const { signal, recordSync, certificateRecords } = this.#options;
    if (signal.aborted) return;
    const secured = [...this.#siblings].filter(([, domain]) => certificateRecords.certificate(domain));
    const wanted = this.#domains.union(new Map(secured));
    for (const byDomain of [this.#dueSince, this.#misdated, this.#doubts]) {
      for (const domain of byDomain.keys()) if (!wanted.has(domain)) byDomain.delete(domain);
    }
    const waits = recordSync.isBehind ? [] : [...wanted].map((domain) => this.#plan(domain));
    this.#arm(Math.min(MAX_SLEEP_MS, ...waits));
    await Promise.all(this.#running.values());
  }

  [Symbol.dispose](): void {
    this.#stopListening();
    clearTimeout(this.#timer);
    clearTimeout(this.#settling);
  }

  #arm(delayMs: number): void {
    clearTimeout(this.#timer);
    if (this.#options.signal.aborted) return;
    this.#timer = setTimeout(() => {
      this.check().catch(onFailure(this.#options.log).error("cannot check certificates"));
    }, delayMs);
  }

  /**
   * Begins a domain's certificate order if the order is due and it is this node's turn. Returns the time until the next check, in
   * milliseconds.
   */
  #plan(domain: string): number {
    const { certificateRecords, core, config, nowMs } = this.#options;
    if (this.#running.has(domain)) return MAX_SLEEP_MS;
    const now = nowMs();
    const order = certificateRecords.order(domain);
    const certificate = certificateRecords.certificate(domain);
    const nextAttemptMs = this.#nextAttemptMs(domain, order);
    const dueMs = Math.max(
      order && isRequested(order, certificate) ? 0 : this.renewsAtMs(domain),
      nextAttemptMs,
      this.accounts.pausedUntilMs,
    );
    if (dueMs > now) {
      this.#dueSince.delete(domain);
      if (order?.failureKind === "refused") this.#recheckIfDue(domain);
      if (certificate && this.#rank(domain) === 0) {
        if (this.#renewals.isOutdated(certificate)) void this.#renewals.update(certificate);
        if (order && nextAttemptMs + ORDER_MS < now && this.#isObsolete(order, certificate)) {
          this.#forget(domain, order);
        }
      }
      return dueMs - now;
    }
    // Find the time at which ordering this domain's certificate became due, or will be due. Cap a time that
    // is far in the future, because the clock may have been set back.
    const sinceMs = Math.min(this.#dueSince.get(domain) ?? now, now + UNSTORED_FAILURE_RETRY_MS);
    this.#dueSince.set(domain, sinceMs);
    const startMs = sinceMs + turnDelay({
      rank: this.#rank(domain),
      hasMajority: core.hasMajority || config.quorum === "any",
      hasCertificate: certificate !== undefined,
    });
    if (startMs > now) return startMs - now;
    if (this.#running.size >= MAX_ORDERS) return MAX_SLEEP_MS;
    const run = this.#begin(domain).then((delayMs) => {
      this.#running.delete(domain);
      if (delayMs > 0) this.#dueSince.set(domain, nowMs() + delayMs);
      else this.#dueSince.delete(domain);
      this.#arm(0);
    });
    this.#running.set(domain, run);
    return MAX_SLEEP_MS;
  }

  /**
   * Ends the backoff of a doubted domain once the domain check passes. The user has then corrected the DNS
   * records, and must not wait for a day. The check costs no validation at the authority.
   */
  #recheckIfDue(domain: string): void {
    const { certificateRecords, nowMs, signal, log } = this.#options;
    const doubt = this.#doubts.get(domain);
    if (doubt === undefined || doubt.recheckMs > nowMs() || this.#running.size >= MAX_ORDERS) return;
    doubt.recheckMs = nowMs() + RECHECK_MS;
    const recheck = async () => {
      if (await this.#checkDomain(domain, { mustAnswer: true, signal }) !== undefined) return;
      this.#doubts.delete(domain);
      const order = certificateRecords.order(domain);
      if (order !== undefined) await certificateRecords.putOrder(domain, { ...order, nextAttemptMs: 0n });
    };
    const run = recheck().catch((error) => {
      if (!signal.aborted) log.warn(CHECK_FAILED, { domain, reason: reasonOf(error) });
    }).finally(() => this.#running.delete(domain));
    this.#running.set(domain, run);
  }

  /**
   * Returns when a failed certificate order is retried, in milliseconds since the epoch. If the stored retry
   * time is implausibly far in the future, a nearer one is used. Such a time is written by a node whose clock
   * is far ahead: that node considers every renewal due, and then fails because the authority's TLS
   * certificate looks expired to it.
   */
  #nextAttemptMs(domain: string, order: StoredOrder | undefined): number {
    const nowMs = this.#options.nowMs();
    const storedMs = Number(order?.nextAttemptMs ?? 0);
    if (storedMs <= nowMs + MAX_RETRY_AFTER_MS + MISDATED_RETRY_MS) return storedMs;
    if (this.#misdated.get(domain)?.storedMs !== storedMs) {
      this.#misdated.set(domain, { storedMs, dueMs: nowMs + MISDATED_RETRY_MS });
    }
    return this.#misdated.get(domain)!.dueMs;
  }

  /**
   * Reports whether a failed order is no longer needed. This happens if the certificate was renewed on the other side of a partition.
   */
  #isObsolete(order: StoredOrder, certificate: StoredCertificate): boolean {
    const nowMs = this.#options.nowMs();
    return order.problem !== "" &&
      !isRequested(order, certificate) && this.#renewals.of(certificate) > nowMs;
  }

  #forget(domain: string, { requestedMs }: StoredOrder): void {
    const { certificateRecords, log } = this.#options;
    certificateRecords.removeOrder(domain, requestedMs).catch(
      onFailure(log).warn("cannot remove an obsolete certificate order", { domain }),
    );
  }

  /**
   * Returns this node's rank among the nodes that can order a domain's certificate, from 0. The ranking changes after each failure,
   * so that another node makes the next attempt.
   */
  #rank(domain: string): number {
    const { certificateRecords, core, nodeId, acme, hasCommonAuthority } = this.#options;
    const failures = certificateRecords.order(domain)?.failures ?? 0;
    const others = core.nodes().filter(({ isSelf, life, kind, member }) =>
      !isSelf && life === "live" &&
      (hasCommonAuthority ? kind === "hypercore" : member?.tags[TAG.certificates] === "1")
    );
    return orderRank(`certificate/${domain}/${failures}`, {
      self: { id: nodeId, hasDnsCommand: acme.dnsCommand !== undefined },
      others: others.map(({ id, member }) => ({
        id,
        hasDnsCommand: member?.tags[TAG.dnsChallenges] === "1",
      })),
    });
  }

  /**
   * Attempts to order a certificate for a domain. Never rejects. Returns the delay before this node's next attempt, in
   * milliseconds. If it is zero, the caller calculates the time of the next attempt from the stored order and certificate.
   */
  async #begin(domain: string): Promise<number> {
    const { locks, nodeName, signal, log } = this.#options;
    const lock = await locks.take(`certificate/${domain}`, nodeName);
    if (lock.kind === "held") return TAKEN_MS;
    using scope = new AbortScope([signal], { timeoutMs: ORDER_MS });
    try {
      await this.#attempt(domain, scope.signal).catch(async (error) => {
        if (!signal.aborted) await this.#failed(domain, error);
      });
      return 0;
    } catch (error) {
      log.error("cannot store that a certificate order has failed", { domain, reason: reasonOf(error) });
      return UNSTORED_FAILURE_RETRY_MS;
    } finally {
      await lock.release();
    }
  }

  async #attempt(domain: string, signal: AbortSignal): Promise<void> {
    const { acme, client, certificateRecords, core, config, replicate, nowMs, log } = this.#options;
    const previous = certificateRecords.certificate(domain);
    if (previous && this.#renewals.isOutdated(previous)) await this.#renewals.update(previous);
    const order = certificateRecords.order(domain);
    const isNeeded = order !== undefined && isRequested(order, previous);
    // Stop if the certificate no longer needs renewing, because another node has renewed it or the authority
    // now suggests a later time.
    if (!isNeeded && this.renewsAtMs(domain) > nowMs()) return;
    const isSibling = !this.#domains.has(domain);
    if (domain.startsWith("*.") && acme.dnsCommand === undefined) {
      throw new AcmeError("a wildcard needs --acme-dns-command", { type: "unsupported" });
    }
    this.#doubts.delete(domain);
    const isChecked = isSibling || acme.dnsCommand === undefined;
    const problem = isChecked ? await this.#dnsProblem(domain, { isSibling, signal }) : undefined;
    if (problem?.isCertain) throw new AcmeError(problem.text, { type: isSibling ? UNUSED : MISDIRECTED });
    if (problem !== undefined) {
      this.#doubts.set(domain, { text: problem.text, recheckMs: nowMs() + RECHECK_MS });
    }
    log.info("ordering a certificate", { domain });
    const needsMajority = core.hasMajority && config.quorum !== "any";
    const next = new CertificateOrder(domain, {
      client,
      certificateRecords,
      accounts: this.accounts,
      replicate: (record) => replicate(record, { needsMajority }),
      dnsCommand: acme.dnsCommand,
      signal,
      log,
    });
    await next.complete(previous && await renewalIdOf(previous));
    this.#doubts.delete(domain);
    this.counters.completed++;
    const { issuer, notBeforeMs, notAfterMs } = certificateRecords.certificate(domain)!;
    this.#note(`"${domain}" has a certificate of ${issuer} until ${new Date(notAfterMs).toISOString()}`);
    await this.#removeExpired(notBeforeMs).catch(onFailure(log).warn("cannot remove expired certificates"));
  }

  /**
   * Removes the certificates that had expired at `timeMs` and whose domains no workload uses. `timeMs` comes
   * from the certificate authority's clock, because this node's clock may be wrong.
   */
  async #removeExpired(timeMs: number): Promise<void> {
    const { certificateRecords } = this.#options;
    for (const { name, notAfterMs } of certificateRecords.certificates()) {
      const isUsed = this.#domains.has(name) || this.#siblings.has(name);
      if (notAfterMs < timeMs && !isUsed) await certificateRecords.removeCertificate(name);
    }
  }

  /**
   * Checks whether a domain points to this cluster, and returns the problem if it does not seem to. A failed
   * DNS query is logged and otherwise ignored.
   */
  async #dnsProblem(
    domain: string,
    { isSibling, signal }: { isSibling: boolean; signal: AbortSignal },
  ): Promise<DomainProblem | undefined> {
    const { domainNetwork: network, log } = this.#options;
    // Open the account first, because its failure must fail the order.
    await this.accounts.open();
    try {
      const problem = await this.#checkDomain(domain, { mustAnswer: isSibling, signal });
      if (!isSibling || problem?.isCertain !== false) return problem;
      // Nobody has asked for a sibling's certificate. So risk a validation only if the sibling has the addresses
      // of its target, which the authority has reached.
      const [own, proven] = await Promise.all(
        [domain, this.#siblings.get(domain) ?? domain].map((name) => resolveAll(name, { network, signal })),
      );
      return { ...problem, isCertain: !own.every((address) => proven.includes(address)) };
    } catch (error) {
      signal.throwIfAborted();
      log.warn(CHECK_FAILED, { domain, reason: reasonOf(error) });
    }
  }

  async #checkDomain(
    domain: string,
    options: { mustAnswer: boolean; signal: AbortSignal },
  ): Promise<DomainProblem | undefined> {
    const { core, domainNetwork: network, addressesOf } = this.#options;
    const { key } = await this.accounts.open();
    const nodes = core.nodes().filter(({ life, member }) => life === "live" && member !== undefined)
      .map(({ id, name, member }) => ({ name, addresses: [member!.address.host, ...addressesOf(id)] }));
    const path = `/.well-known/acme-challenge/${domainCheckToken(this.accounts.id)}`;
    return await checkDomain(domain, { path, response: key.thumbprint, nodes, network, ...options });
  }

  /** Stores why an order has failed, and when the next attempt is due. */
  async #failed(domain: string, error: unknown): Promise<void> {
    const { certificateRecords, nowMs, log } = this.#options;
    const kind = kindOf(error);
    const retryAfterMs = error instanceof AcmeError ? error.retryAfterMs : undefined;
    const before = certificateRecords.order(domain);
    const failures = before?.failureKind === kind ? before.failures + 1 : 1;
    const doubt = kind === "refused" ? this.#doubts.get(domain) : undefined;
    const problem = kind === "unused" ? "" : [reasonOf(error), ...doubt ? [doubt.text] : []].join(". ");
    const nextAttemptMs = nowMs() + retryDelay(kind, { failures, retryAfterMs });
    await certificateRecords.putOrder(domain, {
      ...before,
      challenges: {},
      failures,
      failureKind: kind,
      problem,
      nextAttemptMs: BigInt(Math.ceil(nextAttemptMs)),
    });
    if (error instanceof AcmeError && error.type === "rateLimited" && retryAfterMs !== undefined) {
      await this.accounts.pause(retryAfterMs);
    }
    if (kind === "unused") return;
    if (kind !== "dns") this.counters.failed++;
    log.warn("cannot order a certificate", { domain, reason: problem, failures });
    if (problem !== before?.problem) this.#note(`Cannot order a certificate for "${domain}"`, problem);
  }

  #note(value: string, privateReason?: string): void {
    const { events, nodeName } = this.#options;
    events.emit(nodeName, { case: "note", value }, { privateReason, isShared: true });
  }
}

/** A node that can order certificates. */
interface Orderer {
  id: string;
  hasDnsCommand: boolean;
}

/**
 * Returns a node's position in the order in which nodes try to order a certificate, starting at 0. Nodes that
 * have a program for DNS challenges come first, because the order may fail without that program.
 */
export function orderRank(
  attempt: string,
  { self, others }: { self: Orderer; others: readonly Orderer[] },
): number {
  const peers = others.filter(({ hasDnsCommand }) => hasDnsCommand === self.hasDnsCommand);
  const before = self.hasDnsCommand ? 0 : others.length - peers.length;
  return before + new Rendezvous([self, ...peers].map(({ id }) => id)).position(attempt, self.id);
}

/** Reports whether a client has requested a new certificate since the current one was issued. */
function isRequested({ requestedMs }: StoredOrder, certificate: StoredCertificate | undefined): boolean {
  return Number(requestedMs) > (certificate?.notBeforeMs ?? 0);
}

/**
 * Types of errors for a domain whose DNS records do not point to this cluster. `misdirected`: the domain
 * needs a certificate. `unused`: the domain only redirects to another one, as `www.example.org` does.
 */
const MISDIRECTED = "misdirected", UNUSED = "unused";

function kindOf(error: unknown): FailureKind {
  if (!(error instanceof AcmeError) || error.type === "" || error.type === "serverInternal") {
    return "unreachable";
  }
  return error.type === MISDIRECTED ? "dns" : error.type === UNUSED ? "unused" : "refused";
}

/**
 * Reason why a certificate order failed:
 *
 * - `dns`: the DNS records of the domain do not point to the cluster.
 * - `unused`: like `dns`, but the domain only redirects, such as `www.example.org`.
 * - `unreachable`: the authority cannot be reached.
 * - `refused`: the authority rejected the order.
 */
export type FailureKind = "dns" | "unused" | "unreachable" | "refused";

/**
 * Exponential backoff by kind of failure. Let's Encrypt allows five failed validations of a name per hour. It also
 * pauses a name after many consecutive failures, of which it forgives one per day.
 */
export const RETRIES: Readonly<Record<FailureKind, { firstMs: number; factor: number; maxMs: number }>> = {
  dns: { firstMs: 10_000, factor: 1.5, maxMs: 600_000 },
  unused: { firstMs: 60_000, factor: 3, maxMs: 43_200_000 },
  unreachable: { firstMs: 15_000, factor: 2, maxMs: 600_000 },
  refused: { firstMs: 60_000, factor: 3, maxMs: 86_400_000 },
};

/**
 * Nodes take turns to order a due certificate, in a fixed ranking. This is the delay per rank, in
 * milliseconds. If the first-ranked node has not begun the order within this time, the next node takes over.
 */
export const TAKEOVER_MS = 30_000;
/**
 * Additional delay before a node without a majority orders the first certificate of a domain, in milliseconds. In a partition, this
 * gives the majority time to order first.
 */
export const MINORITY_ORDER_MS = 600_000;
/**
 * Additional delay before a node without a majority renews a certificate, in milliseconds. In a partition,
 * this gives the majority time to renew first.
 */
export const MINORITY_RENEWAL_MS = 21_600_000;

/**
 * Returns the delay before the next attempt, in milliseconds. `retryAfterMs` is the minimum delay that the certificate authority
 * requests.
 */
export function retryDelay(
  kind: FailureKind,
  { failures, retryAfterMs = 0 }: { failures: number; retryAfterMs?: number },
): number {
  return Math.max(retryAfterMs, backoffMs(failures - 1, RETRIES[kind]));
}

/**
 * Returns how long a node waits before it orders a certificate that is due, in milliseconds. The nodes take
 * turns in the order of their `rank`. A node that cannot reach a majority waits longer.
 */
export function turnDelay(
  { rank, hasMajority, hasCertificate }: { rank: number; hasMajority: boolean; hasCertificate: boolean },
): number {
  const minorityMs = hasCertificate ? MINORITY_RENEWAL_MS : MINORITY_ORDER_MS;
  return rank * TAKEOVER_MS + (hasMajority ? 0 : minorityMs);
}
