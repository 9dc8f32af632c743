/**
 * Subnet allocation. Each node gets one IPv4 subnet for its workloads from the cluster's pool, and additional
 * subnets when that is full. core/ decides which ranges and subnets are free and who wins a conflict.
 * subnet_records.ts and own_subnet.ts store the claims. This file publishes this node's claim, and moves the
 * node to another subnet if it loses a conflict.
 */

import { isIPv4 } from "node:net";
import { Mutex } from "async-mutex";
import type { Member } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { overlaps, prefixOf } from "../../../runtime/lib/cidr.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { networkSize } from "../../../runtime/lib/ipv4.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { addressCount, cidrsOf, DEFAULT_VIRTUAL_NETWORK } from "../../../runtime/network/subnet.ts";
import type { AgentConfig } from "../../config.ts";
import type { LimitUse } from "../../spec/limits.ts";
import { type AddressSupply, addressSupply } from "./core/address_supply.ts";
import { type Claim, describeOverlap, inNetwork, virtualNetworkOf } from "./core/claims.ts";
import { type Clash, findClashes } from "./core/clashes.ts";
import { DEFAULT_POOL } from "./core/ranges.ts";
import type { OwnSubnet } from "./own_subnet.ts";
import type { SubnetRecords } from "./subnet_records.ts";

/**
 * Delay between a change of the nodes' subnet records and the check for conflicts, in milliseconds. It gives
 * related records time to arrive.
 */
const REVIEW_DELAY_MS = 500;
/** Delay before a failed check for subnet conflicts is retried, in milliseconds. */
const RETRY_MS = 10_000;

/** The part of the gossip layer that {@linkcode Subnets} uses; see `SerfMember`. */
interface SubnetGossip {
  members(): ReadonlyMap<
    string,
    { id: string; name: string; status: Member["status"]; tags: Readonly<Record<string, string>> }
  >;
  listen(listener: { memberEvent(member: unknown, what: string): void }): () => void;
}

export interface SubnetsOptions {
  config: AgentConfig;
  nodeId: string;
  own: OwnSubnet;
  records: SubnetRecords;
  /** Reports whether nodes must be enrolled to be members of this cluster. */
  isEnforced: () => boolean;
  /** Restarts the workloads and the agent. */
  restart: () => void;
  log: Log;
}

/** Access to the cluster's gossip membership and event stream, which {@linkcode Subnets.follow} needs. */
export interface SubnetCluster {
  membership: SubnetGossip;
  events: { emit(node: string, event: { case: "note"; value: string }): void };
}

/** The subnets of all nodes. All networks are in IPv4 CIDR notation. */
export class Subnets {
  /** The address conflicts that the last check found. */
  clashes: readonly Clash[] = [];
  readonly #options: SubnetsOptions;
  readonly #changing = new Mutex();
  /** The problems that the last check found, remembered so that each is reported only once. */
  #problems = new Set<string>();
  /** Cached number of free subnets of this node's size. Cleared when the claims change. */
  #freeSubnets?: number;
  /** Whether the agent is about to restart with different subnets. */
  #isMoving = false;
  #reviewSoon = () => {};

  private constructor(options: SubnetsOptions) {
    this.#options = options;
  }

