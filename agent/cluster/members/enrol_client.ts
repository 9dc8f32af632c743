import { once } from "node:events";
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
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
import { FORMATS } from "../../../runtime/lib/formats.ts";
import { parseSubnet } from "../../../runtime/network/subnet.ts";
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

/** Keys and records that a member sends to an enrolled node. */
export interface Enrolment {
  keys: ClusterKeys;
  /** Records of members and revoked nodes. */
  records: Record[];
  /** Who enrolled them; only for a node that joins. */
  members: EnrolResponse_Member[];
  /** Subnet of this node; only for a node that joins. */
  subnet?: Claim;
  /** Id of the member that sent the keys and records. */
  nodeId: string;
  /** Address of the member that sent the keys and records. */
  address: HostPort;
}

/** Thrown if a member refuses to enrol this node. The message contains only the reason. */
export class EnrolError extends Error {
  override readonly name = "EnrolError";

  /** `by` is the id of the member that refused; absent if that member was not authenticated. */
  constructor(readonly refusal: EnrolRefusal, readonly by?: string) {
    super(ENROL_REFUSALS[refusal]);
  }
}

/** Thrown if a member does not enrol this node because it has no subnet for it. The message is complete. */
export class NoSubnetError extends Error {
  override readonly name = "NoSubnetError";
}

export interface EnrolOptions {
  node: { id: string; name: string; instanceId?: string };
  identity: IdentityProver;
  /** Join token; absent if this node is already a member and only needs the current keys. */
  token?: JoinToken;
  /** What this node needs of its subnet; only with a token. */
  subnet?: MessageInitShape<typeof SubnetRequestSchema>;
  /** Digest of the member records that this node has; see `memberDigest`. */
  recordsDigest: bigint;
  /** Version and digest of this node's current cluster keys. */
  keysId: KeysId;
  /** Reports whether a node is known as a member. Without a token, keys are accepted only from members. */
  isMember: (nodeId: string) => boolean;
  signal: AbortSignal;
}

/**
 * Requests the cluster's keys from a member, with mutual authentication. Both ends prove their identities and, if there is a join
 * token, possession of the token. The proofs are bound to the TLS connection (channel binding).
 *
 * Throws an {@linkcode EnrolError} or {@linkcode NoSubnetError} if the member refuses, and other
 * errors if it cannot be reached or authenticated.
 */
export async function requestEnrolment(
  address: HostPort,
  { node, identity, token, subnet, recordsDigest, keysId, isMember, signal }: EnrolOptions,
): Promise<Enrolment> {
  const bounds = AbortSignal.any([signal, AbortSignal.timeout(ENROL_TIMEOUT_MS)]);
  const socket = connectTls({
    ...address,
    rejectUnauthorized: false, // both ends prove the token or their identities for this connection
    minVersion: "TLSv1.3",
    ALPNProtocols: [PROTOCOL.enrolment],
    // Different each time, so that TLS never resumes a session with another node.
    servername: `${crypto.randomUUID()}.hypercore.internal`,
  });
  socket.on("error", () => {}); // `once` handles errors only until the connection is open
  try {
    await once(socket, "secureConnect", { signal: bounds });
    const serverCertificate = peerCertificate(socket);
    if (socket.alpnProtocol !== PROTOCOL.enrolment || serverCertificate === undefined) {
      throw new Error("it does not accept requests to join");
    }
    const transcript = transcriptHash(exportedBinding(socket, { role: "client", serverCertificate }));
    const key = token && joinTokenKey(token);
    const request: MessageInitShape<typeof EnrolRequestSchema> = {
      protocol: FORMATS.protocol,
      nodeId: node.id,
      nodeName: node.name,
      instanceId: node.instanceId,
      recordsDigest,
      subnet,
      keysVersion: keysId.version,
      keysDigest: keysId.digest,
      identity: identity.prove(inRole("client", transcript)),
      ...token !== undefined && { tokenId: token.id, tokenProof: proveKey(key!, "client", transcript) },
    };
    writeFrame(socket, toBinary(EnrolRequestSchema, create(EnrolRequestSchema, request)));
    const bytes = await readFrame(socket, { maxBytes: MAX_RESPONSE_BYTES, signal: bounds });
    const response = fromBinary(EnrolResponseSchema, bytes);
    const proof = { bytes: inRole("server", transcript), proof: response.identity };
    const isIdentified = response.identity.length > 0 && identity.check(response.nodeId, proof);
    if (response.refusal !== "") throw refusalOf(response, isIdentified);
    const isProved = key === undefined
      ? isMember(response.nodeId)
      : isSame(response.tokenProof, proveKey(key, "server", transcript));
    if (isProved && isIdentified && response.subnetError !== "") {
      throw new NoSubnetError(response.subnetError);
    }
    if (!isProved || !isIdentified || response.keys === undefined) {
      throw new Error("it could not prove that it is a member of the cluster");
    }
    const { keys, records, members, nodeId } = response;
    const claim = response.subnet &&
      { cidr: parseSubnet(response.subnet.cidr).cidr, sinceMs: Number(response.subnet.sinceMs) };
    return { keys, records, members, nodeId, address, subnet: claim };
  } finally {
    socket.destroy();
  }
}

function refusalOf({ refusal, nodeId }: EnrolResponse, isIdentified: boolean): Error {
  return refusal in ENROL_REFUSALS
    ? new EnrolError(refusal as EnrolRefusal, isIdentified ? nodeId : undefined)
    : new Error(`it refused: ${refusal.slice(0, 40)}`);
}
