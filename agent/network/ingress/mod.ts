/**
 * Ingress: one node at a time owns a floating address, or runs the operator's program that directs clients to
 * the cluster. core/ makes the decisions without I/O, elections.ts carries them out, and first_use.ts rejects
 * settings that cannot work. See docs/explanations/network.md.
 */

import { Mutex } from "async-mutex";
import type { TunnelPath } from "../../../proto/gen/hypercore/v1/tunnel_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { LanAddress } from "../../../runtime/network/floating/mod.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { isMajority } from "../../cluster/core/rank.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { measureLoss } from "../../cluster/state/machine_probe.ts";
import type { MachineNetwork } from "../../cluster/state/own_address.ts";
import type { AgentConfig } from "../../config.ts";
import type { Proxy } from "../../proxy/types.ts";
import type { Feature } from "../../rpc/mod.ts";
import { affinityOf, awaitsService, type ServiceView } from "./core/affinity.ts";
import {
  type ElectionInputs,
  type ElectionState,
  FITNESS,
  holderAmong,
  isHandingOver,
} from "./core/election.ts";
import { AFFINITY_MS, HAND_OVER_MS, RENEW_MS, TICK_MS } from "./core/limits.ts";
import { hasQuorum } from "./core/quorum.ts";
import { NodeReach } from "./core/node_reach.ts";
import { publicAddresses } from "./core/public_addresses.ts";
import {
  candidatesFor,
  COMMAND,
  type IngressNode,
  ingressNodes,
  type ParsedIngresses,
  type PublishedIngress,
  servingAddresses,
  subjectsOf,
} from "./core/published.ts";
import { AddressElection, CommandElection, type Election } from "./elections.ts";
import { acceptIngress, newIngress, requireUnused } from "./first_use.ts";

/** Maximum number of other machines that are probed to check whether this node can reach a majority. */
const MAX_ROLL_CALL = 6;
/** How often to check whether an ingress handover has completed, in milliseconds. */
const HAND_OVER_POLL_MS = 25;

export interface IngressOptions {
  config: Pick<AgentConfig, "entry" | "nodeName" | "dataDir">;
  nodeId: string;
  cluster: Pick<ClusterSubsystem, "core" | "membership" | "members" | "durable" | "events">;
  proxy: Pick<Proxy, "unattendedMs">;
  /**
   * Reports whether this node can write to disk, start containers, run the proxy, and reach the workloads of
   * other nodes. A node that cannot write to disk could not store the routes of later deploys.
   */
  isHealthy: () => boolean;
  /** Reports whether this node is the home node of any application. */
  isHome: () => boolean;
  /** Reports whether any application is being rolled out. */
  hasRollout: () => boolean;
  startsHere: ServiceView["startsHere"];
  /**
   * The tunnel paths from this node to the workloads of other nodes, by node id; see `NodeTunnel`. Absent if
   * the nodes share one network.
   */
  tunnel?: { pathTo(nodeId: string): Pick<TunnelPath, "status"> | undefined; suspect(nodeId: string): void };
  /** Returns the machine's addresses, excluding floating addresses. */
  machineNetwork: () => MachineNetwork;
  /** Publishes this node's state to the cluster, including the tags from {@linkcode Ingress.tags}. */
  publish: () => void;
  /**
   * Called when a floating address was added to or removed from this machine. Resolves once the published
   * ports are updated. Never throws.
   */
  onMoved: (address: string, isAssigned: boolean) => Promise<void>;
  log: Log;
}

/**
 * This node's part in all ingress elections. Does nothing unless a floating address or `--entry-command` is
 * configured.
 */
export class Ingress implements Feature {
  readonly #options: IngressOptions;
  readonly #stack = new DisposableStack();
  readonly #signal = this.#stack.adopt(new AbortController(), (each) => each.abort()).signal;
  readonly #ticks = new Mutex();
  /**
   * The elections of the node that receives ingress traffic. The key is a floating address, or {@linkcode
   * COMMAND} for the ingress command.
   */
  readonly #elections = new Map<string, Election>();
  readonly #reach = new NodeReach();
  readonly #parsed: ParsedIngresses = new WeakMap();
  #hasSmallFrames = false;
  #hadMajority = false;
  #published: PublishedIngress = { standings: {}, addresses: [] };
  #others: readonly IngressNode[] = [];
  #ownAddresses = { list: [] as string[], atMs: -Infinity };
  #affinities = { bySubject: new Map<string, number>(), atMs: -Infinity };
  #phase: "starting" | "serving" | "stopping" = "starting";

