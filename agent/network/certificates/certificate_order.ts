import { createHash } from "node:crypto";
import { sleep } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { type RunCommand, runCommand } from "../../../runtime/lib/command.ts";
import { outboundEnvironment } from "../../../runtime/lib/proxy_settings.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { Accounts } from "./accounts.ts";
import { type Account, type AcmeClient, AcmeError, type Order } from "./acme/acme_client.ts";
import { type CertificateRecords, hasKey, type StoredOrder } from "./certificate_records.ts";

/** Initial interval for polling an order, in milliseconds. Further polls use exponential backoff, up to {@linkcode MAX_POLL_MS}. */
const FIRST_POLL_MS = 250;
const MAX_POLL_MS = 2_000;
/** Upper limit for the polling interval that the certificate authority requests by `Retry-After`, in milliseconds. */
const MAX_DEMANDED_MS = 60_000;
/** Matches valid tokens of ACME challenges (RFC 8555 §8.1). */
const TOKEN = /^[\w-]+$/;

/**
 * ACME error types of a new order that are unrelated to its `replaces` field. After any other error, the order is retried without
 * this field. The empty type stands for server and connection errors.
 */
const UNRELATED: ReadonlySet<string> = new Set([
  ...["", "accountDoesNotExist", "badNonce", "rateLimited", "serverInternal"],
]);

export interface CertificateOrderOptions {
  client: Pick<AcmeClient, "newOrder" | "order" | "authorization" | "validate" | "finalize" | "certificate">;
  accounts: Pick<Accounts, "id" | "open" | "restore">;
  certificateRecords: CertificateRecords;
  /**
   * Waits until the proxies of all reachable members have applied a record. Throws an Error if a quorum is required and too few
   * members confirm the record.
   */
  replicate: (record: StoredRecord) => Promise<void>;
  /** Path of the operator's program that creates the DNS records of DNS-01 challenges. If absent, HTTP-01 challenges are used. */
  dnsCommand?: string;
  signal: AbortSignal;
  log: Log;
}

/**
 * Orders a certificate for one domain. Before the certificate is issued, the order's URL and private key are replicated to the
 * other members, so that another node can continue the order if this one fails.
 */
export class CertificateOrder {
  readonly #name: string;
  readonly #options: CertificateOrderOptions;
  /** URLs of the challenges whose validation was requested. */
  readonly #validated = new Set<string>();
  #account!: Account;
  /**
   * Whether the stored state of this certificate order has been replicated to the other members since it last
   * changed.
   */
  #isReplicated = false;

  constructor(name: string, options: CertificateOrderOptions) {
    this.#name = name;
    this.#options = options;
  }

  /**
   * Completes the order and stores the certificate. If this or another node has already begun an order, continues it. `replaces` is
   * the ARI identifier of the certificate that is renewed (RFC 9773 §4.1). Throws {@linkcode AcmeError} with the authority's
   * reason.
   */
  async complete(replaces?: string): Promise<void> {
    const { accounts, log } = this.#options;
    this.#account = await accounts.open();
    try {
      await this.#complete(replaces);
    } catch (error) {
      if (!(error instanceof AcmeError) || error.type !== "accountDoesNotExist") throw error;
      log.warn("the certificate authority does not know the account; creating it again", {});
      await accounts.restore();
      this.#account = await accounts.open();
      await this.#complete(replaces);
    }
  }

