import { Buffer } from "node:buffer";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, makeDirectory, writeAtomically } from "../../../runtime/lib/files.ts";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import type { AgentConfig, TlsFiles } from "../../config.ts";
import { EARLIEST_NOW_MS, NOT_BEFORE_MS, pem } from "../../cluster/peer/certificate.ts";
import type { CertificateContent } from "../../cluster/peer/make_certificate.ts";
import type { RecordVersion } from "../../cluster/records/core/record.ts";
import { NO_VERSION, type Records } from "../../cluster/records/records.ts";
import { API_CERT_FILE, pinOf } from "./key_pin.ts";

export const API_KEY_FILE = "api-key.pem";
/** The CA that verifies the APIs of all nodes, for clients such as Prometheus that cannot pin a key. */
export const API_CA_FILE = "api-ca.pem";
/** The certificates that the API presents. */
const API_CHAIN_FILE = "api-chain.pem";
const CA_NAME = "Hypercore API";
const YEAR_MS = 365 * 86_400_000;
/** Validity period of the self-signed certificate, in milliseconds. */
const VALIDITY_MS = 10 * YEAR_MS;
/** Host name and addresses with which clients on this node connect to the API. */
const LOCAL_NAMES = ["localhost", "127.0.0.1", "::1"];

export interface ApiCertificate extends TlsFiles {
  /** Whether the certificate is self-signed, created by the agent. */
  isOwn: boolean;
}

export interface ApiCertificateOptions {
  /** Address at which clients and other nodes reach this node. */
  address: string;
  key: Pick<ApiKey, "get">;
  nowMs: number;
}

/**
 * Returns the certificate for the gRPC and HTTP APIs:
 * - the operator's certificate, if one is configured
 * - otherwise undefined (no TLS), if `insecure` is set or both APIs listen on loopback
 * - otherwise a self-signed certificate
 *
 * Call this function again after the key has changed. Throws an Error with the path of the self-signed certificate if the file
 * cannot be read or created.
 */
export async function apiCertificate(
  config: Pick<
    AgentConfig,
    "apiTls" | "insecure" | "grpcBindAddr" | "httpBindAddr" | "dataDir" | "nodeName" | "entry"
  >,
  { address, key, nowMs }: ApiCertificateOptions,
): Promise<ApiCertificate | undefined> {
  const { apiTls, insecure, dataDir, nodeName } = config;
  const certFile = `${dataDir}/${API_CERT_FILE}`;
  const keyFile = `${dataDir}/${API_KEY_FILE}`;
  const hosts = [config.grpcBindAddr.host, config.httpBindAddr.host];
  if (apiTls !== undefined || insecure || hosts.every(isLoopback)) {
    for (const file of [API_CERT_FILE, API_CHAIN_FILE, API_CA_FILE]) {
      await Deno.remove(`${dataDir}/${file}`).catch(ignoreMissing);
    }
    return apiTls && { ...apiTls, isOwn: false };
  }
  try {
    const keyPem = pem("PRIVATE KEY", await key.get());
    const addresses = [
      ...hosts.filter((host) => !isWildcard(host)),
      address,
      ...config.entry?.addresses ?? [],
    ];
    const names = new Set([nodeName, ...addresses, ...LOCAL_NAMES]);
    await makeDirectory(dataDir);
    await writeAtomically(keyFile, keyPem);
    const certificate = await readCertificate(certFile);
    if (certificate === undefined || !fits(certificate, { key: keyPem, names, nowMs })) {
      const text = await certificateText({ key: keyPem, names: [...names], nowMs });
      await writeAtomically(certFile, text, { mode: 0o644 });
    }
    await writeChain(dataDir, { key: keyPem, nowMs });
    return { certFile: `${dataDir}/${API_CHAIN_FILE}`, keyFile, isOwn: true };
  } catch (error) {
    const reason = reasonOf(error);
    throw new Error(`Cannot prepare the API's certificate "${certFile}": ${reason}`, { cause: error });
  }
}

/** Whether a listen address stands for all addresses of the machine. */
export function isWildcard(host: string): boolean {
  return host === "0.0.0.0" || host === "::";
}

/** Reports whether a certificate belongs to this key, covers all names, and remains valid for at least another year. */
function fits(
  certificate: X509Certificate,
  { key, names, nowMs }: { key: string; names: Iterable<string>; nowMs: number },
): boolean {
  return Date.parse(certificate.validTo) - nowMs > YEAR_MS &&
    certificate.checkPrivateKey(createPrivateKey(key)) &&
    [...names].every((name) => isIP(name) === 0 ? certificate.checkHost(name) : certificate.checkIP(name));
}