  /**
   * Opens the subnet feature, and publishes which subnet this node uses. If the disk is full, {@linkcode
   * follow} publishes that later.
   */
  static async open(options: SubnetsOptions): Promise<Subnets> {
    const { config, nodeId, own, records, log } = options;
    const subnets = new Subnets(options);
    records.own = own;
    records.changes.listen(() => subnets.#freeSubnets = undefined);
    try {
      if (config.cluster.joins.length > 0 && !options.isEnforced()) await subnets.prepareJoin();
      await records.put(nodeId, own.stored);
    } catch (error) {
      log.warn("cannot publish this node's subnet", { reason: reasonOf(error) });
    }
    return subnets;
  }

  /** First subnet of this node. It does not change while the agent runs. */
  get own(): string {
    return this.#options.own.cidr;
  }

  /**
   * Network from which new subnets are taken. Existing subnets, such as the first node's, can lie outside of
   * it.
   */
  get pool(): string {
    return this.#options.records.poolInUse;
  }

  /**
   * Returns the first subnet of a member. Returns undefined if the member has no subnet, has lost it to
   * another node, or if the local machine uses these addresses itself. The results for two nodes never
   * overlap.
   */
  of(nodeId: string): string | undefined {
    const { records: { claims }, own } = this.#options;
    const cidr = claims.get(nodeId)?.cidr;
    if (cidr === undefined || claims.rivalOf(nodeId) !== undefined) return undefined;
    if (nodeId === this.#options.nodeId) return own.cidr;
    return this.#isRoutable(cidr) ? cidr : undefined;
  }

  /**
   * Returns the usable additional subnets of another member. Returns none if the member has no usable first
   * subnet; see {@linkcode of}.
   */
  furtherOf(nodeId: string): string[] {
    const further = this.#options.records.claims.furtherOf(nodeId);
    if (further.length === 0 || this.of(nodeId) === undefined) return [];
    return further.filter(({ cidr, rival }) => rival === undefined && this.#isRoutable(cidr)).map((
      { cidr },
    ) => cidr);
  }

  /** Returns all usable subnets of a node, starting with its first subnet. Also works for the local node. */
  allOf(nodeId: string): readonly string[] {
    return nodeId === this.#options.nodeId
      ? this.#ownSubnets
      : [this.of(nodeId) ?? [], this.furtherOf(nodeId)].flat();
  }

  /** Returns whether an IPv4 address is in one of a node's usable subnets. */
  isAddressOf(nodeId: string, address: string): boolean {
    return isIPv4(address) && this.allOf(nodeId).some((cidr) => overlaps(`${address}/32`, cidr));
  }

  /** How many IP addresses this node can provide to its workloads. */
  get supply(): AddressSupply {
    return addressSupply({
      cidrs: this.#ownSubnets,
      pool: this.pool,
      freeSubnets: this.#countFree(),
    });
  }

  /** Usage of the subnet pool, counted in subnets of this node's size. */
  get limits(): LimitUse[] {
    const { pool, own } = this;
    const max = Math.floor(networkSize(prefixOf(pool)) / networkSize(prefixOf(own)));
    return [{
      name: `/${prefixOf(own)} subnets in ${pool}`,
      used: Math.max(0, max - this.#countFree()),
      max,
      remedy: "revoke nodes that are gone, or start an agent with a larger --subnet-pool",
      isOfCluster: true,
    }];
  }

  /**
   * Claims an additional subnet for this node, stores and publishes the claim, and returns the subnet. Throws
   * `exhausted` with the remedy.
   */
  claimFurther(): Promise<string> {
    const { nodeId, own, records, log } = this.#options;
    return this.#changing.runExclusive(async () => {
      if (this.#isMoving) throw cannot("get an address", "unavailable", "the node is changing its subnet");
      const { max, remedy } = this.supply;
      if (max <= addressCount(this.#ownSubnets)) {
        throw cannot("get an address", "exhausted", `all ${max} of the node are in use; ${remedy}`);
      }
      const claim = records.choose(this.#ownRequest());
      await own.add(claim);
      log.info("this node has claimed an additional subnet for its workloads", { subnet: claim.cidr });
      await records.put(nodeId, own.stored).catch((error) => {
        log.warn("cannot publish this node's subnet", { reason: reasonOf(error) });
        this.#reviewSoon();
      });
      return claim.cidr;
    });
  }

  /** The subnets of all nodes, in IPv4 CIDR notation. */
  get claimed(): string[] {
    return this.#options.records.claims.claimed;
  }

  /** Calls `changed` whenever a subnet or the pool may have changed. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    return this.#options.records.changes.listen(changed)[Symbol.dispose];
  }

  /**
   * Prepares a node that has been alone so far for joining a cluster. Renews its claims to its subnets. The
   * older claim wins a conflict, so the existing members keep their subnets.
   */
  prepareJoin(): Promise<void> {
    const { nodeId, own, records } = this.#options;
    return this.#changing.runExclusive(async () => {
      if (records.claims.nodeIds.some((id) => id !== nodeId)) return;
      await own.renew();
      await records.put(nodeId, own.stored);
    });
  }

  /**
   * Publishes the configured subnet pool. Then checks the nodes' subnets for conflicts after each change,
   * until the result is disposed. Call it once the cluster records are up to date.
   */
  async follow(cluster: SubnetCluster): Promise<AsyncDisposable> {
    const { config: { subnetPool }, own: { cidr, former }, records, log } = this.#options;
    if (subnetPool !== undefined) {
      await records.putPool(subnetPool).catch(onFailure(log).error("cannot set the subnet pool"));
    }
    if (former !== undefined) {
      this.#note(
        cluster,
        `restarted its workloads${
          former.cidr === cidr ? "" : ` in subnet ${cidr} instead of ${former.cidr}`
        }: ${former.reason}`,
      );
    }
    const stack = new AsyncDisposableStack();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const schedule = (delayMs: number) => {
      if (stack.disposed) return;
      timer ??= setTimeout(async () => {
        timer = undefined;
        if (!await this.#changing.runExclusive(() => this.#review(cluster))) schedule(RETRY_MS);
      }, delayMs);
    };
    stack.defer(() => this.#changing.runExclusive(() => Promise.resolve()));
    stack.defer(() => clearTimeout(timer));
    this.#reviewSoon = () => schedule(REVIEW_DELAY_MS);
    stack.use(records.changes.listen(this.#reviewSoon));
    stack.defer(cluster.membership.listen({
      memberEvent: (_member, what) => {
        if (what === "reaped") this.#freeForgotten(cluster.membership);
        // If this node has more than one subnet, recheck all nodes' subnet claims after each membership
        // change.
        if (this.#ownSubnets.length > 1) this.#reviewSoon();
      },
    }));
    this.#reviewSoon();
    return stack;
  }

  get #ownSubnets(): string[] {
    const { cidr, stored } = this.#options.own;
    const { further } = this.#isMoving ? stored.former! : stored;
    return cidrsOf({ cidr, further: further?.map((each) => each.cidr) });
  }

  /** Reports whether this machine can route another node's subnet, because it does not use these addresses itself. */
  #isRoutable(cidr: string): boolean {
    const isOwn = this.#ownSubnets.some((own) => overlaps(cidr, own));
    return !isOwn && describeOverlap(cidr, this.#options.own) === undefined;
  }

  /**
   * Returns this node's requirements for a new subnet, assuming that its virtual addresses are in
   * `virtualNetwork`.
   */
  #ownRequest(virtualNetwork = this.#options.own.virtualNetwork) {
    const { own } = this.#options;
    const routes = [...own.routes, ...this.#ownSubnets, virtualNetwork];
    return { pool: "", prefix: prefixOf(own.cidr), routes, wideRoutes: [] };
  }

  #countFree(): number {
    return this.#freeSubnets ??= this.#options.records.countFree(this.#ownRequest());
  }

  /**
   * Checks this node's subnet for conflicts, switches to another subnet if necessary, and reports new
   * problems. Returns false if the check failed and must be retried.
   */
  async #review(cluster: SubnetCluster): Promise<boolean> {
    const { nodeId, own, records: { claims }, log } = this.#options;
    const nameOf = (id: string) => cluster.membership.members().get(id)?.name ?? id;
    const failure = await this.#keepOrMove(nameOf).then(() => undefined, reasonOf);
    this.clashes = findClashes(claims, { nodeId, own, nameOf });
    const problems = new Set([
      ...failure === undefined ? [] : [`has no subnet that other nodes reach: ${failure}`],
      ...this.clashes.map(({ text, remedy }) => `${text}; ${remedy}`),
    ]);
    for (const problem of problems.difference(this.#problems)) {
      log.error("the addresses of workloads conflict with other networks", { problem });
      this.#note(cluster, problem);
    }
    this.#problems = problems;
    return failure === undefined;
  }

  async #keepOrMove(nameOf: (nodeId: string) => string): Promise<void> {
    const { config, nodeId, own, records } = this.#options;
    if (this.#isMoving) return;
    // Publish this node's subnet again, because another member may have removed or replaced its record.
    await records.put(nodeId, own.stored);
    await this.#publishChosenPool();
    const { claims, pool } = records;
    const rival = claims.rivalOf(nodeId);
    const { isGuess, sinceMs } = own.stored;
    const virtualNetwork = config.virtualNetwork ??
      virtualNetworkOf(claims.get(claims.oldest!) ?? own.stored);
    const isOutside = pool !== undefined && pool.sinceMs <= sinceMs && !overlaps(own.cidr, pool.cidr);
    // Switch this node to the cluster's virtual network only once the cluster's subnet pool is known too. The
    // two settings may arrive separately, and switching for each would restart the workloads twice.
    const hasOtherAddresses = pool !== undefined && virtualNetwork !== own.virtualNetwork;
    if (rival === undefined && !(isGuess && (isOutside || hasOtherAddresses))) {
      return await this.#keepFurther(nameOf);
    }
    const claim = records.choose(this.#ownRequest(virtualNetwork));
    const reason = rival !== undefined
      ? `node "${nameOf(rival)}" had it first`
      : isOutside
      ? `the cluster's pool is ${this.pool}`
      : `the cluster's virtual addresses are in ${virtualNetwork}`;
    await this.#move(inNetwork(claim, virtualNetwork), reason);
  }

  /**
   * Checks whether another node has won a conflicting claim to one of this node's additional subnets. If so,
   * gives up all additional subnets and restarts the workloads. New subnets are then claimed as needed.
   */
  async #keepFurther(nameOf: (nodeId: string) => string): Promise<void> {
    const { nodeId, own, records: { claims } } = this.#options;
    const lost = claims.furtherOf(nodeId).find(({ rival }) => rival !== undefined);
    if (lost === undefined) return;
    await this.#move(
      inNetwork({ ...own.stored, further: [] }),
      `node "${nameOf(lost.rival!)}" has ${lost.cidr} too`,
    );
  }

  async #move(claim: Claim, reason: string): Promise<void> {
    await this.#options.own.moveTo(claim, reason);
    this.#isMoving = true;
    this.#options.restart();
  }

  /**
   * Publishes the subnet pool that this node chose at its first start as the cluster's pool. Only the oldest
   * node does so, and only once it can no longer join a different cluster. If the node chose both the default
   * pool and the default virtual network, nothing needs to be published.
   */
  async #publishChosenPool(): Promise<void> {
    const { nodeId, own: { stored, virtualNetwork }, records, isEnforced } = this.#options;
    const pool = stored.pool ?? (virtualNetwork === DEFAULT_VIRTUAL_NETWORK ? undefined : DEFAULT_POOL);
    if (pool === undefined || records.pool !== undefined || records.claims.oldest !== nodeId) return;
    if (isEnforced() || records.claims.nodeIds.length > 1) await records.putPool(pool, stored.sinceMs);
  }

  /**
   * Frees the subnets of nodes that gossip has forgotten. Does nothing in a cluster with enrolment, where
   * nodes stay members until they are revoked.
   */
  #freeForgotten(membership: SubnetGossip): void {
    const { nodeId, records, isEnforced, log } = this.#options;
    const members = membership.members();
    // Only the live member with the lowest id frees subnets. If several nodes deleted the same record, that
    // would be reported as a write conflict.
    if (isEnforced() || members.values().some(({ id, status }) => status === "alive" && id < nodeId)) return;
    for (const id of records.claims.nodeIds.filter((id) => !members.has(id))) {
      records.remove(id).catch(onFailure(log).warn("cannot free a subnet", { node: id }));
    }
  }

  #note({ events }: SubnetCluster, value: string): void {
    events.emit(this.#options.config.nodeName, { case: "note", value });
  }
}