  constructor(options: IngressOptions) {
    const { config: { entry, nodeName }, onMoved, log } = this.#options = options;
    for (const address of entry?.addresses ?? []) {
      const election = new AddressElection({
        address,
        lan: this.#stack.use(new LanAddress(address)),
        reachesMajority: () => this.#reachesMajority(),
        onMoved: (isAssigned) => onMoved(address, isAssigned),
        log,
      });
      this.#elections.set(address, election);
    }
    if (entry?.command !== undefined) {
      const addresses = () => servingAddresses(this.#own(), this.#others);
      const election = new CommandElection({
        program: entry.command,
        nodeName,
        addresses,
        signal: this.#signal,
      });
      this.#elections.set(COMMAND, election);
    }
    this.#published = this.#own();
  }

  /** The tags that the ingress adds to this node's published state. */
  get tags(): Record<string, string> {
    return this.#elections.size === 0 ? {} : { [TAG.entry]: JSON.stringify(this.#published) };
  }

  /**
   * Checks newly configured floating addresses. Throws `precondition` if a foreign machine already uses an
   * address that is new to both this node and the cluster.
   */
  async start(): Promise<void> {
    const { config: { entry, dataDir }, cluster } = this.#options;
    const known = subjectsOf(ingressNodes(cluster.core.nodes()).filter(({ isSelf }) => !isSelf));
    for (const address of (await newIngress(entry, dataDir)).addresses) {
      using lan = new LanAddress(address);
      if (!known.includes(address) && "mac" in lan.locate()) await requireUnused(address, lan);
    }
    await acceptIngress(entry, dataDir);
  }

  /**
   * Begins to take part in electing the nodes that receive external traffic (ingress). Call it once the proxy
   * and the published ports serve clients.
   */
  async serve(): Promise<void> {
    if (this.#elections.size === 0) return;
    this.#phase = "serving";
    const tick = () => void (this.#ticks.isLocked() || this.#tick());
    this.#stack.use(repeat(tick, { pauseMs: TICK_MS }));
    await this.#tick();
  }

  /**
   * Waits until better suited nodes have taken over the ingress (the floating address or the entry command)
   * from this node, for at most {@linkcode HAND_OVER_MS}. Never throws.
   */
  async handOver(): Promise<void> {
    if (this.#phase === "starting") return;
    const held = [...this.#elections].filter(([, { standing }]) => standing.term !== undefined);
    const endMs = performance.now() + HAND_OVER_MS;
    while (!this.#signal.aborted) {
      await this.#tick();
      if (!held.some(([subject, { standing }]) => isHandingOver(standing, this.#ballot(subject)))) return;
      if (performance.now() >= endMs) {
        return this.#options.log.warn(
          "no other node has taken over the ingress (floating address or entry command) yet",
        );
      }
      await sleep(HAND_OVER_POLL_MS);
    }
  }

  /**
   * Hands over the ingress because the agent or the machine is stopping. A floating address stays assigned
   * for a while if the proxy keeps running, or if there is no successor. Never throws.
   */
  async resign(): Promise<void> {
    if (this.#phase !== "serving") return;
    this.#phase = "stopping";
    await this.handOver();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#ticks.runExclusive(() => this.#stack.dispose());
  }

  #tick(): Promise<void> {
    return this.#ticks.runExclusive(async () => {
      if (this.#signal.aborted) return;
      const [self, ...others] = this.#options.cluster.core.nodes();
      this.#others = ingressNodes(others, this.#parsed);
      this.#hasSmallFrames = conditionsOf(self).includes("network");
      this.#hadMajority ||= this.#options.cluster.core.hasMajority;
      this.#probePaths(others);
      this.#renewAffinities();
      await Promise.all(this.#elections.entries().map(([subject, each]) => each.tick(this.#ballot(subject))));
      const before = this.#published;
      const now = this.#published = this.#own();
      if (JSON.stringify(before) === JSON.stringify(now)) return;
      this.#options.publish();
      for (const subject of this.#elections.keys()) {
        this.#report(subject, { before: before.standings[subject], now: now.standings[subject] });
      }
    });
  }

  #probePaths(others: readonly NodeSummary[]): void {
    const { tunnel, config: { entry } } = this.#options;
    if (tunnel === undefined || !entry?.addresses.length) return;
    const due = this.#reach.tick(performance.now(), {
      members: () => others.filter(({ life }) => life === "live" || life === "stale"),
      isSilent: (id) => (tunnel.pathTo(id)?.status ?? "up") !== "up",
      isHolder: entry.addresses.some((each) => this.#published.standings[each].term !== undefined),
      holders: entry.addresses.flatMap((each) => holderAmong(candidatesFor(each, this.#others)) ?? []),
    });
    for (const id of due) tunnel.suspect(id);
  }

  #renewAffinities(): void {
    const nowMs = performance.now();
    if (nowMs - this.#affinities.atMs < AFFINITY_MS) return;
    this.#affinities.atMs = nowMs;
    const { cluster: { core }, isHome, startsHere } = this.#options;
    const view = { ports: core.routePlan.published(), isHome: isHome(), startsHere };
    for (const [subject, { standing }] of this.#elections) {
      const isHolder = standing.term !== undefined;
      this.#affinities.bySubject.set(subject, affinityOf(view, { subject, isHolder }));
    }
  }

  readonly #isSwitching = (): boolean => {
    const { routePlan, reads } = this.#options.cluster.core;
    return routePlan.published().some((port) =>
      awaitsService(port, (id) => reads.presence(id).life === "live")
    );
  };

  #ballot(subject: string): ElectionInputs {
    const { unattendedMs = 0 } = this.#options.proxy;
    return {
      selfId: this.#options.nodeId,
      fitness: this.#fitness,
      affinity: this.#affinities.bySubject.get(subject) || undefined,
      isRollingOut: this.#options.hasRollout,
      isSwitching: this.#isSwitching,
      hasQuorum: this.#hasQuorum,
      unreached: this.#reach.unreached,
      hasSmallFrames: this.#hasSmallFrames,
      isRestarting: this.#phase === "stopping" && unattendedMs > 0,
      servesEndlessly: unattendedMs === Infinity,
      others: candidatesFor(subject, this.#others),
    };
  }

  get #hasQuorum(): boolean {
    const { core, membership, members: { enrolled } } = this.#options.cluster;
    if (membership.self.status !== "alive") return false;
    return hasQuorum({
      hasMajority: core.hasMajority,
      hadMajority: this.#hadMajority,
      known: core.headcount.known,
      countEnrolled: () => enrolled.everyone.filter(({ id }) => enrolled.isMember(id)).length,
    });
  }

  get #fitness(): number {
    const { cluster: { durable }, isHealthy } = this.#options;
    if (this.#phase !== "serving" || !this.#hasQuorum) return FITNESS.unfit;
    return durable.isCordoned || !isHealthy() ? FITNESS.lastResort : FITNESS.ready;
  }

  #own(): PublishedIngress {
    const standings = Object.fromEntries(
      this.#elections.entries().map(([key, { standing }]) => [key, standing]),
    );
    if (!this.#elections.has(COMMAND) || this.#fitness === FITNESS.unfit) return { standings, addresses: [] };
    const { machineNetwork, cluster: { membership } } = this.#options;
    const nowMs = performance.now();
    if (nowMs - this.#ownAddresses.atMs >= RENEW_MS) {
      this.#ownAddresses = {
        list: publicAddresses(machineNetwork(), membership.self.address.host),
        atMs: nowMs,
      };
    }
    const isLastResort = this.#fitness === FITNESS.lastResort || undefined;
    return { standings, addresses: this.#ownAddresses.list, isLastResort };
  }

  /**
   * Reports whether the machines of a majority respond. A machine's kernel responds even if the agent does
   * not. In a large cluster, only a sample of the live members is probed.
   */
  async #reachesMajority(): Promise<boolean> {
    const { core, membership } = this.#options.cluster;
    const others = core.nodes().filter(({ isSelf, life }) => !isSelf && life === "live").slice(
      0,
      MAX_ROLL_CALL,
    );
    const count = { alive: 1, known: Math.min(core.headcount.known, MAX_ROLL_CALL + 1) };
    const { promise, resolve } = Promise.withResolvers<boolean>();
    void Promise.all(others.map(async ({ id }) => {
      const address = membership.locate(id);
      const probes = { count: 1, intervalMs: 0, signal: this.#signal };
      if (address !== undefined && await measureLoss(address, probes) === 0) count.alive++;
      if (isMajority(count)) resolve(true);
    })).then(() => resolve(false));
    return await promise;
  }

  #report(subject: string, { before, now }: { before: ElectionState; now: ElectionState }): void {
    const { config: { nodeName }, cluster: { events }, log } = this.#options;
    if (now.problem !== undefined && now.problem !== before.problem) {
      log.warn("the ingress (floating address or entry command) has a problem", {
        subject,
        reason: now.problem,
      });
    }
    const { router, unreached } = now;
    if (router !== before.router || unreached?.join() !== before.unreached?.join()) {
      log.info("ingress connectivity changed", { subject, router, unreached: unreached?.join() });
    }
    if ((now.term === undefined) === (before.term === undefined)) return;
    const what = subject === COMMAND ? "runs the entry command" : `holds the floating address ${subject}`;
    const text = `Node "${nodeName}" ${now.term === undefined ? "no longer " : ""}${what}`;
    log.info("cluster", { node: nodeName, note: text });
    events.emit(nodeName, { case: "note", value: text }, { isShared: true });
  }
}
