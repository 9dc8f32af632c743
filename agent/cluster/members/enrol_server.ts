import type { TLSSocket } from "node:tls";
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import {
  CallBack_Purpose,
  type ClusterKeysSchema,
  type EnrolRequest,
  EnrolRequestSchema,
  type EnrolResponse,
  EnrolResponseSchema,
} from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { FORMATS } from "../../../runtime/lib/formats.ts";
import { formatHostPort, plainAddress } from "../../../runtime/lib/hosts.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { excerpt } from "../../../runtime/lib/text.ts";
import type { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import type { HostPort } from "../../config.ts";
import {
  exportedBinding,
  type IdentityProver,
  inRole,
  isSame,
  proveKey,
  transcriptHash,
} from "../peer/handshake/transcript.ts";
import type { Instance } from "../peer/instances.ts";
import type { RecordStore } from "../records/records.ts";
import { toWire } from "../records/wire.ts";
import { claimMessage, type SubnetRecords } from "../subnets/subnet_records.ts";
import { callBack, isNeeded } from "./call_back.ts";
import { type EnrolRefusal, MAX_REQUEST_BYTES, readFrame, writeFrame } from "./enrol_protocol.ts";
import type { KeysId } from "./cluster_keyring.ts";
import type { EnrolledNodes, Joiner } from "./enrolled_nodes.ts";
import type { Enrollers } from "./enrollers.ts";
import { memberDigest, memberRecords } from "./member_records.ts";

/** Maximum length of a node name, in characters. */
const MAX_NAME_LENGTH = 128;

type Response = MessageInitShape<typeof EnrolResponseSchema>;
type Findings = Partial<
  Pick<EnrolResponse, "tokenProof" | "subnetError" | "redirect" | "closedPorts" | "seenHost">
>;

/**
 * Access to the address that this node advertises to the cluster, which can change when it admits a new node.
 * In the methods, `reachedAt` is the local IP address to which the new node has connected.
 */
export interface MemberAddress {
  /**
   * Returns the address that this node would advertise after admitting a new member that connected to its
   * local address `reachedAt`. Changes nothing.
   */
  after(reachedAt: string): HostPort;
  /**
   * Runs `enrol`, which tries to admit a node that connected to this node's address `reachedAt`. Returns
   * whether the node was admitted. If so, this node advertises the address `after(reachedAt)` from then on.
   */
  during(reachedAt: string, enrol: () => Promise<boolean>): Promise<boolean>;
}

/** The connection that carries an enrolment request, as the member sees it. */
interface Connection {
  transcript: Uint8Array;
  /** `host` is the remote IP address, and `reachedAt` is the local IP address. */
  host: string;
  reachedAt: string;
  signal: AbortSignal;
}

export interface EnrolServerOptions {
  nodeId: string;
  identity: IdentityProver;
  enrolled: Pick<EnrolledNodes, "isDenied" | "isMember" | "redeem" | "provedKey" | "hasUseFor">;
  prober: Pick<PortProber, "probe">;
  subnets: SubnetRecords;
  /** Returns the cluster's current keys; undefined if the cluster has no secret. */
  keys: () => MessageInitShape<typeof ClusterKeysSchema> | undefined;
  /**
   * Called when a member requests the current keys. `keys` identifies the keys that the member already has, which can be newer than
   * those of this node.
   */
  onOtherKeys: (nodeId: string, keys: KeysId) => void;
  /** Returns whether another agent with the same node identity is known to be running. */
  isClone: (instance: Instance) => Promise<boolean>;
  enrollers: Pick<Enrollers, "all">;
  /** Contains the records of members and revoked nodes. */
  records: Pick<RecordStore, "table">;
  log: Log;
}

/** Enrols nodes that have a join token, and sends the current keys to members that were offline. */
export class EnrolServer {
  /** The address that this node advertises. Undefined until gossip has started. */
  ownAddress: MemberAddress | undefined;
  readonly #options: EnrolServerOptions;

  constructor(options: EnrolServerOptions) {
    this.#options = options;
  }

  /** Handles the enrolment request on a connection. `certificate` is this node's TLS certificate in DER format. Never rejects. */
  async take(
    socket: TLSSocket,
    { certificate, signal }: { certificate: Uint8Array; signal: AbortSignal },
  ): Promise<void> {
    try {
      const binding = exportedBinding(socket, { role: "server", serverCertificate: certificate });
      const bytes = await readFrame(socket, { maxBytes: MAX_REQUEST_BYTES, signal });
      const response = await this.#answer(fromBinary(EnrolRequestSchema, bytes), {
        transcript: transcriptHash(binding),
        host: plainAddress(socket.remoteAddress ?? ""),
        reachedAt: plainAddress(socket.localAddress ?? ""),
        signal,
      });
      writeFrame(socket, toBinary(EnrolResponseSchema, create(EnrolResponseSchema, response)));
      socket.end();
    } catch (error) {
      this.#options.log.debug("rejected a request to join the cluster", { reason: reasonOf(error) });
      socket.destroy();
    }
  }

  async #answer(request: EnrolRequest, connection: Connection): Promise<Response> {
    const { transcript, host } = connection;
    const { nodeId, identity, keys, enrollers, records, subnets, log } = this.#options;
    const joiner = { id: printable(request.nodeId), name: printable(request.nodeName) };
    const refuse = (refusal: EnrolRefusal) => {
      // An enrolment request without a join token is a routine check for new keys, so log its refusal only at
      // debug level.
      const level = request.tokenId === "" ? "debug" : "warn";
      log[level]("rejected a node that wants to join", {
        node: joiner.name,
        id: joiner.id,
        reason: refusal,
      });
      return { ...own, refusal };
    };
    const own = { nodeId, identity: identity.prove(inRole("server", transcript)) };
    if (request.protocol !== FORMATS.protocol) return refuse("version");
    const proof = { bytes: inRole("client", transcript), proof: request.identity };
    if (!identity.check(joiner.id, proof)) return refuse("identity");
    if (keys() === undefined) return refuse("no-secret");
    const admission = await this.#admit(joiner, request, connection);
    if (typeof admission === "string") return refuse(admission);
    if (!admission.isAdmitted) return { ...own, ...admission.response };
    if (request.tokenId === "") {
      if (await this.#options.isClone({ nodeId: joiner.id, id: request.instanceId, host })) {
        return refuse("clone");
      }
      this.#options.onOtherKeys(joiner.id, { version: request.keysVersion, digest: request.keysDigest });
    }
    const claim = request.tokenId === "" ? undefined : subnets.claims.get(joiner.id);
    return {
      ...own,
      ...admission.response,
      subnet: claim && claimMessage(claim),
      keys: keys(),
      records: [
        ...request.recordsDigest === memberDigest(records) ? [] : memberRecords(records),
        ...claim === undefined ? [] : subnets.recordsFor(joiner.id).map(toWire),
      ],
      members: request.tokenId === "" ? [] : enrollers.all,
    };
  }

  /**
   * Decides whether a node may receive the cluster's keys. Returns either the reason for a refusal or fields
   * for the response. The fields contain this node's proof of the join token, and any problem (such as closed
   * ports) that keeps a node with a valid token from being enrolled. After such a problem, the token stays
   * unused.
   */
  async #admit(
    joiner: Joiner,
    request: EnrolRequest,
    connection: Connection,
  ): Promise<{ isAdmitted: boolean; response: Findings } | EnrolRefusal> {
    const { tokenId, tokenProof, subnet } = request;
    const { transcript, reachedAt } = connection;
    const { enrolled, subnets, log } = this.#options;
    if (enrolled.isDenied(joiner.id)) return "denied";
    if (tokenId === "") {
      return enrolled.isMember(joiner.id) ? { isAdmitted: true, response: {} } : "not-enrolled";
    }
    const isProved = (key: Uint8Array) => isSame(tokenProof, proveKey(key, "client", transcript));
    const key = enrolled.provedKey(tokenId, isProved);
    if (key === undefined || !enrolled.hasUseFor(tokenId, joiner.id)) return "token";
    const paths = await this.#tryPaths(request, connection);
    const proved = { ...paths, tokenProof: proveKey(key, "server", transcript) };
    if (paths.redirect || paths.closedPorts?.some(isNeeded)) return { isAdmitted: false, response: proved };
    const redeem = async () => await enrolled.redeem(tokenId, { joiner, isProved }) !== undefined;
    const admit = () => this.ownAddress?.during(reachedAt, redeem) ?? redeem();
    try {
      if (!await (subnet ? subnets.assign(joiner.id, { request: subnet, admit }) : admit())) return "token";
    } catch (error) {
      if (!(error instanceof RuntimeError) || !["invalid", "exhausted"].includes(error.code)) throw error;
      log.warn("cannot assign a subnet to a node that wants to join", {
        node: joiner.name,
        reason: printable(error.message),
      });
      return { isAdmitted: false, response: { ...proved, subnetError: error.message } };
    }
    log.info("enrolled a node", { node: joiner.name, id: joiner.id, token: tokenId });
    return { isAdmitted: true, response: proved };
  }

  /**
   * Checks connectivity in both directions: that the joining node connected to this node's advertised
   * address, and that this node can reach the joining node's ports.
   */
  async #tryPaths(request: EnrolRequest, connection: Connection): Promise<Findings> {
    const { prober, log } = this.#options;
    if (request.callBack === undefined) return {};
    const own = this.ownAddress && formatHostPort(this.ownAddress.after(connection.reachedAt));
    if (own !== undefined && own !== request.dialed) return { redirect: own };
    const closedPorts = await callBack(request.callBack, { ...connection, prober });
    if (closedPorts.length > 0) {
      log.warn("cannot reach all ports of a node that wants to join", {
        node: printable(request.nodeName),
        address: printable(request.callBack.host),
        closed: closedPorts.map((purpose) => CallBack_Purpose[purpose].toLowerCase()),
      });
    }
    return { closedPorts, seenHost: connection.host };
  }
}

/** Makes text from an untrusted node safe to log: truncates it and replaces control characters. */
function printable(text: string): string {
  return excerpt(text, MAX_NAME_LENGTH);
}
