import type { DescService } from "@bufbuild/protobuf";
import type { Client, ConnectRouter, Interceptor } from "@connectrpc/connect";
import type { Transport } from "../../../gossip/mod.ts";
import { InstanceService, PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { HostPort } from "../../config.ts";
import { ByteStreams } from "./byte_streams.ts";
import type { PeerCertificate } from "./certificate.ts";
import { PeerClients } from "./client.ts";
import type { PeerAddress } from "./handshake/dial.ts";
import type { IdentityProver } from "./handshake/transcript.ts";
import { PeerKeys } from "./handshake/peer_keys.ts";
import { Instances } from "./instances.ts";
import type { Observe } from "./metrics.ts";
import { type Admission, type PeerHandlers, PeerPort } from "./port.ts";
import { PeerServer } from "./server.ts";

/**
 * Timeout of the challenge that checks whether a caller is a clone, in milliseconds. The first call from a
 * node that has restarted at another address can be delayed by this long.
 */
const CHALLENGE_MS = 3_000;

/** Address and certificate fingerprint of a node. */
export type PeerLocation = Omit<PeerAddress, "nodeId">;

/** Combines the port, server and clients for calls between nodes. */
export class PeerNetwork implements AsyncDisposable {
  /** Byte streams that carry the bulk data of calls between nodes. */
  readonly streams: ByteStreams;
  readonly instances: Instances;
  readonly #port: PeerPort;
  readonly #keys: PeerKeys;
  readonly #clients: Record<"cluster" | "tenants", PeerClients>;
  readonly #admission: Admission | undefined;
  readonly #log: Log;
  readonly #observe: Observe | undefined;
  #server: PeerServer | undefined;
  #resolve: (nodeId: string) => PeerLocation | undefined = () => undefined;

  private constructor(
    /** Fingerprint of this node's certificate, for its gossip tag `fp`. */
    readonly fingerprint: string,
    own: {
      certificate: PeerCertificate;
      nodeId: string;
      instanceId: string;
      port: PeerPort;
      keys: PeerKeys;
      identity: IdentityProver;
      admission?: Admission;
      log: Log;
      observe?: Observe;
    },
  ) {
    const { certificate, nodeId, keys, identity, observe } = own;
    this.#port = own.port;
    this.#keys = keys;
    this.#admission = own.admission;
    this.#log = own.log;
    this.#observe = observe;
    const resolve = (nodeId: string) => this.#resolve(nodeId);
    this.instances = new Instances({
      id: own.instanceId,
      resolve,
      challenge: (nodeId) => this.#challenge(nodeId),
      nowMs: () => performance.now(),
    });
    const interceptors = [this.instances.identify];
    const open = () => new PeerClients({ nodeId, keys, identity, resolve, interceptors, observe });
    this.#clients = { cluster: open(), tenants: open() };
    this.streams = new ByteStreams({ certificate, resolve });
  }

  /** Binds the port. If the port is in use, throws an Error that names the address. */
  static async open(options: {
    bind: HostPort;
    nodeId: string;
    /** Random id of this run of the agent. */
    instanceId: string;
    certificate: PeerCertificate;
    clusterKeys: () => readonly Uint8Array[];
    identity: IdentityProver;
    admission?: Admission;
    log: Log;
    observe?: Observe;
  }): Promise<PeerNetwork> {
    const { bind, nodeId, certificate, identity, admission, log, observe } = options;
    const keys = new PeerKeys(options.clusterKeys, () => admission?.isEnforced === true);
    const port = await PeerPort.open({ bind, nodeId, certificate, keys, identity, admission, log, observe });
    return new PeerNetwork(certificate.fingerprint, {
      certificate,
      nodeId,
      instanceId: options.instanceId,
      port,
      keys,
      identity,
      admission,
      log,
      observe,
    });
  }

  /** Transport for gossip, which uses the same port: UDP packets and TCP streams. */
  get transport(): Transport {
    return this.#port.transport;
  }

  /** Listen address. */
  get address(): HostPort {
    return this.#port.address;
  }

  /** Number of connections from other nodes. */
  get incoming(): number {
    return this.#server?.connections ?? 0;
  }

  /** Number of connections to other nodes. */
  get outgoing(): number {
    return this.#clients.cluster.connections + this.#clients.tenants.connections;
  }

  /** Number of incoming connections that are neither authenticated nor identified as gossip yet. */
  get pending(): number {
    return this.#port.pending;
  }

  /** Starts to serve calls from other nodes, and join requests from new nodes. */
  serve(
    routes: (router: ConnectRouter) => void,
    options: { interceptors?: readonly Interceptor[]; enrolment?: PeerHandlers["enrolment"] } = {},
  ): void {
    const admission = this.#admission;
    this.#server = new PeerServer({
      routes,
      interceptors: [this.instances.guard, ...options.interceptors ?? []],
      keys: this.#keys,
      isMember: admission && ((nodeId) => admission.isMember(nodeId)),
      log: this.#log,
      observe: this.#observe,
    });
    this.#port.serve({ calls: this.#server, bytes: this.streams, enrolment: options.enrolment });
  }

  /** Returns a client for another node's service. */
  client<S extends DescService>(service: S, nodeId: string): Client<S> {
    return this.#clients.cluster.client(service, nodeId);
  }

  /** Returns a client with a second connection, for tenants' long calls, which must not delay those of the cluster. */
  tenantClient<S extends DescService>(service: S, nodeId: string): Client<S> {
    return this.#clients.tenants.client(service, nodeId);
  }

  /**
   * Returns a client for another node's {@linkcode PeerService}, which `agent/scheduling/placement/peer_service.ts`
   * implements.
   */
  peer(nodeId: string): Client<typeof PeerService> {
    return this.client(PeerService, nodeId);
  }

  /** Sets the function that returns the addresses of other nodes. */
  resolveWith(resolve: (nodeId: string) => PeerLocation | undefined): void {
    this.#resolve = resolve;
  }

  /**
   * Closes outgoing connections to nodes that have left or whose address or certificate has changed, and
   * incoming connections from revoked nodes.
   */
  changed(): void {
    for (const clients of Object.values(this.#clients)) clients.refresh();
    this.instances.prune();
    this.#server?.closeFormerMembers();
  }

  /**
   * Closes all outgoing connections, for use when they are known to be broken. Calls in flight fail with the
   * given reason, and later calls reconnect.
   */
  reconnect(reason: string): void {
    for (const clients of Object.values(this.#clients)) clients.reset(reason);
  }

  /** Closes the clients and the server for calls between nodes. Gossip continues. */
  async closeCalls(): Promise<void> {
    for (const clients of Object.values(this.#clients)) await clients[Symbol.asyncDispose]();
    await this.#server?.[Symbol.asyncDispose]();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.closeCalls();
    await this.#port[Symbol.asyncDispose]();
  }

  async #challenge(nodeId: string): Promise<string | undefined> {
    try {
      return (await this.client(InstanceService, nodeId).challenge({}, { timeoutMs: CHALLENGE_MS }))
        .instanceId;
    } catch (error) {
      this.#log.debug("a node does not respond to the check for cloned machines", {
        nodeId,
        reason: reasonOf(error),
      });
      return undefined;
    }
  }
}
