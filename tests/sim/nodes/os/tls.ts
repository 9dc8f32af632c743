/**
 * A stand-in for TLS that encrypts nothing, because the real one draws its own randomness. In one round trip it agrees on what the
 * agent's handshake builds on: a protocol, the server's certificate, and keying material.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { EventEmitter } from "node:events";
import tls from "node:tls";
import { Socket } from "./sockets.ts";

/** First byte of a TLS connection, by which the agent tells it from gossip. */
const HANDSHAKE = "\x16";

/** Replaces the functions of `node:tls` that open connections. */
export function installTls(): void {
  Object.assign(tls, { connect, createServer });
}

function connect(options: { host: string; port: number; ALPNProtocols: string[] }): Socket {
  const socket = Socket.connect(options), [protocol] = options.ALPNProtocols, nonce = crypto.randomUUID();
  socket.once("connect", () => socket.write([HANDSHAKE, protocol, nonce].join(" ")));
  socket.intercept = (raw) =>
    Object.assign(socket, sessionOf(protocol, nonce), { getPeerCertificate: () => ({ raw }) }).emit(
      "secureConnect",
    );
  return socket;
}

function createServer({ cert }: { cert: string }): EventEmitter {
  const server = new EventEmitter(), der = Buffer.from(cert.replace(/-----.*-----/g, ""), "base64");
  return server.on("connection", (socket: Socket) => {
    const [, protocol, nonce] = String(socket.read()).split(" ");
    socket.write(der);
    server.emit("secureConnection", Object.assign(socket, sessionOf(protocol, nonce)));
  });
}

function sessionOf(alpnProtocol: string, nonce: string) {
  const material = () => Buffer.from(nonce.replaceAll("-", ""));
  return { alpnProtocol, getFinished: material, getPeerFinished: material };
}
