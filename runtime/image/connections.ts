import { Buffer } from "node:buffer";
import { join } from "node:path";
import type { PeerCertificate } from "node:tls";
import { machineAuthorities } from "../deno/machine_authorities.ts";
import { nodeModule } from "../deno/modules.ts";
import { bareHost } from "../lib/hosts.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import {
  DOCKER_CERTIFICATES_DIR,
  readCertificates,
  type RegistryCertificates,
  unusableCertificates,
} from "./certificates.ts";
import { isListedAsInsecure } from "./endpoints.ts";
import { innermostReason, TransientError } from "./retry.ts";

/** How long an idle connection is kept for the next request, in milliseconds. */
const IDLE_MS = 15_000;
/** Maximum number of servers of which it is remembered that `fetch` rejects their certificate. */
const MAX_EXCEPTIONS = 256;

export interface ConnectionOptions {
  /** Hosts whose certificates are not verified. */
  insecureRegistries: readonly string[];
  /** Directory with the certificates of registries; Docker's by default. */
  certificatesDir?: string;
}

/** A request to a registry, or to a token service or storage that the registry has named. */
export interface RegistryRequest {
  /** Host of the registry, whose certificates apply to all these servers, as in Docker. */
  registry: string;
  method?: string;
  headers: Record<string, string>;
  body?: string;
  signal: AbortSignal;
}

/** A request has failed although the server speaks TLS, usually because of a certificate. */
export class TlsError extends TransientError {}

/**
 * Sends requests with the TLS rules of Docker. `fetch` verifies certificates. It rejects two kinds that Docker
 * accepts, which therefore get a connection of their own: any certificate of an insecure registry, and a
 * trusted self-signed certificate that calls itself an authority, as those of `openssl req -x509` do.
 */
export class RegistryConnections implements Disposable {
  readonly #options: ConnectionOptions;
  readonly #defaultClient = Deno.createHttpClient({ poolIdleTimeout: IDLE_MS });
  /** Clients by directory of certificates, with the content of the files from which each was created. */
  readonly #clients = new Map<string, { content: string; client: Deno.HttpClient }>();
  /** Origins that last needed a connection of their own. This saves a failed handshake for each request. */
  readonly #exceptions = new Set<string>();

  constructor(options: ConnectionOptions) {
    this.#options = options;
  }

  [Symbol.dispose](): void {
    this.#defaultClient.close();
    for (const { client } of this.#clients.values()) client.close();
  }

  /** Sends a request, and follows no redirect. Reads the certificates each time, so that changes need no restart. */
  async send(url: URL, { registry, ...init }: RegistryRequest): Promise<Response> {
    if (url.protocol !== "https:") {
      return await fetch(url, { ...init, redirect: "manual", client: this.#defaultClient });
    }
    const dir = join(this.#options.certificatesDir ?? DOCKER_CERTIFICATES_DIR, registry);
    const certificates = await readCertificates(dir);
    const client = this.#clientFor(dir, certificates);
    let failure: unknown;
    if (!this.#exceptions.has(url.origin)) {
      try {
        return await fetch(url, { ...init, redirect: "manual", client });
      } catch (error) {
        if (init.signal.aborted) throw error;
        failure = error;
      }
    }
    const { connectUnverified, fetchOver } = await import("../deno/unverified_fetch.ts");
    const socket = await connectUnverified(url, {
      ...certificates.client,
      ca: certificates.authorities,
      signal: init.signal,
    })
      .catch((error) => {
        this.#exceptions.delete(url.origin);
        throw failure ?? error;
      });
    const peer = socket.getPeerCertificate();
    const isValid = isValidFor(peer, url);
    const isInsecure = isListedAsInsecure(
      `${url.hostname}:${url.port || 443}`,
      this.#options.insecureRegistries,
    );
    if (isInsecure || isValid && isTrustedItself(peer, certificates)) {
      if (this.#exceptions.size >= MAX_EXCEPTIONS) this.#exceptions.clear();
      this.#exceptions.add(url.origin);
      return await fetchOver(socket, url, init);
    }
    const isAccepted = isValid && socket.authorized;
    socket.destroy();
    // The server has a new certificate, which `fetch` may accept.
    if (failure === undefined) {
      this.#exceptions.delete(url.origin);
      return await this.send(url, { registry, ...init });
    }
    if (isAccepted) throw new TlsError(innermostReason(failure), { cause: failure });
    throw new TlsError(
      `the certificate of "${url.host}" is not accepted; it must be current, name that host, and be trusted in ` +
        `${dir}/ca.crt on each node, unless the agents have ${commandLine`--insecure-registry ${url.host}`}`,
      { cause: failure },
    );
  }

  #clientFor(dir: string, certificates: RegistryCertificates): Deno.HttpClient {
    const content = JSON.stringify(certificates);
    const known = this.#clients.get(dir);
    if (known?.content === content) return known.client;
    this.#clients.delete(dir);
    known?.client.close();
    const { authorities: caCerts, client: identity } = certificates;
    if (caCerts.length === 0 && identity === undefined) return this.#defaultClient;
    try {
      const client = Deno.createHttpClient({ poolIdleTimeout: IDLE_MS, caCerts, ...identity });
      this.#clients.set(dir, { content, client });
      return client;
    } catch (cause) {
      throw unusableCertificates(dir, cause);
    }
  }
}

/** Reports whether a certificate is current, and has the host of a URL among its alternative names. */
function isValidFor(
  { subjectaltname, valid_from, valid_to }: PeerCertificate,
  url: URL,
): boolean {
  const { checkServerIdentity } = nodeModule("node:tls");
  const isCurrent = Date.parse(valid_from) <= Date.now() && Date.now() <= Date.parse(valid_to);
  // Leave out the subject, because Docker does not accept a host in the common name either.
  const names = { subjectaltname, subject: {} } as PeerCertificate;
  return isCurrent && checkServerIdentity(bareHost(url), names) === undefined;
}

/** Reports whether this node trusts exactly this certificate. Only `fetch` judges chains of certificates. */
function isTrustedItself(
  { raw }: PeerCertificate,
  { authorities }: RegistryCertificates,
): boolean {
  const block = `-----BEGINCERTIFICATE-----${Buffer.from(raw).toString("base64")}-----END`;
  const contains = (pem: string) => pem.replace(/\s/g, "").includes(block);
  return authorities.some(contains) || machineAuthorities().some(contains);
}
