/**
 * Checks the signatures on a server's certificates. `node:tls` of Deno 2.9 is not enough for that: it checks no
 * signature, of a chain or of the handshake, if its verifier cannot parse a certificate. A certificate that is
 * exactly as a trusted key has signed it can be parsed, so these checks make Deno's own complete.
 *
 * Remove when `node:tls` rejects each certificate that `fetch` cannot parse.
 *
 * @module
 */
import { X509Certificate } from "node:crypto";
import type { DetailedPeerCertificate, TLSSocket } from "node:tls";
import { PEM_CERTIFICATE } from "../../../runtime/deno/machine_authorities.ts";
import { pem } from "../../cluster/peer/certificate.ts";
import { pinOf } from "./key_pin.ts";

/** Number of a server's certificates that are considered. */
const MAX_CHAIN = 10;
const SEQUENCE = 0x30;
const BIT_STRING = 0x03;
/** The field with which the signed part of an X.509 v3 certificate begins, in hex. */
const VERSION_3 = "a003020102";

/** Returns the certificates that a server has sent, in DER format, beginning with its own. */
export function chainOf(socket: TLSSocket): Uint8Array[] {
  const chain = new Set<DetailedPeerCertificate>();
  let certificate = socket.getPeerCertificate(true);
  while (certificate?.raw !== undefined && !chain.has(certificate) && chain.size < MAX_CHAIN) {
    chain.add(certificate);
    certificate = certificate.issuerCertificate;
  }
  return Array.from(chain, ({ raw }) => new Uint8Array(raw));
}

/** Reports whether a server's certificate has the key with this pin, and is signed with it. */
export function isSignedByPin([der]: readonly Uint8Array[], pin: string): boolean {
  if (der === undefined || !isStrictlyEncoded(der)) return false;
  const certificate = parse(der);
  return pinOf(certificate.publicKey) === pin && certificate.verify(certificate.publicKey);
}

/**
 * Reports whether signatures lead from a server's certificate to one of `authorities`, which are texts in PEM
 * format. Names, dates and constraints are left to the TLS client.
 */
export function isSignedByAuthority(chain: readonly Uint8Array[], authorities: readonly string[]): boolean {
  if (chain.length === 0 || !isStrictlyEncoded(chain[0])) return false;
  // The TLS client checks the constraints of an intermediate certificate only if it can parse that certificate.
  const [own, ...sent] = chain.filter(isStrictlyEncoded).map(parse);
  const trusted = authorities.flatMap((text) => text.match(PEM_CERTIFICATE) ?? [])
    .map((text) => new X509Certificate(text));
  const reached = new Set([own]);
  for (const certificate of reached) {
    const hasSigned = (issuer: X509Certificate) =>
      issuer.subject === certificate.issuer && certificate.verify(issuer.publicKey);
    if (trusted.some((each) => each.fingerprint256 === certificate.fingerprint256 || hasSigned(each))) {
      return true;
    }
    for (const issuer of sent.filter((each) => each.ca && hasSigned(each))) reached.add(issuer);
  }
  return false;
}

/** Passes the certificate as PEM, because `X509Certificate` guesses the format of bytes. */
function parse(der: Uint8Array): X509Certificate {
  return new X509Certificate(pem("CERTIFICATE", der));
}

/** Reports whether a certificate is X.509 v3, and whether the bytes around its signed part are exactly those of DER. */
function isStrictlyEncoded(der: Uint8Array): boolean {
  const whole = split(der, SEQUENCE);
  const signed = whole && split(whole.content, SEQUENCE);
  const algorithm = signed && split(signed.rest, SEQUENCE);
  const signature = algorithm && split(algorithm.rest, BIT_STRING);
  if (!whole || !signed || !signature) return false;
  const hasWholeBytes = signature.content[0] === 0;
  return whole.rest.length === 0 && signature.rest.length === 0 && hasWholeBytes &&
    signed.content.subarray(0, VERSION_3.length / 2).toHex() === VERSION_3;
}

/** Splits off the first element. Returns undefined unless it has this tag, and a length below 64 KiB in its shortest form. */
function split(der: Uint8Array, tag: number): { content: Uint8Array; rest: Uint8Array } | undefined {
  const lengthBytes = der[1] < 0x80 ? 0 : der[1] - 0x80;
  const start = 2 + lengthBytes;
  const length = lengthBytes === 0
    ? der[1]
    : der.subarray(2, start).reduce((sum, byte) => sum * 256 + byte, 0);
  const shortest = length < 0x80 ? 0 : length < 0x100 ? 1 : 2;
  if (der[0] !== tag || lengthBytes !== shortest || start + length > der.length) return undefined;
  return { content: der.subarray(start, start + length), rest: der.subarray(start + length) };
}
