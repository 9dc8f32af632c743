import type { StateUpdate } from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import type { ClusterCoreOptions, CoreContext } from "../context.ts";
import type { ProxyProbe } from "../contract.ts";
import { type Instance, isPastStart, isServing } from "../instances.ts";
import { MAX_MACHINE_PROBES, PROXY_MISSES, PROXY_PROBE_MS, PROXY_PROBE_PER_NODE_MS } from "../limits.ts";
import type { NodeView } from "../state_table.ts";
import { hopPortOf } from "../tags.ts";

/** The proxy of a node whose agent is down. Times are monotonic, in milliseconds. */
interface AgentlessProxy {
  nodeId: string;
  address: ProxyProbe["address"];
  /** Number of consecutive probes of the node's proxy that have failed. */
  misses: number;
  answeredMs?: number;
  /** Time of the next probe. Infinity while a probe is in flight, and after probing has been abandoned. */
  dueMs: number;
  /** The pending probe of the proxy's port, if any. */
  probe?: ProxyProbe;
  /**
   * Ids of the node's workloads that another node has taken over. Ids are never removed from this set,
   * because the old instances would otherwise get requests again when their replacements are removed.
   */
  replaced: Set<string>;
}

/**
 * Decides which workloads of unreachable nodes still get requests (rule 7h in docs/development/rules.md). A
 * proxy keeps running when its agent is down, so it is presumed to be serving until a probe of its port is
 * refused or times out.
 */
export class AgentlessProxies {
  readonly #context: CoreContext;
  /** The proxies of unreachable nodes, by node id. */
  readonly #proxies = new Map<string, AgentlessProxy>();
  /**
   * Instances without volumes on nodes whose agent is down, known only from states that other peers have
   * relayed (see {@linkcode learned}). By node id, and then by workload id.
   */
  readonly #relayed = new Map<string, Map<string, Instance>>();

  constructor(context: CoreContext, private readonly lastProxyOf?: ClusterCoreOptions["lastProxyOf"]) {
    this.#context = context;
  }

