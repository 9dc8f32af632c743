import { once } from "node:events";
import type { TLSSocket } from "node:tls";
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { Endpoint, splitHostPort } from "../../../gossip/endpoint.ts";
import {
  type ClusterKeys,
  EnrolRequestSchema,
  type EnrolResponse,
  type EnrolResponse_Member,
  EnrolResponseSchema,
  type SubnetRequestSchema,
} from "../../../proto/gen/hypercore/v1/member_pb.ts";
import type { Record } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { connectTls } from "../../../runtime/deno/tls_connect.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { FORMATS } from "../../../runtime/lib/formats.ts";
import { formatHostPort, plainAddress } from "../../../runtime/lib/hosts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { HostPort } from "../../config.ts";
import {
  exportedBinding,
  type IdentityProver,
  inRole,
  isSame,
  peerCertificate,
  proveKey,
  transcriptHash,
} from "../peer/handshake/transcript.ts";
import { PROTOCOL } from "../peer/handshake/dial.ts";
import type { Claim } from "../subnets/core/claims.ts";
import { CallBackPorts, isNeeded, type JoinerAddresses, JoinNetworkError } from "./call_back.ts";
import { parseClaim } from "../subnets/subnet_records.ts";
import {
  ENROL_REFUSALS,
  ENROL_TIMEOUT_MS,
  type EnrolRefusal,
  MAX_RESPONSE_BYTES,
  readFrame,
  writeFrame,
} from "./enrol_protocol.ts";
import type { KeysId } from "./cluster_keyring.ts";
import { type JoinToken, joinTokenKey } from "./join_token.ts";

/**
 * Timeout of the TCP handshake after a member has redirected this node to the member's advertised address, in
 * milliseconds.
 */
const REDIRECT_CONNECT_MS = 5_000;

/** Keys and records that a member sends to an enrolled node. */
export interface Enrolment {
  keys: ClusterKeys;
  /** Records of members and revoked nodes. */
  records: Record[];
  /** For each member, the nodes that enrolled it. Only sent to a joining node. */
  members: EnrolResponse_Member[];
  /** Subnet assigned to this node. Only sent to a joining node. */
  subnet?: Claim;
  /** Id of the cluster member that answered this node's enrolment request. */
  nodeId: string;
  /** Address of the member that sent the keys and records. */
  address: HostPort;
  /**
   * IP address at which this node asked an existing member to test whether this node's ports are reachable.
   * Set only when this node joins the cluster.
   */
  ownHost?: string;
  /** Warnings about features that will not work because of closed ports, each with the remedy. */
  warnings: string[];
}

/** Thrown if a member refuses to enrol this node. The message contains only the reason. */
export class EnrolError extends Error {
  override readonly name = "EnrolError";

  /**
   * `by` is the id of the member that refused to enrol this node. It is absent if that member was not
   * authenticated.
   */
  constructor(readonly refusal: EnrolRefusal, readonly by?: string) {
    super(ENROL_REFUSALS[refusal]);
  }
}

/**
 * Thrown if a member refuses to enrol this node because it cannot assign a subnet. The message can be shown
 * to the operator as it is.
 */
export class NoSubnetError extends Error {
  override readonly name = "NoSubnetError";
}

/** Thrown if no TCP connection to a member could be opened. */
class ConnectError extends Error {
  override readonly name = "ConnectError";
}

export interface EnrolOptions {
  node: { id: string; name: string; instanceId?: string };
  identity: IdentityProver;
  /** Join token; absent if this node is already a member and only needs the current keys. */
  token?: JoinToken;
  /** This node's requirements for its subnet. Only used with a join token. */
  subnet?: MessageInitShape<typeof SubnetRequestSchema>;
  /**
   * Returns the addresses at which the member should probe this node's ports. `localHost` is the local IP
   * address of the connection to the member. Only used with a join token.
   */
  addressesFor?: (localHost: string) => JoinerAddresses;
  /**
   * Timeout of the TCP handshake, in milliseconds. By default, only the timeout of the whole request applies.
   */
  connectTimeoutMs?: number;
  /** Digest of the member records that this node has; see `memberDigest`. */
  recordsDigest: bigint;
  /** Version and digest of this node's current cluster keys. */
  keysId: KeysId;
  /**
   * Reports whether a node is known as a member. Without a join token, this node accepts the cluster's keys
   * only from a known member.
   */
  isMember: (nodeId: string) => boolean;
  signal: AbortSignal;
}

/**
 * Requests the cluster's keys from a member, with mutual authentication. Both ends prove their identities
 * and, if there is a join token, possession of the token. The proofs are bound to the TLS connection (channel
 * binding).
 *
 * If the member advertises a different address, the request is repeated at the advertised address, so that
 * this node joins over the network that the cluster uses.
 *
 * Throws an {@linkcode EnrolError}, {@linkcode NoSubnetError} or {@linkcode JoinNetworkError} if the member
 * refuses, and other errors if the member cannot be reached or authenticated.
 */
export async function requestEnrolment(address: HostPort, options: EnrolOptions): Promise<Enrolment> {
  const first = await ask(address, options);
  if (!(first instanceof Endpoint)) return first;
  const announced = { host: first.host, port: first.port };
  const second = await ask(announced, { ...options, connectTimeoutMs: REDIRECT_CONNECT_MS }).catch(
    (error) => {
      if (!(error instanceof ConnectError)) throw error;
      throw new JoinNetworkError(
        `the member announces the address ${first}, which this machine cannot reach (${error.message}); ` +
          `connect this machine to that network, or start the member with ${commandLine`--advertise-addr ${
            formatHostPort(address)
          }`}`,
        { cause: error },
      );
    },
  );
  if (second instanceof Endpoint) throw new Error(`it has moved from ${first} to ${second}`);
  return second;
}

