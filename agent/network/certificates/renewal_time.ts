import { hashText } from "../../cluster/core/rendezvous.ts";
import type { RenewalWindow } from "./acme/acme_client.ts";

/** Fraction of a certificate's lifetime after which it is renewed if the authority suggests no renewal window (ARI, RFC 9773). */
export const RENEW_AFTER = 2 / 3;
/**
 * Maximum jitter that is subtracted from the renewal time, as a fraction of the certificate's lifetime. It spreads the renewals of
 * certificates that were issued together.
 */
const SPREAD = 0.05;

/** Validity period of a certificate, milliseconds since the epoch, and its serial number. */
export interface Validity {
  notBeforeMs: number;
  notAfterMs: number;
  serialNumber: string;
}

/**
 * Returns the renewal time of a certificate, in milliseconds since the epoch. It lies within `window`, the renewal window that the
 * authority suggests (ARI, RFC 9773). Without a window, the certificate is renewed after about two thirds of its lifetime. The
 * jitter is derived from the serial number, so that all nodes calculate the same time.
 */
export function renewalTime(
  { notBeforeMs, notAfterMs, serialNumber }: Validity,
  window?: RenewalWindow,
): number {
  const share = (hashText(serialNumber)[0] >>> 0) / 2 ** 32;
  if (window !== undefined) return window.startMs + share * (window.endMs - window.startMs);
  return notBeforeMs + (RENEW_AFTER - SPREAD * share) * (notAfterMs - notBeforeMs);
}
