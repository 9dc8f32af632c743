/**
 * The handshake between the proxies of two nodes. TLS has already authenticated the server. Deno's listener
 * cannot verify client certificates, so the client instead signs a challenge with the certificate's private
 * key. See "Forwarded requests" in docs/development/formats.md.
 */

import { nodeModule } from "../../../runtime/deno/modules.ts";
import { byteAt } from "../../../runtime/lib/elements.ts";
import { readExactly, writeAll } from "../../../runtime/lib/streams.ts";
import type { HopCredentials } from "../types.ts";
import { HOP_ALPN } from "./protocol.ts";

const NONCE_BYTES = 32;

/** Thrown if another node does not accept this node as a cluster member. */
export class MembershipRefused extends Error {
  override readonly name = "MembershipRefused";
}

/** The proxy of another node, with the certificate (PEM) by which it was authenticated. */
export interface HopPeer {
  node: string;
  cert: string;
}

type Conn = Pick<Deno.Conn, "read" | "write">;

/**
 * Performs the client side of the handshake with the node `server`. Throws {@linkcode MembershipRefused} if
 * the server rejects this node, and an Error for other failures.
 */
export async function proveMembership(
  conn: Conn,
  { own: { node, certificate, keys: [key] = [] }, server }: { own: HopCredentials; server: string },
): Promise<void> {
  const nonce = newNonce();
  const transcript = transcriptOf({ client: node, server, nonces: [await readField(conn), nonce] });
  const signature = nodeModule("node:crypto").sign("sha256", encode(transcript), certificate.key);
  await writeFields(conn, [encode(node), nonce, signature, macOf(key, `client ${transcript}`)]);
  const refusal = decode(await readField(conn));
  if (refusal !== "") throw new MembershipRefused(refusal);
  if (!isSame(await readField(conn), macOf(key, `server ${transcript}`))) {
    throw new Error("the nodes have different cluster keys");
  }
}

/**
 * Performs the server side of the handshake. Returns the authenticated client, or undefined if the client was
 * rejected. Throws on connection errors.
 */
export async function admitMember(
  conn: Conn,
  { own: { node: server, keys = [] }, certificateOf }: {
    own: HopCredentials;
    certificateOf: (node: string) => Promise<string | undefined>;
  },
): Promise<HopPeer | undefined> {
  const refuse = async (reason: string) => void await writeFields(conn, [encode(reason)]);
  const challenge = newNonce();
  await writeFields(conn, [challenge]);
  const node = decode(await readField(conn));
  const transcript = transcriptOf({ client: node, server, nonces: [challenge, await readField(conn)] });
  const signature = await readField(conn);
  const mac = await readField(conn);
  const cert = await certificateOf(node);
  if (cert === undefined) return refuse("this node is not a member of its cluster");
  if (!isSigned(transcript, { cert, signature })) return refuse("it knows another certificate of this node");
  const key = keys.find((each) => isSame(mac, macOf(each, `client ${transcript}`)));
  if (keys.length > 0 && key === undefined) return refuse("the nodes have different cluster keys");
  await writeFields(conn, [encode(""), macOf(key, `server ${transcript}`)]);
  return { node, cert };
}

/**
 * Returns the text that both sides of the handshake authenticate. The text names the server, so that a server
 * cannot replay a client's proof to another server.
 *
 * The same key also signs TLS handshakes, in which a client of TLS version 1.2 controls the first 32 signed
 * bytes. The fixed prefix is longer than that, so a TLS signature cannot serve as a proof.
 */
function transcriptOf({ client, server, nonces }: { client: string; server: string; nonces: Uint8Array[] }) {
  const purpose = `${HOP_ALPN} proves that a proxy may forward requests`;
  return JSON.stringify([purpose, client, server, ...nonces.map((nonce) => nonce.toHex())]);
}

function isSigned(text: string, { cert, signature }: { cert: string; signature: Uint8Array }): boolean {
  const { verify, X509Certificate } = nodeModule("node:crypto");
  try {
    return verify("sha256", encode(text), new X509Certificate(cert).publicKey, signature);
  } catch {
    return false; // The certificate or the signature is malformed.
  }
}

/** Returns the HMAC of a text, or an empty array if there is no key. */
function macOf(key: string | undefined, text: string): Uint8Array {
  if (key === undefined) return new Uint8Array();
  return nodeModule("node:crypto").createHmac("sha256", Uint8Array.fromHex(key)).update(text).digest();
}

function isSame(a: Uint8Array, b: Uint8Array): boolean {
  return a.length === b.length && nodeModule("node:crypto").timingSafeEqual(a, b);
}

const newNonce = () => crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
const encode = (text: string) => new TextEncoder().encode(text);
const decode = (bytes: Uint8Array) => new TextDecoder().decode(bytes);

/** Writes each field with a one-byte length prefix. */
function writeFields(conn: Conn, fields: readonly Uint8Array[]): Promise<void> {
  return writeAll(conn, Uint8Array.from(fields.flatMap((field) => [field.length, ...field])));
}

/** Reads one length-prefixed field, without reading ahead. */
async function readField(conn: Conn): Promise<Uint8Array> {
  const length = await readExactly(conn, 1);
  const field = length && await readExactly(conn, byteAt(length, 0));
  if (field !== undefined) return field;
  throw new Deno.errors.UnexpectedEof("the node closed the connection in the handshake");
}
