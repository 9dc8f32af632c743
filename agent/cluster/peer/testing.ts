import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import tls from "node:tls";
import type { ConnectRouter } from "@connectrpc/connect";
import { PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { ByteStreams } from "./byte_streams.ts";
import { loadPeerCertificate, type PeerCertificate } from "./certificate.ts";
import { PeerClients } from "./client.ts";
import { peerCertificate } from "./handshake/transcript.ts";
import { type PeerAddress, PROTOCOL } from "./handshake/dial.ts";
import { PeerKeys } from "./handshake/peer_keys.ts";
import { testIdentity } from "./handshake/test_identity.ts";
import type { PeerLimits } from "./limits.ts";
import type { PeerObservation } from "./metrics.ts";
import { PeerPort } from "./port.ts";
import { PeerServer } from "./server.ts";

/** A cluster key for tests. */
export const TEST_KEY: Uint8Array = new Uint8Array(32).fill(1);

/** Creates the certificate of a new node. */
export async function makePeerCertificate(): Promise<PeerCertificate> {
  const dir = await Deno.makeTempDir({ prefix: "hypercore-peer-" });
  try {
    return await loadPeerCertificate(dir, { nowMs: Date.now() });
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

export interface TestPeerOptions {
  nodeId: string;
  routes?: (router: ConnectRouter) => void;
  /** Cluster keys, the primary first; may be modified while the node runs. */
  clusterKeys?: Uint8Array[];
  certificate?: PeerCertificate;
  host?: string;
  port?: number;
  limits?: Partial<PeerLimits>;
  /** Addresses of the nodes, shared by all nodes of a test. */
  directory?: Map<string, Omit<PeerAddress, "nodeId">>;
}

/** Test node without gossip: port, server and clients on loopback. */
export interface TestPeer extends AsyncDisposable {
  readonly nodeId: string;
  readonly port: PeerPort;
  readonly server: PeerServer;
  readonly peers: PeerClients;
  readonly streams: ByteStreams;
  readonly address: PeerAddress;
  readonly clusterKeys: Uint8Array[];
  readonly seen: PeerObservation[];
}

/** Starts a test node and adds its address to `options.directory`. */
export async function startPeer(options: TestPeerOptions): Promise<TestPeer> {
  const { nodeId, clusterKeys = [TEST_KEY], limits, host = "127.0.0.1", directory = new Map() } = options;
  const certificate = options.certificate ?? await makePeerCertificate();
  const keys = new PeerKeys(() => clusterKeys);
  const identity = testIdentity(nodeId);
  const seen: PeerObservation[] = [];
  const observe = (observation: PeerObservation) => void seen.push(observation);
  await using stack = new AsyncDisposableStack();
  const bind = { host, port: options.port ?? 0 };
  const port = await PeerPort.open({
    bind,
    nodeId,
    certificate,
    keys,
    identity,
    log: silentLog,
    observe,
    limits,
  });
  stack.use(port);
  stack.use(port.transport);
  const server = stack.use(
    new PeerServer({ routes: options.routes ?? (() => {}), keys, log: silentLog, observe, limits }),
  );
  const resolve = (id: string) => directory.get(id);
  const streams = new ByteStreams({ certificate, resolve });
  port.serve({ calls: server, bytes: streams });
  const peers = stack.use(new PeerClients({ nodeId, keys, identity, resolve, observe, limits }));
  const dialHost = host === "::" ? "::1" : host === "0.0.0.0" ? "127.0.0.1" : host;
  const address = {
    host: dialHost,
    port: port.address.port,
    fingerprint: certificate.fingerprint,
  };
  directory.set(nodeId, address);
  const owned = stack.move();
  return {
    nodeId,
    port,
    server,
    peers,
    streams,
    address: { nodeId, ...address },
    clusterKeys,
    seen,
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}

/** Opens a TLS connection to a node's port and accepts any certificate. Does not perform the handshake that authenticates nodes. */
export async function openTls(port: number): Promise<tls.TLSSocket> {
  const socket = tls.connect({
    port,
    host: "127.0.0.1",
    rejectUnauthorized: false,
    ALPNProtocols: [PROTOCOL.calls],
  });
  socket.on("error", () => {});
  await once(socket, "secureConnect");
  assert(peerCertificate(socket));
  return socket;
}

/** Returns the keys of a cluster with {@linkcode TEST_KEY}. */
export function keysOf(): PeerKeys {
  return new PeerKeys(() => [TEST_KEY]);
}

/** Returns routes that call `count` for each call of `Cordon`. */
export function counting(count: () => void) {
  return (router: ConnectRouter) => {
    router.service(PeerService, {
      cordon() {
        count();
        return {};
      },
    });
  };
}

/** Returns the reasons for which a node has refused connections. */
export function refused({ seen }: TestPeer): string[] {
  return seen.flatMap((one) => one.kind === "refused" ? [one.reason] : []);
}

/** Waits for the next turn of the event loop, also under a fake clock. */
export function turn(): Promise<void> {
  return setTimeout(1);
}
