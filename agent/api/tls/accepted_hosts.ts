import { X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import { isHostName } from "../../../runtime/lib/hosts.ts";
import type { AgentConfig } from "../../config.ts";
import { isWildcard } from "./own_certificate.ts";

type Config = Pick<AgentConfig, "nodeName" | "grpcBindAddr" | "httpBindAddr" | "entry"> & {
  cluster: Pick<AgentConfig["cluster"], "advertise">;
};

/**
 * The names and addresses that the API accepts in the Host header. The operator has chosen all of them, so a foreign
 * web page cannot reach the API by pointing its own name at this machine (DNS rebinding).
 */
export class AcceptedHosts {
  readonly #config: Config;
  /** The certificate that each port presents. The ports reload it at slightly different times. */
  readonly #certificates = new Map<string, X509Certificate>();
  #names: ReadonlySet<string> = new Set();

  constructor(config: Config) {
    this.#config = config;
  }

  /** Sets the names that can change while the agent runs. Interfaces count only if a port listens on all of them. */
  update(
    { baseDomain, interfaceAddresses }: { baseDomain: string; interfaceAddresses: readonly string[] },
  ): void {
    const { nodeName, grpcBindAddr, httpBindAddr, cluster: { advertise }, entry } = this.#config;
    const bindHosts = [grpcBindAddr.host, httpBindAddr.host];
    const names = [
      nodeName,
      baseDomain,
      ...bindHosts,
      ...bindHosts.some(isWildcard) ? interfaceAddresses : [],
      ...advertise ? [advertise.host] : [],
      ...entry?.addresses ?? [],
    ];
    this.#names = new Set(names.map((name) => name.toLowerCase()));
  }

  /** Accepts the names in a port's certificate, instead of those in its previous one. `chain` is in PEM. */
  setCertificate(port: "grpc" | "http", chain: string): void {
    // The file may contain the key before the certificate.
    const first = chain.slice(chain.indexOf("-----BEGIN CERTIFICATE-----"));
    this.#certificates.set(port, new X509Certificate(first));
  }

  /** Whether a host is accepted. `host` is in lower case, without port and brackets. */
  has(host: string): boolean {
    return this.#names.has(host) ||
      this.#certificates.values().some((certificate) =>
        isIP(host) === 0 ? isHostName(host) && hasName(certificate, host) : certificate.checkIP(host)
      );
  }
}

/** Matches a host name as a TLS client does. Deno's `checkHost` knows neither wildcards nor upper case. */
function hasName(certificate: X509Certificate, host: string): boolean {
  return checkServerIdentity(host, certificate.toLegacyObject()) === undefined;
}
