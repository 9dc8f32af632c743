import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { AcmeClient, RenewalWindow } from "./acme/acme_client.ts";
import type { StoredCertificate } from "./certificate_records.ts";
import { renewalTime } from "./renewal_time.ts";

/**
 * Default polling interval for the renewal window of a certificate, in milliseconds. A `Retry-After` header in the response
 * overrides it.
 */
const ASK_MS = 21_600_000;
/** Limits for the polling interval that the certificate authority requests by `Retry-After` (RFC 9773 §4.3.2), in milliseconds. */
const MIN_ASK_MS = 60_000;
const MAX_ASK_MS = 86_400_000;

/**
 * Minimum age at which a certificate is renewed, in milliseconds. Prevents repeated renewals if the clock is wrong or the authority
 * suggests a window in the past. For short-lived certificates, the minimum is {@linkcode MIN_AGE_SHARE} of the lifetime.
 */
const MIN_AGE_MS = 21_600_000;
const MIN_AGE_SHARE = 0.1;

export interface RenewalTimesOptions {
  client: Pick<AcmeClient, "renewalWindow">;
  nowMs: () => number;
  log: Pick<Log, "debug">;
}

/** Calculates the renewal times of certificates from the renewal windows that the authority suggests (ARI, RFC 9773). */
export class RenewalTimes {
  readonly #options: RenewalTimesOptions;
  readonly #windows = new WeakMap<StoredCertificate, { askMs: number; window?: RenewalWindow }>();

  constructor(options: RenewalTimesOptions) {
    this.#options = options;
  }

  /** Returns when a certificate is renewed, milliseconds since the epoch. */
  of(certificate: StoredCertificate): number {
    const { storedAtMs, notBeforeMs, notAfterMs } = certificate;
    const timeMs = renewalTime(certificate, this.#windows.get(certificate)?.window);
    if (storedAtMs > this.#options.nowMs()) return timeMs;
    return Math.max(timeMs, storedAtMs + Math.min(MIN_AGE_MS, MIN_AGE_SHARE * (notAfterMs - notBeforeMs)));
  }

  /**
   * Reports whether it is time to ask the certificate authority again when this certificate should be renewed
   * (its renewal window).
   */
  isOutdated(certificate: StoredCertificate): boolean {
    const waitMs = (this.#windows.get(certificate)?.askMs ?? 0) - this.#options.nowMs();
    // Ask the certificate authority if the next query is due. Also ask if that query is further away than the
    // longest possible delay, which means that the clock was set back.
    return waitMs <= 0 || waitMs > MAX_ASK_MS;
  }

  /** Requests the renewal window of a certificate from the authority. Keeps the known window if that fails. Never rejects. */
  async update(certificate: StoredCertificate): Promise<void> {
    const { client, nowMs, log } = this.#options;
    const known = this.#windows.get(certificate);
    // Schedule the next query of the renewal window before sending this one, so that no second query starts
    // meanwhile.
    this.#windows.set(certificate, { ...known, askMs: nowMs() + ASK_MS });
    try {
      const id = await renewalIdOf(certificate);
      const answer = id === undefined ? undefined : await client.renewalWindow(id);
      if (answer === undefined) return;
      const { window, retryAfterMs = ASK_MS } = answer;
      const delayMs = Math.min(MAX_ASK_MS, Math.max(MIN_ASK_MS, retryAfterMs));
      this.#windows.set(certificate, { askMs: nowMs() + delayMs, window });
    } catch (error) {
      log.debug("cannot ask the certificate authority when to renew a certificate", {
        domain: certificate.name,
        reason: reasonOf(error),
      });
    }
  }
}

/**
 * Returns the certificate's ARI identifier (RFC 9773 §4.1), which is needed to request its renewal information. Returns undefined
 * if the certificate has no authority key identifier.
 */
export async function renewalIdOf({ chain }: Pick<StoredCertificate, "chain">): Promise<string | undefined> {
  // Imported on demand, because most nodes never need the ASN.1 library.
  const { renewalId } = await import("./acme/renewal_id.ts");
  return renewalId(chain);
}
