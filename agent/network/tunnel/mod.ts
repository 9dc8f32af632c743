/**
 * Decides which nodes are peers of the tunnel, and checks whether packets reach them. Each node announces a
 * tunnel endpoint in a signed record (ends.ts, keys.ts). Records are stored on disk, so a restarted agent
 * knows the peers before hearing from them, and a member stays a peer while that member's agent is down.
 * paths.ts probes the peers, and runtime/network/tunnel/ configures the kernel.
 */

import { isDeepStrictEqual } from "node:util";
import { create } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import { type TunnelPath, TunnelPathSchema } from "../../../proto/gen/hypercore/v1/tunnel_pb.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { HostNetwork } from "../../../runtime/network/host_network.ts";
import { subnetsOf, type Tunnel, type TunnelPeer } from "../../../runtime/network/tunnel/contract.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ClusterConfig } from "../../config.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import {
  blockerOf,
  encodeTunnelEndpoint,
  isOnMachine,
  parseTunnelEndpoint,
  TUNNEL_PREFIX,
  type TunnelEndpoint,
} from "./ends.ts";
import { tunnelKeys } from "./keys.ts";
import { Paths } from "./paths.ts";

/**
 * Maximum number of tunnel paths that a node probes for one `hypercore check`. Further paths are not shown.
 */
export const MAX_CHECKED_PATHS = 16;
/**
 * Number of times that one check probes an unresponsive tunnel path. A node that has just joined may still be
 * setting up the tunnel.
 */
const CHECK_PROBES = 4;
const TICK_MS = 250;
/**
 * Delay with which changes of tunnel paths are batched into one update, in milliseconds. It is multiplied by
 * the number of peers.
 */
const PATH_PAUSE_MS = 5;
/**
 * Minimum interval between two writes of this node's tunnel record, in milliseconds. The limit matters if
 * another node keeps overwriting the record.
 */
const ANNOUNCE_MS = 2_000;

export interface NodeTunnelOptions {
  config: Pick<ClusterConfig, "tunnel" | "advertise">;
  identity: NodeIdentity;
  /** Returns the IP address that this node announces. */
  host: () => string;
  /**
   * UDP port of the tunnel. It has the same number as the TCP port between proxies, because every node's
   * firewall blocks containers from that port for both protocols.
   */
  port: number;
  tunnel: Tunnel;
  networks: Pick<HostNetwork, "gateway" | "resetConnections" | "setPeerSubnets">;
  subnets: Pick<Subnets, "of" | "furtherOf" | "listen">;
  records: Pick<Records, "list" | "put" | "listen">;
  enrolled: Pick<EnrolledNodes, "isMember" | "listen">;
  core: Pick<ClusterCore, "lifeOf">;
  /**
   * Called with the ids of the nodes whose machines do not respond, whenever that set changes. Once the
   * promise resolves, connections to these nodes are refused.
   */
  onDeadNodes?: (ids: ReadonlySet<string>) => Promise<unknown>;
  log: Log;
}

/**
 * Keeps the tunnel's peers in sync with the cluster's members, starting at construction. Disposal leaves the
 * tunnel configured.
 */
export class NodeTunnel implements Feature {
  readonly #options: NodeTunnelOptions;
  readonly #stack = new DisposableStack();
  readonly #paths: Paths;
  readonly #updates = new Mutex();
  readonly #resets = new Mutex();
  /** The last valid tunnel endpoint of each other node, with the oldest announcement first. */
  readonly #ends = new Map<string, TunnelEndpoint>();
  #peers = new Map<string, TunnelPeer>();
  #blockers = new Map<string, string>();
  #dead = new Set<string>();
  #own: { end: TunnelEndpoint; privateKey: string; identityKey: Uint8Array };
  #isUpdateDue = false;
  #isAnnounced = false;
  #havePathsChanged = false;
  /** When the last update of the tunnel's configuration started, on the monotonic clock. */
  #updatedMs = 0;
  /** Earliest time at which this node may publish its tunnel endpoint, on the monotonic clock. */
  #announceMs = Infinity;

