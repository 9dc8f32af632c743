import { nodeModule } from "../../../runtime/deno/modules.ts";
import { connectTls } from "../../../runtime/deno/tls_connect.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { connectTcp } from "../../../runtime/lib/tcp.ts";
import type { Closer } from "../io/closer.ts";
import type { Handshake, PeerUpstream } from "../types.ts";
import { type BeginHandshake, shakeHands } from "./handshake.ts";
import { HOP_ALPN, HOP_SERVER_NAME, parseFingerprint } from "./protocol.ts";

/** Thrown if another node does not take this one for a member. */
export class MembershipRefused extends Error {
  override readonly name = "MembershipRefused";
}

/** Opens authenticated connections to other nodes' proxies, which accept them in `agent/proxy/hop/listener.ts`. */
export class HopDialer {
  /** Absent until this node has an identity among proxies. */
  beginHandshake?: BeginHandshake;
  readonly #certificates = new Certificates();

  constructor(private readonly closer: Pick<Closer, "end">) {}

  /** Loads the TLS module in advance, so that the first request to another node does not wait for it. */
  prepare(): void {
    nodeModule("node:tls");
  }

  /**
   * Connects to a node with mutual authentication: the node must have its pinned certificate, and both prove their
   * membership. Throws {@linkcode MembershipRefused} if the node refuses this one, and an Error with the reason for all other failures.
   */
  async dial(peer: PeerUpstream, signal: AbortSignal): Promise<Deno.TlsConn> {
    const { beginHandshake } = this;
    if (!beginHandshake) throw new Error("this node's proxy has no credentials for other nodes yet");
    const fingerprint = parseFingerprint(peer.fingerprint);
    if (!fingerprint) throw new Error("the pinned fingerprint is malformed");
    const { hostname, port } = peer;
    const certificate = this.#certificates.get(fingerprint) ??
      await this.#learnCertificate({ hostname, port, fingerprint }, signal);
    const tcp = await connectTcp({ hostname, port, autoSelectFamily: false, signal });
    let conn: Deno.Conn = tcp;
    try {
      tcp.setNoDelay(true);
      const secure = conn = await Deno.startTls(tcp, {
        hostname: HOP_SERVER_NAME,
        caCerts: [certificate],
        alpnProtocols: [HOP_ALPN],
      });
      const begin = () => beginHandshake({ role: "client", fingerprint, peerId: peer.node });
      await untilAborted(proveMembership(secure, { peer, begin }), signal);
      return secure;
    } catch (error) {
      this.closer.end(conn); // the handshake may be pending
      throw error;
    }
  }

  /**
   * Fetches a node's certificate in a separate TLS handshake, because `Deno.startTls` needs it to verify the
   * node.
   */
  async #learnCertificate(
    { hostname, port, fingerprint }: { hostname: string; port: number; fingerprint: string },
    signal: AbortSignal,
  ): Promise<string> {
    const socket = connectTls({
      host: hostname,
      port,
      servername: HOP_SERVER_NAME,
      ALPNProtocols: [HOP_ALPN],
      rejectUnauthorized: false, // the fingerprint is compared below
    });
    try {
      await nodeModule("node:events").once(socket, "secureConnect", { signal });
      return this.#certificates.learn(fingerprint, socket.getPeerCertificate().raw);
    } finally {
      socket.on("error", () => {}); // the socket is no longer used
      socket.destroy();
    }
  }
}

/** Performs the client's side of the handshake. Throws an Error with the reason if it fails. */
async function proveMembership(
  conn: Deno.TlsConn,
  { peer, begin }: { peer: PeerUpstream; begin: () => Handshake & Disposable },
): Promise<void> {
  const { alpnProtocol } = await conn.handshake();
  if (alpnProtocol !== HOP_ALPN) {
    const host = peer.hostname.includes(":") ? `[${peer.hostname}]` : peer.hostname;
    throw new Error(`${host}:${peer.port} is not a Hypercore proxy port`);
  }
  using handshake = begin();
  const end = await shakeHands(conn, handshake);
  if (end.kind === "closed") throw new Error("the node closed the connection in the handshake");
  if (end.kind === "failed") {
    throw end.by === "peer" ? new MembershipRefused(end.reason) : new Error(end.reason);
  }
}

/**
 * Maximum number of cached certificates of other nodes. At the limit the oldest is evicted; it is fetched
 * again when needed.
 */
export const MAX_CERTIFICATES = 4_096;

/** Cache of other nodes' certificates, by fingerprint. */
export class Certificates {
  readonly #pem = new Map<string, string>();

  /** Returns a certificate as PEM; undefined if it is not cached. */
  get(fingerprint: string): string | undefined {
    return this.#pem.get(fingerprint);
  }

  /** Caches a DER certificate and returns it as PEM. Throws an Error if the fingerprint does not match. */
  learn(fingerprint: string, der: Uint8Array | undefined): string {
    if (!der || nodeModule("node:crypto").createHash("sha256").update(der).digest("hex") !== fingerprint) {
      throw new Error("the node's certificate does not match the pinned one");
    }
    const lines = der.toBase64().match(/.{1,64}/g)!.join("\n");
    const pem = `-----BEGIN CERTIFICATE-----\n${lines}\n-----END CERTIFICATE-----\n`;
    if (this.#pem.size >= MAX_CERTIFICATES) this.#pem.delete(this.#pem.keys().next().value!);
    this.#pem.set(fingerprint, pem);
    return pem;
  }
}
