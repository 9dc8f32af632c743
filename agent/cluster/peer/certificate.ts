import { X509Certificate } from "node:crypto";
import { fingerprintOf } from "./handshake/transcript.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { makeDirectory, requirePrivate, writeAtomically } from "../../../runtime/lib/files.ts";

/**
 * Name of a PEM file in the data directory. It contains this node's certificate for connections between nodes, and the private key.
 */
export const CERTIFICATE_FILE = "peer.pem";
/**
 * Name of the PEM file with the proxy's certificate and private key. The proxy must not get the node's own
 * key, which also protects volume and image data between nodes.
 */
export const PROXY_CERTIFICATE_FILE = "proxy.pem";
const YEAR_MS = 365 * 86_400_000;
/**
 * Validity period of a certificate, in milliseconds. Peers pin certificates and ignore the dates, but some
 * TLS stacks check them. The period is long because clocks may be wrong by years.
 */
export const VALIDITY_MS = 20 * YEAR_MS;
/**
 * Remaining validity below which the certificate is renewed, in milliseconds. Checked only when the agent starts, because no
 * connection uses the certificate then.
 */
export const RENEW_WITHIN_MS = 10 * YEAR_MS;
/**
 * Earliest plausible time, in milliseconds since the Unix epoch. A clock that shows an earlier time is
 * considered wrong.
 */
export const EARLIEST_NOW_MS = Date.UTC(2026, 0, 1);
/** Start of every certificate's validity, in milliseconds since the Unix epoch. */
export const NOT_BEFORE_MS = Date.UTC(2000, 0, 1);
/**
 * DNS name in the certificate that each node uses for connections between nodes. No public CA issues
 * certificates for this name.
 */
export const SERVER_NAME = "node.hypercore.internal";
/** Maximum size of {@linkcode CERTIFICATE_FILE}, in bytes. */
const MAX_FILE_BYTES = 64 * 1024;

/** Certificate of this node for connections between nodes. */
export interface PeerCertificate {
  /** The certificate in DER format. */
  der: Uint8Array;
  certPem: string;
  keyPem: string;
  /**
   * SHA-256 of the DER-encoded certificate, in base64url without padding. Published in the gossip tag `fp`.
   */
  fingerprint: string;
  notAfterMs: number;
}

/**
 * Loads this node's certificate from the data directory. Creates it with mode 0600 at the first start, and replaces it if it
 * is damaged or expires within {@linkcode RENEW_WITHIN_MS}. If several processes create it concurrently, all of them get the same certificate.
 * Throws an Error that names the file.
 */
export async function loadPeerCertificate(
  dataDir: string,
  { nowMs, file = CERTIFICATE_FILE }: { nowMs: number; file?: string },
): Promise<PeerCertificate> {
  const path = `${dataDir}/${file}`;
  try {
    const current = await read(path);
    if (current !== undefined && current.notAfterMs - nowMs >= RENEW_WITHIN_MS) return current;
    return await write(dataDir, { path, nowMs, replaces: current !== undefined });
  } catch (error) {
    const reason = reasonOf(error);
    throw new Error(`Cannot load the node's certificate "${path}": ${reason}`, { cause: error });
  }
}

async function read(path: string): Promise<PeerCertificate | undefined> {
  let text: string;
  try {
    const { mode, size } = await Deno.lstat(path);
    requirePrivate({ mode });
    if (size > MAX_FILE_BYTES) throw new Error(`it has ${size} bytes, the limit is ${MAX_FILE_BYTES}`);
    text = await Deno.readTextFile(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
  try {
    return parse(text);
  } catch {
    await Deno.remove(path); // The damaged certificate file can be replaced safely. Peers learn the new certificate's fingerprint by gossip, as they do after a renewal.
  }
}

function parse(text: string): PeerCertificate {
  const certPem = block(text, "CERTIFICATE");
  const keyPem = block(text, "PRIVATE KEY");
  const certificate = new X509Certificate(certPem);
  const der = new Uint8Array(certificate.raw);
  return {
    der,
    certPem,
    keyPem,
    fingerprint: fingerprintOf(der),
    notAfterMs: Date.parse(certificate.validTo),
  };
}

function block(text: string, label: string): string {
  const match = new RegExp(`-----BEGIN ${label}-----[\\s\\S]+?-----END ${label}-----`).exec(text);
  if (match === null) throw new Error(`it has no ${label}`);
  return `${match[0]}\n`;
}

/**
 * Creates and stores a certificate. At the first start, a concurrent process may already have stored one; if so, returns that
 * certificate instead.
 */
async function write(
  dataDir: string,
  { path, nowMs, replaces }: { path: string; nowMs: number; replaces: boolean },
): Promise<PeerCertificate> {
  // Imported on demand, because a new certificate is rarely needed.
  const { makeCertificate, makeKey } = await import("./make_certificate.ts");
  const key = makeKey();
  const certificate = makeCertificate({
    key,
    names: [SERVER_NAME],
    notBefore: new Date(NOT_BEFORE_MS),
    notAfter: new Date(Math.max(nowMs, EARLIEST_NOW_MS) + VALIDITY_MS),
  });
  const text = pem("CERTIFICATE", certificate) + pem("PRIVATE KEY", key);
  await makeDirectory(dataDir);
  try {
    await writeAtomically(path, text, { createNew: !replaces });
    return parse(text);
  } catch (error) {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
    const winner = await read(path);
    if (winner === undefined) throw error;
    return winner;
  }
}

/** Formats DER as PEM. */
export function pem(label: string, der: Uint8Array): string {
  const lines = der.toBase64().match(/.{1,64}/g)!;
  return `-----BEGIN ${label}-----\n${lines.join("\n")}\n-----END ${label}-----\n`;
}
