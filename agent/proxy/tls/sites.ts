import type { KeyPair } from "../../../runtime/deno/listeners.ts";
import { nodeModule } from "../../../runtime/deno/modules.ts";
import { HttpError } from "../http_error.ts";
import { HTTPS_PORT } from "../limits.ts";
import type { Authority } from "../routing/authority.ts";
import type { DomainCertificate } from "../types.ts";

/** Path prefix of ACME HTTP-01 challenges, before the token (RFC 8555 §8.3). */
const CHALLENGE_PATH = "/.well-known/acme-challenge/";

/** Certificates of a worker's TLS listeners. */
export interface TlsCertificates {
  /** Version number. Workers replace their TLS listeners when it changes, even if the certificates are the same. */
  version: number;
  /** The certificate and key from the operator's certificate files. */
  files?: KeyPair;
  domains: readonly DomainCertificate[];
}

export interface SiteOptions {
  /** Host ports without TLS. */
  plainPorts: readonly number[];
  httpsPort: number;
}

/** The parts of a request that {@linkcode Sites.answer} needs. */
export interface SiteRequest {
  /**
   * Scheme of the client's request. It can be `https` on a connection without TLS, if a trusted proxy in
   * front of this proxy has terminated TLS.
   */
  scheme: "http" | "https";
  host: Pick<Authority, "hostname">;
  /** Path and query of the request's URL. */
  path: string;
}

/**
 * Selects certificates for TLS connections, and answers requests that the proxy handles itself: ACME HTTP-01 challenges and
 * redirects.
 */
export class Sites {
  /** Certificates by domain; wildcards have the form `*.example.org`. */
  readonly #certificates = new Map<string, DomainCertificate>();
  readonly #files?: KeyPair;
  /** DNS names that the certificate from the operator's certificate file is valid for. */
  readonly #fileNames: ReadonlySet<string>;
  readonly #options: SiteOptions;
  readonly #hasRedirects: boolean;
  /** Responses to ACME HTTP-01 challenges, by token. */
  challenges: ReadonlyMap<string, string> = new Map();
  /** `max-age` of Strict-Transport-Security, seconds; absent to omit the field. See {@linkcode Sites.transportSecurity}. */
  hstsSeconds?: number;

  constructor({ files, domains }: Pick<TlsCertificates, "files" | "domains">, options: SiteOptions) {
    for (const certificate of domains) {
      for (const name of certificate.names) this.#certificates.set(name, certificate);
    }
    this.#hasRedirects = domains.some(({ redirectTo }) => redirectTo !== undefined);
    this.#files = files;
    this.#fileNames = new Set(files && domains.length > 0 ? dnsNames(files.cert) : []);
    this.#options = options;
  }

  /**
   * Returns a copy of this object that uses the given TLS certificates. Options, HSTS and ACME challenges
   * stay the same.
   */
  with(certificates: Pick<TlsCertificates, "files" | "domains">): Sites {
    const sites = new Sites(certificates, this.#options);
    sites.challenges = this.challenges;
    sites.hstsSeconds = this.hstsSeconds;
    return sites;
  }

  /**
   * Returns the certificate for TLS connections on a host port, or `names` if it depends on the client's server name (SNI). Returns
   * undefined for a port without TLS.
   */
  tlsOf(port: number): KeyPair | "names" | undefined {
    if (this.#options.plainPorts.includes(port)) return undefined;
    const hasDomains = this.#certificates.size > 0;
    if (this.#files) return hasDomains ? "names" : this.#files;
    return hasDomains && port === this.#options.httpsPort ? "names" : undefined;
  }

  /**
   * Returns the certificate for a server name (SNI). The operator's certificate is used for the names that it contains, and for
   * clients that send no name. Throws an Error if no certificate matches.
   */
  select(serverName: string): KeyPair {
    const name = serverName.toLowerCase();
    const found = this.#find(name);
    if (found) return found;
    const isOnFile = name === "" || this.#fileNames.has(name) || this.#fileNames.has(wildcardFor(name));
    if (this.#files && isOnFile) return this.#files;
    throw new Error(`no certificate for "${name}"`);
  }

  /**
   * Reports whether the proxy might respond to a request on this client connection by itself, with a redirect
   * or an ACME challenge response. If not, {@linkcode answer} need not be called.
   */
  mayAnswer({ hostPort, secure, hop }: { hostPort: number; secure: boolean; hop?: unknown }): boolean {
    if (hop) return false;
    // Over TLS, the proxy itself answers redirects and ACME challenges. Challenges normally arrive over plain
    // HTTP, but a load balancer in front of the proxy may redirect them to HTTPS.
    if (secure) return this.#hasRedirects || this.challenges.size > 0;
    return this.#certificates.size + this.challenges.size > 0 && this.#options.plainPorts.includes(hostPort);
  }

  /**
   * Returns the proxy's own response to a request; undefined if the request must be forwarded. Answers ACME HTTP-01 challenges. If
   * the host has a certificate, redirects to HTTPS or to {@linkcode DomainCertificate.redirectTo}.
   */
  answer({ scheme, host: { hostname }, path }: SiteRequest): HttpError | undefined {
    const challenge = path.startsWith(CHALLENGE_PATH)
      ? this.challenges.get(path.slice(CHALLENGE_PATH.length))
      : undefined;
    if (challenge !== undefined) return new HttpError(200, challenge);
    const certificate = this.#find(hostname);
    if (certificate === undefined || (scheme === "https" && certificate.redirectTo === undefined)) {
      return undefined;
    }
    const { httpsPort } = this.#options;
    const host = `${certificate.redirectTo ?? hostname}${httpsPort === HTTPS_PORT ? "" : `:${httpsPort}`}`;
    return new HttpError(308, `this site is served at https://${host}`, {
      location: `https://${host}${path}`,
    });
  }

  /**
   * Returns the value of Strict-Transport-Security (RFC 6797) for a host's responses, or undefined to omit
   * the header. If the workload sends this header itself, the workload's value takes precedence.
   */
  transportSecurity(scheme: "http" | "https", hostname: string): string | undefined {
    const { hstsSeconds } = this;
    if (hstsSeconds === undefined || scheme !== "https" || !this.#find(hostname)) return undefined;
    return `max-age=${hstsSeconds}`;
  }

  #find(name: string): DomainCertificate | undefined {
    return this.#certificates.get(name) ?? this.#certificates.get(wildcardFor(name));
  }
}

/** Returns the wildcard that matches a name: `*.example.org` for `shop.example.org`. */
function wildcardFor(name: string): string {
  return `*${name.slice(name.indexOf("."))}`;
}

/**
 * Returns the DNS names in a certificate. Used instead of `X509Certificate.checkHost`, which refuses wildcards below a
 * top-level domain, such as `*.lan`.
 */
function dnsNames(pem: string): string[] {
  const { X509Certificate } = nodeModule("node:crypto");
  const { subjectAltName = "" } = new X509Certificate(pem);
  return [...subjectAltName.matchAll(/DNS:([^,\s"]+)/g)].map(([, name]) => name.toLowerCase());
}