  /**
   * Must be called when a node has become reachable or unreachable, or was removed. `isSilent` means that the
   * node's machine does not respond.
   */
  changed(view: NodeView, { isSilent = false } = {}): void {
    const { table, nowMs } = this.#context;
    const port = hopPortOf(view.member);
    if (this.#relayed.has(view.id)) this.#touch(view.id);
    if (view.life === "live" || table.get(view.id) !== view) return void this.#proxies.delete(view.id);
    if (this.#proxies.has(view.id) || port === undefined || !view.state?.workloads.size) return;
    // Do not probe the proxy of a node whose link drops large packets. The small probe would pass, but real
    // requests would not.
    const isUseless = isSilent || view.hasBadLink;
    const start = isUseless ? { misses: PROXY_MISSES, dueMs: Infinity } : { misses: 0, dueMs: nowMs };
    const address = { host: view.member.address.host, port };
    this.#proxies.set(view.id, { nodeId: view.id, address, ...start, replaced: new Set() });
  }

  /**
   * Handles a node's state that a peer has relayed. If that node's agent went down before the local agent
   * started, the state is used only to route requests.
   */
  learned(update: StateUpdate): void {
    const { table, selfId } = this.#context;
    const nodeId = update.state?.node?.id ?? "";
    if (nodeId === selfId || table.get(nodeId) !== undefined || this.#relayed.has(nodeId)) return;
    const address = this.lastProxyOf?.(nodeId);
    if (address === undefined || !table.isAuthentic(update)) return;
    const instances = update.state!.workloads.map((state) => ({ nodeId, state })).filter((each) =>
      !hasVolumes(each)
    );
    this.#relayed.set(nodeId, new Map(instances.map((each) => [each.state.id, each])));
    this.#presume(nodeId, address);
    this.#touch(nodeId);
  }

  /**
   * Checks whether a workload on an unreachable node has been replaced by an instance elsewhere. A workload
   * with volumes counts as replaced as soon as another node starts it. Any other workload counts as replaced
   * once the new instance is serving.
   */
  check(id: string): void {
    const { instances } = this.#context;
    for (const { nodeId } of instances.of(id)) this.#checkAbsent(nodeId);
    if (this.#proxies.size === 0) return;
    if (!instances.live(id).some((each) => isServing(each.state) || hasVolumes(each))) return;
    for (const relayed of this.#relayed.values()) relayed.delete(id);
    for (const { nodeId } of instances.of(id)) this.#proxies.get(nodeId)?.replaced.add(id);
  }

  /**
   * Starts tracking the proxy of a node whose agent was stopped before the local agent started. Gossip
   * reports nothing about such a node.
   */
  #checkAbsent(nodeId: string): void {
    const node = this.#context.absent.get(nodeId);
    if (node === undefined || this.#relayed.has(nodeId)) return;
    const address = node.hasLeft || node.isAwaited ? this.lastProxyOf?.(nodeId) : undefined;
    if (address === undefined) this.#proxies.delete(nodeId);
    else this.#presume(nodeId, address);
  }

  #presume(nodeId: string, address: AgentlessProxy["address"]): void {
    if (this.#proxies.has(nodeId)) return;
    this.#proxies.set(nodeId, {
      nodeId,
      address,
      misses: 0,
      dueMs: this.#context.nowMs,
      replaced: new Set(),
    });
  }

  /** Returns the address of an unreachable node's proxy; undefined if it is unknown. */
  addressOf(nodeId: string): ProxyProbe["address"] | undefined {
    return this.#proxies.get(nodeId)?.address;
  }

  /** Returns the instance of a workload that gets requests although its node's agent is down, if any. */
  served(id: string): Instance | undefined {
    const { instances, tombstones } = this.#context;
    if (this.#proxies.size + this.#relayed.size === 0 || tombstones.has(id)) return undefined;
    const [best] = instances.ranked([
      ...instances.of(id).filter(({ nodeId }) => !instances.isLive(nodeId)),
      ...[...this.#relayed.values()].flatMap((relayed) => relayed.get(id) ?? []),
    ]);
    if (best === undefined || this.#proxies.get(best.nodeId)?.replaced.has(id)) return undefined;
    // Keep the routes to a node whose proxy is still up, and to a node that has just reconnected. Such a node
    // is live, but its current list of workloads has not arrived yet.
    if (!this.isUp(best.nodeId) && !instances.isLive(best.nodeId)) return undefined;
    return isPastStart(best.state) && best.state.givenUp === "" ? best : undefined;
  }

  /** Returns whether the proxy of an unreachable node is serving. */
  isUp(nodeId: string): boolean {
    return this.#proxies.get(nodeId)?.misses === 0;
  }

  /** Returns when the proxy of an unreachable node last accepted a probe; undefined if it never did. */
  answeredMs(nodeId: string): number | undefined {
    return this.#proxies.get(nodeId)?.answeredMs;
  }

  /**
   * Handles the result of the effect `probe-proxy`. Ignores the result of a probe from an earlier outage of
   * the node.
   */
  probed(probe: ProxyProbe, isOpen: boolean): void {
    const { nowMs, size } = this.#context;
    const proxy = this.#proxies.get(probe.nodeId);
    if (proxy?.probe?.atMs !== probe.atMs) return;
    if (isOpen !== this.isUp(probe.nodeId)) this.#touch(probe.nodeId);
    if (isOpen) proxy.answeredMs = nowMs;
    proxy.probe = undefined;
    proxy.misses = isOpen ? 0 : proxy.misses + 1;
    const intervalMs = Math.max(PROXY_PROBE_MS, size * PROXY_PROBE_PER_NODE_MS);
    if (proxy.misses < PROXY_MISSES) proxy.dueMs = nowMs + intervalMs * 2 ** proxy.misses;
  }

  /**
   * Does the periodic work. Discards a node's relayed state, which came through a peer, once the node has
   * sent its state directly. Also starts the probes that are due, which test the proxies of nodes whose
   * agents are unreachable.
   */
  tick(): void {
    const { nowMs, table } = this.#context;
    for (const nodeId of this.#relayed.keys()) {
      if (table.get(nodeId)?.state === undefined) continue;
      this.#touch(nodeId);
      this.#relayed.delete(nodeId);
    }
    if (nowMs < this.nextMs()) return;
    const all = [...this.#proxies.values()];
    let freeSpace = MAX_MACHINE_PROBES - all.filter(({ probe }) => probe !== undefined).length;
    for (const proxy of all.filter(({ dueMs }) => dueMs <= nowMs)) {
      if (freeSpace-- > 0) this.#probe(proxy);
      else proxy.dueMs = nowMs + PROXY_PROBE_MS;
    }
  }

  nextMs(): number {
    return this.#proxies.values().reduce((nextMs, { dueMs }) => Math.min(nextMs, dueMs), Infinity);
  }

  #touch(nodeId: string): void {
    const { table, absent, touched } = this.#context;
    const view = table.get(nodeId);
    for (const id of this.#relayed.get(nodeId)?.keys() ?? []) touched.add(id);
    if (view?.state === undefined) absent.touch();
    else this.#context.touch(view);
  }

  #probe(proxy: AgentlessProxy): void {
    const { nodeId, address } = proxy;
    proxy.dueMs = Infinity;
    proxy.probe = { nodeId, address, atMs: this.#context.nowMs };
    this.#context.emit({ kind: "probe-proxy", ...proxy.probe });
  }
}

function hasVolumes({ state: { sourceRequest } }: Instance): boolean {
  return sourceRequest !== undefined && requestedVolumes(sourceRequest).length > 0;
}
