import { isIPv6 } from "node:net";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Endpoint } from "../../../gossip/mod.ts";
import { TunnelRecordSchema } from "../../../proto/gen/hypercore/v1/tunnel_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { TUNNEL_KINDS, type TunnelKind } from "../../../runtime/network/tunnel/contract.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import { KEY_BYTES } from "./keys.ts";

/** Key prefix of the records in which nodes announce their tunnel endpoints, followed by the node id. */
export const TUNNEL_PREFIX = "tunnel/";

/** A node's tunnel endpoint; see the message `TunnelRecord`. `publicKey` is base64. */
export interface TunnelEndpoint {
  kind: TunnelKind;
  host: string;
  port: number;
  publicKey: string;
}

/** Encodes a tunnel endpoint as the value of a record. */
export function encodeTunnelEndpoint(end: TunnelEndpoint): Uint8Array {
  const publicKey = Uint8Array.fromBase64(end.publicKey);
  return toBinary(TunnelRecordSchema, create(TunnelRecordSchema, { ...end, publicKey }));
}

/**
 * Parses the tunnel endpoint in a record. Returns undefined if the record is malformed, or was written by a
 * node other than the node that it describes.
 */
export function parseTunnelEndpoint(
  { key, version, value }: Pick<StoredRecord, "key" | "version" | "value">,
): TunnelEndpoint | undefined {
  if (value === undefined || key !== TUNNEL_PREFIX + version.writer) return undefined;
  try {
    const { port, publicKey, ...given } = fromBinary(TunnelRecordSchema, value);
    const kind = TUNNEL_KINDS.find((each) => each === given.kind);
    const host = /^[\da-f.:]+$/.test(given.host) ? Endpoint.parse(given.host, 0)?.host : undefined;
    if (!kind || !host || port < 1 || port > 65_535 || publicKey.length !== KEY_BYTES) return undefined;
    return { kind, host, port, publicKey: publicKey.toBase64() };
  } catch {
    return undefined;
  }
}

/** Reports whether `host` refers to the local machine, whose addresses are `addresses`. */
export function isOnMachine(host: string, addresses: ReadonlySet<string>): boolean {
  return addresses.has(host) || host.startsWith("127.");
}

/**
 * The local side of the tunnel: this node's endpoint, the machine's addresses, and the public keys that are
 * already in use.
 */
export interface LocalTunnelSide {
  end: TunnelEndpoint;
  addresses: ReadonlySet<string>;
  keys: ReadonlySet<string>;
}

/** Returns why this node cannot peer with another node's tunnel endpoint, or undefined if it can. */
export function blockerOf(
  { kind, host, publicKey }: TunnelEndpoint,
  own: LocalTunnelSide,
): string | undefined {
  if (kind !== own.end.kind) return `it uses ${commandLine`--tunnel ${kind}`}, not ${own.end.kind}`;
  if (isOnMachine(host, own.addresses)) return "its address is on the same machine";
  if (kind === "vxlan" && isIPv6(host) !== isIPv6(own.end.host)) return "VXLAN cannot join IPv4 and IPv6";
  if (own.keys.has(publicKey)) return "it announces the key of another node";
}
