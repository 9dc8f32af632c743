/**
 * Serf for Deno: membership, failure detection, events, queries, key rotation and network coordinates, compatible with hashicorp/serf.
 * The cores (`serf/`, `memberlist/`) are state machines without a clock or sockets; {@linkcode createSerf} connects them to real ones (`net/`).
 * {@linkcode createSerf} has an example, and {@linkcode Serf} documents each call.
 */

import { type Log, silentLog } from "../runtime/lib/log.ts";
import { Keyring } from "./codec/keyring.ts";
import { LIMITS } from "./codec/limits.ts";
import { NO_BYTES } from "./codec/text.ts";
import { Endpoint, splitHostPort } from "./endpoint.ts";
import {
  DEFAULT_EAGER,
  type EagerOptions,
  type MemberlistConfig,
  type MemberlistTiming,
  type Profile,
  PROFILES,
} from "./memberlist/config.ts";
import type { MetricsRegistry } from "./metrics.ts";
import { readKeyring, writeKeyring } from "./net/keyring_file.ts";
import { privateAddress } from "./net/private_address.ts";
import type { Resolver } from "./net/resolve.ts";
import { SnapshotFile } from "./net/snapshot_file.ts";
import { SocketTransport } from "./net/socket_transport.ts";
import { type Clock, systemClock, type Transport } from "./net/transport.ts";
import { type Random, systemRandom } from "./random.ts";
import { Serf } from "./serf.ts";
import { DEFAULT_SERF_CONFIG, type SerfConfig } from "./serf/config.ts";
import type { Address } from "./serf/rejoin.ts";
import { SerfCore } from "./serf/serf_core.ts";

export { type Query, Serf, type SerfListener } from "./serf.ts";
export type { AskOptions, QueryResult } from "./serf.ts";
export type { KeyResult } from "./keys.ts";
export { rotateKey, type Rotation } from "./keys.ts";

export type { ProbeOutcome, SerfEvent } from "./serf/events.ts";
export type { MemberInfo } from "./serf/member.ts";
export { SerfError } from "./serf/queries.ts";
export { type Profile } from "./memberlist/config.ts";
export type { QueryFilter } from "./codec/serf_messages.ts";
export type { MetricsRegistry } from "./metrics.ts";
export { distanceS } from "./serf/coordinates.ts";
export {
  chooseAddress,
  type InterfaceAddress,
  isPrivateIpv4,
  machineAddresses,
  outwardInterface,
  usableAddresses,
} from "./net/private_address.ts";
export { nodeStream } from "./net/node_stream.ts";
export { UnauthenticatedConnections } from "./net/unauthenticated_connections.ts";
export { SocketTransport } from "./net/socket_transport.ts";
export type { ByteStream, Transport } from "./net/transport.ts";
export { type Random, seededRandom, systemRandom } from "./random.ts";
export { Endpoint } from "./endpoint.ts";

/**
 * Creates and starts a gossip node. The node forms its own cluster until it joins an existing one with {@linkcode Serf.join}. If
 * `snapshotFile` exists, the node rejoins the members listed there in the background.
 *
 * @example
 * ```ts
 * import { createSerf } from "./mod.ts";
 * import assert from "node:assert/strict";
 *
 * // Two members on the loopback interface, on free ports.
 * await using alice = await createSerf({ name: "alice", bind: { host: "127.0.0.1", port: 0 } });
 * await using bob = await createSerf({ name: "bob", bind: { host: "127.0.0.1", port: 0 }, tags: { role: "web" } });
 *
 * bob.listen((event) => {
 *   if (event.kind === "query" && event.name === "uptime") bob.respond(event, "5 days");
 * });
 * await bob.join([`127.0.0.1:${alice.local.port}`]);
 *
 * const { responses } = await alice.query("uptime", {
 *   filters: [{ kind: "tag", tag: "role", expr: "^web$" }],
 *   timeoutMs: 500,
 * });
 * const answers = responses.map(({ from, payload }) => `${from}: ${new TextDecoder().decode(payload)}`);
 * assert.deepEqual(answers, ["bob: 5 days"]);
 * ```
 */
export async function createSerf(options: SerfOptions): Promise<Serf> {
  const { log = silentLog, clock = systemClock, random = systemRandom() } = options;
  const { keyringFile } = options;
  const keys = (keyringFile && await readKeyring(keyringFile)) || options.keys || [];
  const snapshot = options.snapshotFile === undefined
    ? undefined
    : await SnapshotFile.read(options.snapshotFile, { rejoinAfterLeave: options.rejoinAfterLeave });
  const config = memberlistConfig(options);
  const keyring = keys.length > 0 ? new Keyring(keys) : undefined;

  await using stack = new AsyncDisposableStack();
  const transport = stack.use(options.transport ?? SocketTransport.bind(options.bind));
  const core = new SerfCore({
    random,
    keyring,
    label: options.label,
    compression: options.compression ?? true,
    serf: { ...DEFAULT_SERF_CONFIG, ...options.serf },
    memberlist: config,
    advertise: advertised(options, transport.local),
    tags: new Map(Object.entries(options.tags ?? {})),
    keyChangeRefusal: options.keyChangeRefusal,
  });
  if (snapshot) core.resume(snapshot.replay.clocks);
  const file = snapshot && options.snapshotFile
    ? SnapshotFile.open({
      path: options.snapshotFile,
      replay: snapshot.replay,
      bytes: snapshot.bytes,
      clock,
      log,
      readClocks: () => core.clocks,
    })
    : undefined;
  const saveKeys = () => {
    if (keyringFile !== undefined && keyring !== undefined) writeKeyring(keyringFile, keyring.keys(), log);
  };
  saveKeys();
  const { metrics, resolver } = options;
  const serf = new Serf({
    core,
    transport,
    clock,
    log,
    random,
    resolver,
    metrics,
    keyring,
    snapshot: file,
    saveKeys,
  });
  stack.move();
  serf.start();
  if (snapshot) {
    const former = formerMembers(snapshot.replay.alive, serf);
    serf.rejoin(former, otherMembers(options.knownAddresses ?? [], former));
  }
  return serf;
}

