import type http2 from "node:http2";
import net, { isIP } from "node:net";
import type { Duplex } from "node:stream";
import tls from "node:tls";
import { machineAuthorities } from "../../../runtime/deno/machine_authorities.ts";
import { opened } from "../../../runtime/deno/tls_connect.ts";
import { bareHost } from "../../../runtime/lib/hosts.ts";
import { chainOf, isSignedByAuthority, isSignedByPin } from "./server_certificates.ts";
import {
  type Http2Call,
  Http2Link,
  type Http2LinkOptions,
  requestOver,
} from "../../../runtime/http2/link.ts";

export interface ApiSessionOptions extends Http2LinkOptions {
  /**
   * Fingerprint of the public key that the server is expected to have. Undefined if the server has no TLS, or
   * must present a certificate from a trusted authority.
   */
  pin?: string;
  /** Certificate of the authority that signed the server's certificate; the system's authorities by default. */
  ca?: string;
  /**
   * Opens the TCP connection below TLS, for example through a proxy. By default, the connection is direct.
   */
  tunnel?: () => Promise<net.Socket>;
  /** The name that a trusted certificate must be valid for; the URL's host by default. */
  certificateName?: string;
  /** Returns the origin of the server that `dial` has connected to, if that can differ from the URL. */
  dialedOrigin?: () => string;
  /** Opens a connection; {@linkcode dialApi} by default. */
  dial?: () => Promise<Duplex>;
}

/**
 * A client's HTTP/2 connection to an API server. Even if the server's key is pinned, a certificate with
 * another key is accepted if the system trusts it, because an operator may have replaced the self-signed
 * certificate. No request is sent before the certificate is verified. Replaces connect-node's session
 * manager; see {@linkcode Http2Link}.
 */
export class ApiSession {
  readonly authority: string;
  readonly #url: URL;
  readonly #options: ApiSessionOptions;
  #link: Promise<Http2Link> | undefined;

  constructor(url: URL, options: ApiSessionOptions) {
    this.authority = url.origin;
    this.#url = url;
    this.#options = options;
  }

  /** Starts a call. Throws an Error with the reason if the connection fails. */
  request(...call: Http2Call): Promise<http2.ClientHttp2Stream> {
    return requestOver(() => this.#connected(), call);
  }

  /** Called by connect-node when data of a response was received. */
  notifyResponseByteRead(stream: http2.ClientHttp2Stream): void {
    void this.#link?.then((link) => link.heard(stream), () => {});
  }

  /** Closes the connection; calls in flight fail. */
  close(): void {
    void this.#link?.then((link) => link.destroy(), () => {}); // Ignore a connection error, which was already reported to the calls.
  }

  async #connected(): Promise<Http2Link> {
    const before = this.#link;
    const current = await before?.catch(() => undefined); // Ignore an error of the previous connection attempt. The API calls that were waiting for it have already received that error.
    if (current?.isOpen) return current;
    // Reconnects, unless a concurrent call has already done so.
    if (this.#link === before) this.#link = this.#connect();
    return await this.#link!;
  }

  async #connect(): Promise<Http2Link> {
    const socket = await (this.#options.dial?.() ?? dialApi(this.#url, this.#options));
    return await Http2Link.connect(
      this.#options.dialedOrigin?.() ?? this.authority,
      () => socket,
      this.#options,
    );
  }
}

type DialOptions = Pick<ApiSessionOptions, "pin" | "ca" | "tunnel" | "certificateName"> & {
  signal?: AbortSignal;
};

/**
 * Opens a connection for HTTP/2 to an API server, and verifies the server's certificate if the URL uses TLS.
 * Throws an Error with the reason on failure.
 */
export async function dialApi(
  url: URL,
  options: DialOptions,
): Promise<net.Socket> {
  const { pin } = options;
  if (url.protocol === "http:") return await openTcp(url);
  if (pin === undefined) return await openVerified(url, options);
  const socket = await openTls(url, options);
  if (isSignedByPin(chainOf(socket), pin)) return socket;
  socket.destroy();
  try {
    return await openVerified(url, options);
  } catch (error) {
    throw new Error(
      "its certificate does not have the expected key, and no trusted authority has signed it; " +
        "check the address and its port",
      {
        cause: error,
      },
    );
  }
}

function openTcp(url: URL): Promise<net.Socket> {
  return opened(net.connect({ host: bareHost(url), port: Number(url.port || 80) }), "connect");
}

/** Opens a TLS connection to a server whose certificate a trusted authority has signed. */
async function openVerified(url: URL, options: DialOptions): Promise<tls.TLSSocket> {
  const { ca } = options;
  const authorities = ca === undefined
    ? [...tls.getCACertificates("default"), ...machineAuthorities()]
    : [ca];
  const socket = await openTls(url, { ...options, authorities });
  if (isSignedByAuthority(chainOf(socket), authorities)) return socket;
  socket.destroy();
  throw new Error("its certificate is not an X.509 v3 certificate that a trusted authority has signed");
}

/** Opens a TLS connection. Without `authorities`, the certificate is not verified, so the caller must check it against the pin. */
async function openTls(
  url: URL,
  { authorities, tunnel, certificateName, signal }: DialOptions & { authorities?: string[] },
): Promise<tls.TLSSocket> {
  const isPinned = authorities === undefined;
  const host = bareHost(url);
  const name = certificateName ?? host;
  // TLS cannot ask a server for the certificate of another IP address.
  if (!isPinned && isIP(name) !== 0 && name !== host) throw new Error(`its certificate is for ${name}`);
  const socket = tls.connect({
    host,
    port: Number(url.port || 443),
    ...(isIP(name) === 0 && { servername: name }),
    ...(tunnel !== undefined && { socket: await tunnel() }),
    ...(!isPinned && { ca: authorities }),
    ALPNProtocols: ["h2"],
    minVersion: "TLSv1.2",
    rejectUnauthorized: !isPinned,
  });
  const cancel = () => socket.destroy(new Error("the attempt was canceled"));
  if (signal?.aborted) queueMicrotask(cancel);
  signal?.addEventListener("abort", cancel);
  return await opened(socket, "secureConnect");
}