  async #complete(replaces: string | undefined): Promise<void> {
    const { client, certificateRecords, replicate, signal } = this.#options;
    await using stack = new AsyncDisposableStack();
    const { url, key } = await this.#current() ?? await this.#begin(replaces);
    for (let polls = 0;; polls++) {
      const { body: order, retryAfterMs = 0 } = await client.order(this.#account, url);
      if (order.status === "valid" && order.certificate !== undefined) {
        const chain = await client.certificate(this.#account, order.certificate);
        const { requestedMs } = certificateRecords.order(this.#name) ?? { requestedMs: 0n };
        await replicate(await certificateRecords.putCertificate(this.#name, { chain, key }));
        return await certificateRecords.removeOrder(this.#name, requestedMs);
      }
      if (order.status === "invalid") throw await this.#failure(order);
      if (order.status === "pending") await this.#authorize(order, stack);
      if (order.status === "ready") await this.#finalize(order, key);
      const pollMs = polls === 0 ? 0 : backoffMs(polls - 1, { firstMs: FIRST_POLL_MS, maxMs: MAX_POLL_MS });
      const demandedMs = order.status === "ready" ? 0 : Math.min(MAX_DEMANDED_MS, retryAfterMs);
      await sleep(Math.max(pollMs, demandedMs), signal);
    }
  }

  /**
   * Returns the ACME order that an earlier attempt to get this certificate has stored. Returns undefined if
   * there is none, or if it cannot be continued.
   */
  async #current(): Promise<StoredOrder | undefined> {
    const { client, accounts, certificateRecords } = this.#options;
    const known = certificateRecords.order(this.#name);
    if (known === undefined || known.url === "" || known.account !== accounts.id) return undefined;
    try {
      const { body: { status, certificate } } = await client.order(this.#account, known.url);
      if (status === "invalid") return undefined;
      if (status !== "valid") return known;
      const chain = certificate && await client.certificate(this.#account, certificate);
      // If this ACME order's certificate is the one already stored, the order is used up, and a renewal needs
      // a new order.
      const isNew = chain !== certificateRecords.certificate(this.#name)?.chain;
      return chain && isNew && hasKey(chain, known.key) ? known : undefined;
    } catch (error) {
      const isUnknown = error instanceof AcmeError && ["malformed", "unauthorized"].includes(error.type);
      if (isUnknown) return undefined;
      throw error;
    }
  }

  async #begin(replaces: string | undefined): Promise<Pick<StoredOrder, "url" | "key">> {
    const { accounts } = this.#options;
    const url = await this.#newOrder(replaces);
    // Imported on demand, because most nodes never need the ASN.1 library.
    const { makeKey } = await import("../../cluster/peer/make_certificate.ts");
    const key = new Uint8Array(makeKey());
    await this.#store({ account: accounts.id, url, key, challenges: {} });
    return { url, key };
  }

  async #newOrder(replaces: string | undefined): Promise<string> {
    const { client, log } = this.#options;
    const name = this.#name;
    try {
      return (await client.newOrder(this.#account, { name, replaces })).url;
    } catch (error) {
      // Check whether the certificate authority has refused to treat this order as a renewal of the
      // certificate `replaces`. It does so if another authority issued that certificate, or if an earlier
      // order has already replaced it but that order's result was lost.
      const isRejected = error instanceof AcmeError && !UNRELATED.has(error.type);
      if (replaces === undefined || !isRejected) throw error;
      log.info(
        "the certificate authority does not accept the order as a renewal; ordering a new certificate",
        {
          name,
          reason: error.message,
        },
      );
      return (await client.newOrder(this.#account, { name })).url;
    }
  }

  /** Provisions the responses to the order's challenges, and asks the authority to validate them. */
  async #authorize({ authorizations }: Order, stack: AsyncDisposableStack): Promise<void> {
    const { client, dnsCommand } = this.#options;
    const type = dnsCommand === undefined ? "http-01" : "dns-01";
    for (const url of authorizations) {
      const { body: authorization } = await client.authorization(this.#account, url);
      const challenge = authorization.challenges.find((each) => each.type === type);
      if (authorization.status !== "pending") continue;
      if (challenge === undefined) {
        const reason = `the authority offers no ${type} challenge for ${this.#name}`;
        throw new AcmeError(reason, { type: "unsupported" });
      }
      if (!TOKEN.test(challenge.token)) throw new AcmeError("the token of a challenge is malformed");
      if (this.#validated.has(challenge.url)) continue;
      this.#validated.add(challenge.url);
      await this.#prepare(challenge.token, stack);
      await client.validate(this.#account, challenge.url);
    }
  }

  async #prepare(token: string, stack: AsyncDisposableStack): Promise<void> {
    const { dnsCommand: program, log, signal } = this.#options;
    const keyAuthorization = `${token}.${this.#account.key.thumbprint}`;
    if (program === undefined) {
      await this.#store({ challenges: { [token]: keyAuthorization } });
      return await this.#replicate();
    }
    const change = { program, domain: this.#name.replace(/^\*\./, ""), keyAuthorization };
    // Remove the challenge's DNS record afterwards. Do not pass `signal` to that call, so that it runs even
    // if the order has timed out.
    stack.defer(async () => {
      await changeDns("cleanup", change).catch((error) => {
        log.warn("cannot remove the DNS record of an ACME challenge", {
          name: this.#name,
          reason: reasonOf(error),
        });
      });
    });
    await changeDns("present", { ...change, signal });
  }

  async #finalize({ finalize }: Order, key: Uint8Array): Promise<void> {
    await this.#replicate();
    const { certificateRequest } = await import("./acme/certificate_request.ts");
    try {
      await this.#options.client.finalize(this.#account, finalize, certificateRequest(this.#name, key));
    } catch (error) {
      // `orderNotReady` means that another node has already finalized the order during a partition.
      if (!(error instanceof AcmeError) || error.type !== "orderNotReady") throw error;
    }
  }

  async #store(changes: Partial<StoredOrder>): Promise<void> {
    const { certificateRecords } = this.#options;
    await certificateRecords.putOrder(this.#name, { ...certificateRecords.order(this.#name), ...changes });
    this.#isReplicated = false;
  }

  async #replicate(): Promise<void> {
    const record = this.#options.certificateRecords.orderRecord(this.#name);
    if (this.#isReplicated || record === undefined) return;
    await this.#options.replicate(record);
    this.#isReplicated = true;
  }

  /**
   * Returns the authority's reason for rejecting an order: the error of a failed challenge or, if there is none, the error of the
   * order.
   */
  async #failure({ authorizations, error }: Order): Promise<AcmeError> {
    for (const url of authorizations) {
      const { body } = await this.#options.client.authorization(this.#account, url);
      const failed = body.challenges.find((each) => each.error !== undefined);
      if (failed !== undefined) return AcmeError.of(failed.error);
    }
    return AcmeError.of(error ?? { detail: "the authority has rejected the order" });
  }
}

/**
 * Timeout of the operator's program that creates the DNS record for an ACME challenge, in milliseconds. It is
 * long, because the program may wait for DNS propagation.
 */
const COMMAND_MS = 600_000;
const MAX_REASON_LENGTH = 300;

export interface DnsChange {
  /** Path of the operator's program that creates and removes the DNS record. */
  program: string;
  /** Domain to validate, without `*.`. */
  domain: string;
  /** Key authorization of the DNS-01 challenge (RFC 8555 §8.4). */
  keyAuthorization: string;
  signal?: AbortSignal;
  run?: RunCommand;
}

/**
 * Calls the operator's program to create (`present`) or remove (`cleanup`) the TXT record of a DNS-01 challenge: `PROGRAM present
 * _acme-challenge.example.org. VALUE`. Throws {@linkcode AcmeError} if it fails.
 */
export async function changeDns(
  action: "present" | "cleanup",
  { program, domain, keyAuthorization, signal, run = runCommand }: DnsChange,
): Promise<void> {
  const value = createHash("sha256").update(keyAuthorization).digest("base64url");
  const args = [action, `_acme-challenge.${domain}.`, value];
  const { code, stdout, stderr } = await run({
    program,
    args,
    env: outboundEnvironment(),
    timeoutMs: COMMAND_MS,
    signal,
  });
  if (code === 0) return;
  // Removes credentials from URLs in the output, because programs print the URL of a proxy that they cannot
  // reach.
  const output = `${stderr}${stdout}`.replace(/:\/\/[^/@\s]*@/g, "://").trim().slice(-MAX_REASON_LENGTH);
  throw new AcmeError(`${program} ${action} exited with code ${code}: ${output}`, { type: "dnsCommand" });
}