/**
 * Returns the entries of `knownAddresses` that the snapshot's list of former members does not already
 * contain.
 */
function otherMembers(
  known: NonNullable<SerfOptions["knownAddresses"]>,
  former: readonly Address[],
): Address[] {
  const found = new Set(former.map(({ endpoint }) => endpoint.toString()));
  return known.flatMap(({ host, port }) => {
    const endpoint = Endpoint.parse(host, port);
    return endpoint === undefined || found.has(endpoint.toString()) ? [] : [{ endpoint }];
  });
}

function formerMembers(alive: ReadonlyMap<string, string>, serf: Serf): Address[] {
  const former: Address[] = [];
  for (const [name, text] of alive) {
    const parts = name === serf.name ? undefined : splitHostPort(text, serf.local.port);
    const endpoint = parts && Endpoint.parse(parts.host, parts.port);
    if (endpoint !== undefined) former.push({ name, endpoint });
  }
  return former;
}

function memberlistConfig(options: SerfOptions): MemberlistConfig {
  if (options.name === "" || options.name.length > 128) {
    throw new RangeError(`Cannot use node name "${options.name}": it must have 1 to 128 characters`);
  }
  return {
    ...PROFILES[options.profile ?? "hypercore"],
    ...options.timing,
    name: options.name,
    meta: NO_BYTES,
    vsn: new Uint8Array([1, 5, 2, 2, 5, options.protocol ?? 4]),
    udpBufferBytes: LIMITS.udpBufferBytes,
    eager: options.eager === false ? undefined : options.eager ?? DEFAULT_EAGER,
    deadNodeReclaimMs: 0,
    verifyMoves: true,
    lastCall: options.lastCall !== false,
  };
}

function advertised(options: SerfOptions, local: { host: string; port: number }): Endpoint {
  const isAny = local.host === "0.0.0.0" || local.host === "::";
  const host = options.advertise?.host ?? (isAny ? privateAddress() ?? "127.0.0.1" : local.host);
  const endpoint = Endpoint.parse(host, options.advertise?.port ?? local.port);
  if (endpoint === undefined) throw new RangeError(`Cannot advertise "${host}": it is not an IP address`);
  return endpoint;
}

/** Options for {@linkcode createSerf}. Only `name` and `bind` are required. */
export interface SerfOptions {
  /** Node name, unique in the cluster. */
  name: string;
  /** Address to listen on, UDP and TCP. Port 0 selects a free one; `0.0.0.0` and `::` bind all addresses. */
  bind: { host: string; port: number };
  /**
   * Address announced to other nodes. Default: the bound address or, with `0.0.0.0` and `::`, the address of
   * the interface with the default route.
   */
  advertise?: { host: string; port?: number };
  /** Tags announced to other members, at most 512 bytes when encoded. */
  tags?: Readonly<Record<string, string>>;
  /** Timing profile; `hypercore` by default. */
  profile?: Profile;
  /** Timing values that override those of the profile. */
  timing?: Partial<MemberlistTiming>;
  /** Settings that override those of {@linkcode DEFAULT_SERF_CONFIG}. */
  serf?: Partial<SerfConfig>;
  /**
   * Options for sending new broadcasts immediately instead of at the next gossip interval. Absent: `DEFAULT_EAGER`. False: new
   * broadcasts wait for the interval, as in hashicorp/memberlist.
   */
  eager?: EagerOptions | false;
  /** Keys for gossip encryption, 16, 24 or 32 bytes each, the primary first. Absent or empty: no encryption. */
  keys?: readonly Uint8Array[];
  /**
   * File in which the key ring is persisted, in Serf's format (JSON array of base64). If the file exists, it takes
   * precedence over `keys`.
   */
  keyringFile?: string;
  /**
   * If set, this node refuses the queries that install, use or remove a key, with this text as the error. For applications that
   * distribute keys themselves; see {@linkcode Serf.replaceKeys}.
   */
  keyChangeRefusal?: string;
  /** Label of the cluster, equal on all members. Messages with another label are rejected. */
  label?: string;
  /** Whether to compress messages; true by default. */
  compression?: boolean;
  /**
   * Snapshot file in Serf's format, with the alive members and the Lamport clocks. After a restart, the node rejoins
   * through these members.
   */
  snapshotFile?: string;
  /**
   * Additional member addresses for a restarted node to contact. The snapshot lists only the members that
   * were alive, so it is empty if the node was stopped during a partition.
   */
  knownAddresses?: readonly { host: string; port: number }[];
  /** Whether a restarted node rejoins the members of its snapshot even if it had left the cluster gracefully. False by default. */
  rejoinAfterLeave?: boolean;
  /** Serf protocol version to announce: 4 like Serf's library (the default), or 5 like Serf's agent. */
  protocol?: 4 | 5;
  /** Whether to probe a suspected node once more before declaring it dead; true by default. */
  lastCall?: boolean;
  log?: Log;
  metrics?: MetricsRegistry;
  /** Network transport. Default: UDP and TCP sockets on `bind`. */
  transport?: Transport;
  clock?: Clock;
  random?: Random;
  /** Resolves the names of join addresses. Default: the system resolver. */
  resolver?: Resolver;
}