async function readCertificate(path: string): Promise<X509Certificate | undefined> {
  try {
    return new X509Certificate(await Deno.readTextFile(path));
  } catch {
    return undefined; // A missing or damaged certificate is simply created again. Only the key must stay the same, because clients pin it.
  }
}

/**
 * Makes sure that the node's certificate can be verified with the {@linkcode API_CA_FILE} of any node. The
 * certificate stays self-signed, for the clients that trust or pin it directly. The chain adds a cross-signed
 * certificate: one with the same subject and key that the cluster's CA has issued.
 */
async function writeChain(dataDir: string, { key, nowMs }: { key: string; nowMs: number }): Promise<void> {
  const own = await Deno.readTextFile(`${dataDir}/${API_CERT_FILE}`);
  const chain = await Deno.readTextFile(`${dataDir}/${API_CHAIN_FILE}`).catch(ignoreMissing);
  if (chain?.startsWith(own) && await readCertificate(`${dataDir}/${API_CA_FILE}`)) return;
  const issue = (name: string) =>
    certificateText({ key, names: [name], nowMs, authority: { issuer: CA_NAME } });
  const crossSigned = await issue(new X509Certificate(own).subject.replace("CN=", ""));
  await writeAtomically(`${dataDir}/${API_CA_FILE}`, await issue(CA_NAME), { mode: 0o644 });
  await writeAtomically(`${dataDir}/${API_CHAIN_FILE}`, own + crossSigned, { mode: 0o644 });
}

async function certificateText(
  { key, nowMs, ...content }:
    & { key: string; nowMs: number }
    & Pick<CertificateContent, "names" | "authority">,
): Promise<string> {
  // Imported on demand, because a new certificate is rarely needed.
  const { makeCertificate } = await import("../../cluster/peer/make_certificate.ts");
  const der = createPrivateKey(key).export({ type: "pkcs8", format: "der" });
  return pem(
    "CERTIFICATE",
    makeCertificate({
      key: new Uint8Array(der),
      ...content,
      // The validity period is very wide, because the clock of this node or of a client may be wrong by
      // years.
      notBefore: new Date(NOT_BEFORE_MS),
      notAfter: new Date(Math.max(nowMs, EARLIEST_NOW_MS) + VALIDITY_MS),
    }),
  );
}

const KEY = "certificate/api-key";

/**
 * Private key for the self-signed certificates of the agents' APIs. All nodes share it through an encrypted record. API tokens
 * contain the hash of this key (the pin), which is therefore valid for every node of the cluster.
 */
export class ApiKey {
  readonly #records: Pick<Records, "get" | "put" | "open" | "listen">;

  constructor(records: Pick<Records, "get" | "put" | "open" | "listen">) {
    this.#records = records;
  }

  /** Returns the API's private TLS key, as PKCS#8 in DER. Generates the key if the cluster has none yet. */
  async get(): Promise<Uint8Array> {
    const known = this.#records.get(KEY);
    if (known !== undefined) return this.#records.open(known);
    try {
      return await this.#put({ replaces: NO_VERSION });
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "precondition") throw error;
      return await this.get(); // another member has created the API's TLS key at the same time, so use that key
    }
  }

  /** Replaces the API's TLS key with a new one, for example because it may have leaked. */
  async replace(): Promise<void> {
    await this.#put({});
  }

  /** Returns the hash with which clients pin the API's TLS key; see {@linkcode pinOf}. */
  async pin(): Promise<string> {
    const key = Buffer.from(await this.get());
    return pinOf(createPrivateKey({ key, format: "der", type: "pkcs8" }));
  }

  /**
   * Calls `changed` whenever any node replaces the private key of the API's certificate. Returns a function
   * that removes the listener.
   */
  listen(changed: () => void): () => void {
    return this.#records.listen(KEY, ({ value }) => value && changed());
  }

  async #put(options: { replaces?: RecordVersion }): Promise<Uint8Array> {
    // Imported on demand, because a new key is rarely needed.
    const { makeKey } = await import("../../cluster/peer/make_certificate.ts");
    const key = makeKey();
    await this.#records.put(KEY, key, { isSecret: true, ...options });
    return key;
  }
}