/** Sends one enrolment request. Returns an endpoint if the member redirects the request to that endpoint. */
async function ask(address: HostPort, options: EnrolOptions): Promise<Enrolment | Endpoint> {
  const { node, identity, token, subnet, recordsDigest, keysId, addressesFor, signal } = options;
  using deadline = new AbortScope([signal], { timeoutMs: ENROL_TIMEOUT_MS });
  const socket = connectTls({
    ...address,
    rejectUnauthorized: false, // Skip certificate validation. Instead, both ends verify proofs of identity that are bound to this TLS connection.
    minVersion: "TLSv1.3",
    ALPNProtocols: [PROTOCOL.enrolment],
    // A random server name, so that TLS never resumes a session that it had with another node.
    servername: `${crypto.randomUUID()}.hypercore.internal`,
  });
  socket.on("error", () => {}); // Prevent a crash on a later socket error. `once` handles errors only until the connection is open.
  try {
    await secured(socket, address, { connectTimeoutMs: options.connectTimeoutMs, signal: deadline.signal });
    const serverCertificate = peerCertificate(socket);
    if (socket.alpnProtocol !== PROTOCOL.enrolment || serverCertificate === undefined) {
      throw new Error("it does not accept requests to join");
    }
    const transcript = transcriptHash(exportedBinding(socket, { role: "client", serverCertificate }));
    const key = token && joinTokenKey(token);
    const own = addressesFor?.(plainAddress(socket.localAddress ?? ""));
    using ports = own && new CallBackPorts(own, transcript);
    const request: MessageInitShape<typeof EnrolRequestSchema> = {
      protocol: FORMATS.protocol,
      nodeId: node.id,
      nodeName: node.name,
      instanceId: node.instanceId,
      recordsDigest,
      subnet,
      ...ports && { callBack: ports.request, dialed: formatHostPort(address) },
      keysVersion: keysId.version,
      keysDigest: keysId.digest,
      identity: identity.prove(inRole("client", transcript)),
      ...token !== undefined && { tokenId: token.id, tokenProof: proveKey(key!, "client", transcript) },
    };
    writeFrame(socket, toBinary(EnrolRequestSchema, create(EnrolRequestSchema, request)));
    const bytes = await readFrame(socket, { maxBytes: MAX_RESPONSE_BYTES, signal: deadline.signal });
    const response = fromBinary(EnrolResponseSchema, bytes);
    authenticate(response, { ...options, transcript });
    const { keys, records, members, nodeId, closedPorts, seenHost } = response;
    if (response.subnetError !== "") throw new NoSubnetError(response.subnetError);
    if (ports && response.redirect !== "") return parseRedirect(response.redirect);
    if (ports && closedPorts.some(isNeeded)) {
      throw new JoinNetworkError(ports.describeRefusal(closedPorts, seenHost));
    }
    if (keys === undefined) throw new Error("it has sent no keys");
    const warnings = ports?.describeWarnings(closedPorts) ?? [];
    const claim = response.subnet && parseClaim(response.subnet);
    return { keys, records, members, nodeId, address, subnet: claim, ownHost: own?.announced.host, warnings };
  } finally {
    socket.destroy();
  }
}

/**
 * Error codes of `connect` if there is no route to the host, or if IPv6 is turned off. Deno reports the
 * latter as EINVAL.
 */
const NO_ROUTE = ["ENETUNREACH", "EADDRNOTAVAIL", "EINVAL"];

/** Waits for the TCP and TLS handshakes. Throws a {@linkcode ConnectError} if the TCP handshake fails. */
async function secured(
  socket: TLSSocket,
  { host }: HostPort,
  { connectTimeoutMs, signal }: Pick<EnrolOptions, "connectTimeoutMs" | "signal">,
): Promise<void> {
  using scope = new AbortScope([signal], { timeoutMs: connectTimeoutMs, ignoresStalls: true });
  await once(socket, "connect", { signal: scope.signal }).catch((cause) => {
    const noRoute = `this machine has no route to it over IPv${host.includes(":") ? 6 : 4}`;
    const reason = NO_ROUTE.includes(cause?.code) ? noRoute : reasonOf(cause);
    throw new ConnectError(scope.signal.aborted ? "it does not respond" : reason, { cause });
  });
  await once(socket, "secureConnect", { signal });
}

/** Throws if the response is a refusal, or if the sender cannot prove that it is a member. */
function authenticate(
  response: EnrolResponse,
  { identity, token, isMember, transcript }: EnrolOptions & { transcript: Uint8Array },
): void {
  const proof = { bytes: inRole("server", transcript), proof: response.identity };
  const isIdentified = response.identity.length > 0 && identity.check(response.nodeId, proof);
  if (response.refusal !== "") throw refusalOf(response, isIdentified);
  const isProved = token === undefined
    ? isMember(response.nodeId)
    : isSame(response.tokenProof, proveKey(joinTokenKey(token), "server", transcript));
  if (!isProved || !isIdentified) throw new Error("it could not prove that it is a member of the cluster");
}

function parseRedirect(text: string): Endpoint {
  const parts = splitHostPort(text, 0);
  const endpoint = parts && Endpoint.parse(parts.host, parts.port);
  if (endpoint === undefined) throw new Error("it announces an invalid address");
  return endpoint;
}

function refusalOf({ refusal, nodeId }: EnrolResponse, isIdentified: boolean): Error {
  return refusal in ENROL_REFUSALS
    ? new EnrolError(refusal as EnrolRefusal, isIdentified ? nodeId : undefined)
    : new Error(`it refused: ${refusal.slice(0, 40)}`);
}
