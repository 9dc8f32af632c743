import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../proxy/limits.ts";

/** Reports whether a host port is one of those on which the proxy serves all sites. */
export function isWebPort(port: number): boolean {
  return port === PLAIN_HTTP_PORT || port === HTTPS_PORT;
}

/**
 * Returns the port under which a host port is claimed. 80 and 443 count as one, because sites on either need the other too: for HTTPS,
 * and for redirects and certificates.
 */
export function claimedPort(port: number): number {
  return isWebPort(port) ? PLAIN_HTTP_PORT : port;
}