  constructor(options: NodeTunnelOptions) {
    const { tunnel, subnets, records, enrolled, core, log } = this.#options = options;
    const { signal } = this.#stack.adopt(new AbortController(), (controller) => controller.abort());
    this.#own = this.#ownEnd();
    this.#paths = new Paths({
      tunnel,
      lifeOf: (id) => core.lifeOf(id) ?? "left",
      onChange: () => this.#havePathsChanged = true,
      onDead: (subnet) => void this.#resets.runExclusive(() => this.#reset(subnet)),
      nowMs: () => performance.now(),
      signal,
      log,
    });
    const stored = records.list(TUNNEL_PREFIX).toSorted((a, b) => a.version.counter - b.version.counter);
    for (const record of stored) this.#read(record);
    this.#stack.defer(records.listen(TUNNEL_PREFIX, (record) => this.#read(record)));
    this.#stack.defer(subnets.listen(() => this.#changed()));
    this.#stack.defer(enrolled.listen(() => this.#changed()));
    this.#stack.use(repeat(() => this.#tick(), { everyMs: TICK_MS }));
    this.#changed();
  }

  /**
   * Announces this node's tunnel endpoint. Call this after the node has joined, because no other node would
   * receive the announcement earlier.
   */
  async start(): Promise<void> {
    this.#announceMs = 0;
    await this.#announce();
    await this.#updates.runExclusive(() => Promise.resolve());
  }

  /** Why the tunnel does not work on this node, including the remedy. Undefined if the tunnel works. */
  get failure(): string | undefined {
    return this.#options.tunnel.failure;
  }

  /**
   * Returns the state of the tunnel path to a member, according to the last probe. Returns undefined for this
   * node, and for a node that has not announced an endpoint.
   */
  pathTo(nodeId: string): TunnelPath | undefined {
    const reason = this.#blockers.get(nodeId);
    if (reason === undefined && !this.#peers.has(nodeId)) return undefined;
    const { kind, port } = this.#ends.get(nodeId)!;
    const state = reason === undefined
      ? this.#paths.statusOf(nodeId)
      : { status: "unusable" as const, reason };
    return create(TunnelPathSchema, { nodeId, kind, port, ...state });
  }

  /**
   * Reports whether a node cannot be reached through the tunnel. That is so if it cannot be configured as a
   * tunnel peer, or if it is not live and its machine does not answer probes. If the machine has answered
   * since the node's agent went down, several probes in a row must be lost.
   */
  isCutOff(nodeId: string): boolean {
    return this.#blockers.has(nodeId) || this.#paths.isDead(nodeId);
  }

  /**
   * Probes the network tunnel to up to {@linkcode MAX_CHECKED_PATHS} other nodes, and returns the state of
   * the path to each. The nodes in `first` take precedence, then live nodes whose path is faulty, then other
   * live nodes.
   */
  async check(first: readonly string[]): Promise<TunnelPath[]> {
    const live = [...this.#ends.keys()].filter((id) => this.#options.core.lifeOf(id) === "live");
    const faulty = live.filter((id) => this.pathTo(id)?.status !== "up");
    const ids = [...new Set([...first, ...faulty, ...live])].slice(0, MAX_CHECKED_PATHS);
    await Promise.all(ids.map(async (id) => {
      let probes = 0;
      do await this.#paths.probe(id); while (++probes < CHECK_PROBES && this.pathTo(id)?.status === "silent");
    }));
    return ids.flatMap((id) => this.pathTo(id) ?? []);
  }

  /**
   * Probes a node immediately, outside the schedule. This is used when a heartbeat is late, for example, so
   * that the result is ready if the node is declared failed.
   */
  suspect(nodeId: string): void {
    void this.#paths.probe(nodeId);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stack.dispose();
    for (const queue of [this.#updates, this.#resets]) await queue.runExclusive(() => Promise.resolve());
  }

  #ownEnd() {
    const { config: { tunnel: kind = "wireguard" }, identity, host, port } = this.#options;
    const { privateKey, publicKey } = tunnelKeys(identity);
    return { end: { kind, host: host(), port, publicKey }, privateKey, identityKey: identity.publicKey };
  }

  #tick(): void {
    const { identity, host } = this.#options;
    if (identity.publicKey !== this.#own.identityKey || host() !== this.#own.end.host) {
      this.#own = this.#ownEnd();
      this.#isAnnounced = false;
      this.#changed();
      void this.#updates.runExclusive(() => Promise.resolve(this.#paths.probeAll()));
    }
    if (this.#havePathsChanged && performance.now() > this.#updatedMs + this.#peers.size * PATH_PAUSE_MS) {
      this.#changed();
    }
    void this.#announce();
    this.#paths.tick();
  }

  async #announce(): Promise<void> {
    const { identity, records, log } = this.#options;
    if (this.#isAnnounced || performance.now() < this.#announceMs) return;
    this.#announceMs = performance.now() + ANNOUNCE_MS;
    await records.put(`${TUNNEL_PREFIX}${identity.nodeId}`, encodeTunnelEndpoint(this.#own.end)).catch(
      onFailure(log).warn("cannot announce this node's tunnel endpoint"),
    );
  }

  #read(record: StoredRecord): void {
    const id = record.key.slice(TUNNEL_PREFIX.length);
    const end = parseTunnelEndpoint(record);
    if (id === this.#options.identity.nodeId) this.#isAnnounced = isDeepStrictEqual(end, this.#own.end);
    else if (end !== undefined) {
      // If the node's key has changed, move the node to the end of the map. If two nodes announce the same
      // key, the earlier one in the map keeps its tunnel.
      if (this.#ends.get(id)?.publicKey !== end.publicKey) this.#ends.delete(id);
      this.#ends.set(id, end);
      this.#changed();
    }
  }

  /**
   * Schedules an update of the tunnel's configuration. All changes that occur during one update are combined
   * into the next.
   */
  #changed(): void {
    if (this.#isUpdateDue) return;
    this.#isUpdateDue = true;
    this.#updates.runExclusive(async () => {
      // Wait briefly before the update, so that the caller can first apply the rest of its batch of cluster
      // records.
      await Promise.resolve();
      this.#isUpdateDue = this.#havePathsChanged = false;
      this.#updatedMs = performance.now();
      if (!this.#stack.disposed) await this.#update();
    }).catch(onFailure(this.#options.log).error("cannot update the tunnel"));
  }

  async #update(): Promise<void> {
    const { config, tunnel, networks, subnets } = this.#options;
    const { end: { kind, host, port }, privateKey } = this.#own;
    const addresses = new Set(Deno.networkInterfaces().map(({ address }) => address));
    const former = this.#peers;
    this.#choosePeers(addresses);
    // Reset the connections to subnets that no longer belong to a peer node. Do this before the routes to
    // those subnets are deleted, because the reset packets need them.
    for (const [id, peer] of former) {
      const kept = this.#peers.has(id) ? subnetsOf(this.#peers.get(id)!) : [];
      for (const subnet of subnetsOf(peer)) if (!kept.includes(subnet)) await this.#reset(subnet);
    }
    const remote = [...this.#peers.keys(), ...this.#blockers.keys()]
      .filter((id) => !isOnMachine(this.#ends.get(id)!.host, addresses)).flatMap((id) =>
        [subnets.of(id) ?? [], subnets.furtherOf(id)].flat()
      );
    await networks.setPeerSubnets(remote);
    await this.#reportDeadNodes();
    await tunnel.set({
      kind,
      gateway: networks.gateway,
      host,
      port,
      isBehindNat: config.advertise !== undefined && !addresses.has(host),
      privateKey,
      reserved: remote,
      peers: Array.from(
        this.#peers,
        ([id, peer]) => ({
          ...peer,
          mtu: this.#paths.mtuOf(id),
          ...this.#dead.has(id) && { isDead: true },
        }),
      ),
    });
    this.#paths.set(this.#peers);
  }

  async #reportDeadNodes(): Promise<void> {
    const before = this.#dead;
    this.#dead = new Set(this.#peers.keys().filter((id) => this.#paths.isDead(id)));
    if (this.#dead.symmetricDifference(before).size > 0) await this.#options.onDeadNodes?.(this.#dead);
  }

  #choosePeers(addresses: ReadonlySet<string>): void {
    const { subnets, enrolled, log } = this.#options;
    const own = { end: this.#own.end, addresses, keys: new Set([this.#own.end.publicKey]) };
    const reported = this.#blockers;
    this.#peers = new Map();
    this.#blockers = new Map();
    for (const [id, end] of this.#ends) {
      if (!enrolled.isMember(id)) continue;
      const subnet = subnets.of(id);
      const reason = blockerOf(end, own);
      if (subnet !== undefined && reason === undefined) {
        const { host, port, publicKey } = end;
        const further = subnets.furtherOf(id);
        this.#peers.set(id, { subnet, ...further.length > 0 && { further }, host, port, publicKey });
        own.keys.add(end.publicKey);
        continue;
      }
      this.#blockers.set(id, reason ?? "it has no subnet that can be routed");
      if (reason && reason !== reported.get(id)) {
        log.warn("there is no tunnel to a node", { node: id, reason });
      }
    }
  }

  async #reset(subnet: string): Promise<void> {
    const { networks, log } = this.#options;
    if (this.#stack.disposed) return;
    log.info("closing the connections with a node that is gone", { subnet });
    await networks.resetConnections(subnet).catch(
      onFailure(log).warn("cannot close the connections with a node that is gone", { subnet }),
    );
  }
}
