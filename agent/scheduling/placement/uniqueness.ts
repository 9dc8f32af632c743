import type { VmSpawnResponse } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import { claimOf } from "../../proxy/rules/path_rule.ts";
import type { ScheduleRecords } from "../cron/schedule_records.ts";
import { API_LABEL, E2B_LISTENER_PORT } from "../../proxy/e2b/hosts.ts";
import { HTTPS_PORT } from "../../proxy/limits.ts";
import { coversDomain, domainsOverlap, withoutWww } from "../../spec/domain.ts";
import type { WorkloadSpec } from "../../spec/mod.ts";
import { ownMounts, volumeNames } from "../../spec/mounts.ts";
import { compete, hasWebPort, hostPortsText, parseHostPorts, tcpPort } from "../../spec/ports.ts";
import { EXPIRY_WAIT_MS, type Lock, type Locks } from "../../cluster/state/locks.ts";

/**
 * Maximum wait for another spawn with the same request id, in milliseconds. It is long, because that spawn
 * may pull a large image.
 */
const SAME_REQUEST_MS = 15 * 60_000;
/**
 * Maximum wait for a conflicting workload that is being stopped, in milliseconds. Workloads conflict if they
 * have the same name, domain, volume or port.
 */
export const STOP_WAIT_MS = 60_000;
/**
 * Maximum wait for a concurrent spawn with the same name, in milliseconds. If that spawn fails, the name
 * becomes free.
 */
export const SAME_NAME_MS = 1_000;
const POLL_MS = 100;

export interface UniquenessOptions {
  locks: Pick<Locks, "take">;
  core: Pick<ClusterCore, "isStopped" | "named">;
  view: Pick<ClusterView, "atDomain" | "atPort" | "spawned" | "withVolume">;
  states: Pick<StateFetcher, "catchUp">;
  schedules: Pick<ScheduleRecords, "find">;
  pools: { find(name: string): { id: string } | undefined };
  apps: AddressOwners;
  /** Returns the base domain of the URLs of workloads. */
  baseUrl: () => string;
  /** Returns the values of the setting `e2b-hosts`. */
  e2bHosts: () => readonly string[] | undefined;
}

/**
 * Looks up which application owns a name, domain, port or volume. An application keeps its ownership even while none of its
 * replicas runs.
 */
export interface AddressOwners {
  /**
   * Returns the application that owns a name, domain, volume or port, if any. Ignores the application whose
   * {@linkcode applicationId} is `requester`.
   */
  owner(address: Address, requester: string): { name: string; isEnding: boolean } | undefined;
}

/** Keeps names, domains, volumes, published ports and request ids unique among all reachable nodes. */
export class Uniqueness {
  readonly #options: UniquenessOptions;

  constructor(options: UniquenessOptions) {
    this.#options = options;
  }

  /**
   * Locks the workload id that was derived from a request id. If there is an earlier spawn with the same request id, waits for it
   * if necessary and returns its response instead.
   */
  async request(id: string, signal?: AbortSignal): Promise<Lock | VmSpawnResponse> {
    const { locks, view } = this.#options;
    const endMs = performance.now() + SAME_REQUEST_MS;
    for (;;) {
      const before = view.spawned(id);
      if (before !== undefined) return before;
      const lock = await locks.take(`workload/${id}`, "it is being started");
      if (lock.kind === "granted") {
        const made = view.spawned(id);
        if (made === undefined) return lock;
        await lock.release();
        return made;
      }
      const reason = `${lock.holder} by the same request`;
      await pause(endMs, cannot(`spawn workload "${id}"`, "unavailable", reason), signal);
    }
  }

  /**
   * Takes cluster-wide locks on the names, domains, ports and volumes that a workload or an application is
   * about to use, and yields each lock as it is granted. HTTP ports are checked but not locked, because
   * workloads can share them. Throws the errors of {@linkcode Uniqueness.lock}. For an application, `id` is
   * its {@linkcode applicationId}.
   */
  async *lockAll(addresses: readonly Address[], id: string, signal?: AbortSignal): AsyncGenerator<Lock> {
    this.#checkDomains(addresses);
    await this.#check(addresses.filter(({ kind }) => kind.endsWith("port")), id);
    const exclusive = addresses.filter(({ kind }) => kind !== "HTTP port");
    for (const [address, ...others] of Map.groupBy(exclusive, lockKey).values()) {
      yield await this.lock(address, id, signal);
      // One lock covers a whole domain, but different URL paths of the domain can belong to different
      // workloads. Taking the lock checked only the first requested path for conflicts, so check the other
      // paths now.
      await this.#check(others.filter(isOfDomain), id);
    }
  }

  /** Throws `already-exists` if the name, a domain, a volume or a port belongs to another workload, schedule or application. */
  async check(spec: Addressed): Promise<void> {
    const addresses = addressesOf(spec);
    this.#checkDomains(addresses);
    await this.#check(addresses, "");
  }

  /**
   * Locks a name, domain, port or volume for a workload. Waits while the current owner is being stopped. Throws `already-exists`
   * if it belongs to another workload, schedule or application, or if a concurrent spawn has locked it.
   */
  async lock(address: Address, id: string, signal?: AbortSignal): Promise<Lock> {
    const { locks, core } = this.#options;
    const endMs = performance.now() + STOP_WAIT_MS;
    let rival: { id: string; waitedMs: number } | undefined;
    for (;;) {
      const holder = await this.#holder(address, id);
      if (holder !== undefined) {
        if (!holder.isEnding) throw taken(address, holder.id + holder.where);
        await pause(endMs, taken(address, `${holder.id}, which is being stopped`), signal);
        rival = undefined;
        continue;
      }
      const lock = await locks.take(lockKey(address), id);
      if (lock.kind === "held") {
        // Restart the wait whenever another starting workload acquires the lock on the name. That workload's
        // start may still be rejected, which would leave the name free for this workload.
        if (rival?.id !== lock.holder) rival = { id: lock.holder, waitedMs: 0 };
        const error = taken(address, `${rival.id}, which is being started`);
        // If the lock on the name is held for this same workload id, an agent that has since died left it
        // behind. In that case, wait long enough for the lock to expire.
        const patienceMs = rival.id === id ? EXPIRY_WAIT_MS : SAME_NAME_MS;
        if (rival.waitedMs > patienceMs && !core.isStopped(rival.id)) throw error;
        await pause(endMs, error, signal);
        rival.waitedMs += POLL_MS; // Add up the poll intervals instead of measuring real time, so that a stall of this process does not count as time spent waiting for the lock.
        continue;
      }
      // Check again whether the name is in use. Acquiring the lock may have fetched newer state from a node
      // that uses it.
      if (await this.#holder(address, id) === undefined) return lock;
      await lock.release();
    }
  }

  /**
   * Throws `already-exists` for the cluster's base domain and the names directly below it, which are reserved
   * for reaching workloads by name.
   */
  #checkDomains(addresses: readonly Address[]): void {
    const baseUrl = this.#options.baseUrl();
    for (const value of addresses.filter(isOfDomain).map(({ value }) => domainIn(value))) {
      if (value !== baseUrl && !coversDomain(`*.${baseUrl}`, value)) continue;
      const reason = `the domain "${value}" belongs to the cluster, whose workloads are served at ` +
        `<name>.${baseUrl}; use a name instead, or change the setting cluster-base-url`;
      throw cannot("admit the workload", "already-exists", reason);
    }
  }

  async #check(addresses: readonly Address[], id: string): Promise<void> {
    for (const address of addresses) {
      const holder = await this.#holder(address, id);
      if (holder !== undefined && !holder.isEnding) throw taken(address, holder.id + holder.where);
    }
  }

  /**
   * Returns the owner of a name, domain, volume or port, if any: a workload, a schedule or an application. Ignores the requester,
   * whose id is `id`. If the owner is a workload on another node, first fetches that node's state, because gossip may not have
   * reported a stop yet.
   */
  async #holder(address: Address, id: string): Promise<Holder | undefined> {
    const { core, states, schedules, apps } = this.#options;
    const reserved = id === E2B_HOLDER ? [] : e2bAddresses(this.#options.e2bHosts() ?? []);
    if (reserved.some(({ kind, value }) => conflicts(address, `${kind}/${value}`))) {
      return { id: E2B_HOLDER, isEnding: false, where: "" };
    }
    const app = apps.owner(address, id);
    if (app !== undefined) return { id: applicationId(app.name), isEnding: app.isEnding, where: "" };
    const schedule = address.kind === "name" ? schedules.find(address.value) : undefined;
    if (schedule !== undefined) return { id: `schedule ${schedule.id}`, isEnding: false, where: "" };
    const pool = address.kind === "name" ? this.#options.pools.find(address.value) : undefined;
    if (pool !== undefined && pool.id !== id) return { id: `pool ${pool.id}`, isEnding: false, where: "" };
    const known = this.#owner(address);
    // There is no conflict if nothing uses the name, domain, volume or port, or if this workload itself does.
    // If a replica uses it, it belongs to the replica's application, and applications were checked above.
    if (known === undefined || known.workload.id === id || known.workload.sourceRequest?.replica) {
      return undefined;
    }
    if (known.isLive && !known.isSelf) await states.catchUp(known.nodeId);
    const now = this.#owner(address);
    if (now === undefined || now.workload.id === id) return undefined;
    return {
      id: now.workload.id,
      isEnding: now.workload.status === "stopping" || core.isStopped(now.workload.id),
      where: now.isLive
        ? ""
        : ` on node "${now.nodeName}", which does not respond: stop it to free the ${address.kind}`,
    };
  }

  /** Returns the workload with this name, domain, volume or port, if any. */
  #owner({ kind, value }: Address): ListedInstance | undefined {
    const { core, view } = this.#options;
    switch (kind) {
      case "name":
        return core.named(value);
      case "domain":
      case "path":
        return view.atDomain(domainIn(value));
      case "volume":
        return view.withVolume(value, { ignoresBorrowers: true });
      case "host port":
        return view.atPort(parseHostPorts(value), { isPublished: false });
      case "HTTP port":
        return view.atPort(parseHostPorts(value), { isPublished: true });
    }
  }
}

/**
 * A name, domain, port or volume that must be unique among workloads and applications. Exception: several workloads can share an
 * `HTTP port`, as long as no workload has it as a `host port`. A `path` is a part of a domain, such as `example.org/api`.
 */
export interface Address {
  kind: "name" | "domain" | "path" | "volume" | "host port" | "HTTP port";
  /** The name, domain, path or volume name. For the format of ports, see {@linkcode hostPortsText}. */
  value: string;
  /** Whether other applications may own other paths of the same domain. Standalone workloads never may. */
  sharesDomain?: boolean;
}

type Addressed = Pick<
  WorkloadSpec,
  "name" | "domains" | "rules" | "mounts" | "ports" | "ownPorts" | "published" | "job"
>;

/**
 * Returns whether a workload's address, such as a host port or a domain, conflicts with the address `held`
 * that is already in use. `held` has the form `KIND/VALUE`.
 */
export function conflicts({ kind, value, sharesDomain }: Address, held: string): boolean {
  const [heldKind, heldValue] = held.split(/\/(.*)/);
  if (kind === "host port" || kind === "HTTP port") {
    return (heldKind === "host port" || heldKind === "HTTP port" && kind === "host port") &&
      compete(parseHostPorts(value), parseHostPorts(heldValue));
  }
  const isSame = kind === heldKind && value === heldValue;
  if (!isOfDomain({ kind }) || !isOfDomain({ kind: heldKind })) return isSame;
  if (sharesDomain && (kind === "path" || heldKind === "path")) return isSame;
  return domainsOverlap(domainIn(value), domainIn(heldValue));
}

/** Reports whether an address is a domain or a path of one. */
export function isOfDomain({ kind }: { kind: string }): boolean {
  return kind === "domain" || kind === "path";
}

/** Returns the domain part of a `domain` or `path` address. */
function domainIn(value: string): string {
  return value.split("/")[0];
}

/** Returns the key of the distributed lock for a name, domain, port or volume. */
function lockKey({ kind, value }: Address): string {
  if (isOfDomain({ kind })) return `domain/${withoutWww(domainIn(value))}`;
  if (kind !== "host port") return `${kind}/${value}`;
  const ports = parseHostPorts(value);
  return `${kind}/${hasWebPort(ports) ? "web" : ports.hostPort}/${ports.protocol}`;
}

/** Returns the id with which an application locks its names, domains, volumes and ports. */
export function applicationId(name: string): string {
  return `application "${name}"`;
}

/** The id with which the setting `e2b-hosts` has its names and ports. */
export const E2B_HOLDER = "the setting e2b-hosts";

/** Returns the names and ports that these values of the setting `e2b-hosts` keep from workloads. */
export function e2bAddresses(hosts: readonly string[]): Address[] {
  const web: Address[] = hosts.length > 0 ? [{ kind: "HTTP port", value: String(HTTPS_PORT) }] : [];
  if (!hosts.includes("api")) return web;
  return [
    { kind: "name", value: API_LABEL },
    { kind: "host port", value: hostPortsText(tcpPort(E2B_LISTENER_PORT)) },
    ...web,
  ];
}

/** Returns the name, domains, volumes and ports of a workload, in the order in which they are locked. */
export function addressesOf(
  { name, domains, rules = [], mounts, published, ports: httpPorts, ownPorts, job }: Addressed,
): Address[] {
  const ports = [...published, ...ownPorts.map(tcpPort)].sort((a, b) => a.hostPort - b.hostPort);
  const shared = httpPorts.map(({ hostPort }) => hostPort).filter((port) => !ownPorts.includes(port));
  const claims = [...domains, ...rules.filter(({ domain }) => domain !== "").map(claimOf)];
  const addresses = [
    ...claims.sort().map((value): Address => ({ kind: value.includes("/") ? "path" : "domain", value })),
    ...volumeNames(ownMounts({ mounts, job })).sort().map((value): Address => ({ kind: "volume", value })),
    ...ports.map((port): Address => ({ kind: "host port", value: hostPortsText(port) })),
    ...shared.map((port): Address => ({ kind: "HTTP port", value: String(port) })),
  ];
  return name === undefined ? addresses : [{ kind: "name", value: name }, ...addresses];
}

function taken({ kind, value, sharesDomain }: Address, holder: string): RuntimeError {
  const rule = kind === "domain"
    ? " (a domain includes its www name, and a wildcard the names below it)"
    : kind === "path" && !sharesDomain
    ? " (with this token, so do all paths of a domain that another application uses)"
    : kind.endsWith("port") && hasWebPort(parseHostPorts(value))
    ? " (80 and 443 count as one port)"
    : "";
  const remedy = kind.endsWith("port") ? "; choose another port" : "";
  const reason = `the ${kind} "${value}" belongs to ${holder}${rule}${remedy}`;
  return cannot("admit the workload", "already-exists", reason);
}

interface Holder {
  id: string;
  /**
   * Whether the workload or application that has the name is being stopped, so that the name will be free
   * soon.
   */
  isEnding: boolean;
  /**
   * Text that is appended to the "name is taken" error if the name belongs to something on an unreachable
   * node. Otherwise empty.
   */
  where: string;
}

/** Waits for one poll interval. Throws `error` if `endMs` has passed. */
async function pause(endMs: number, error: RuntimeError, signal?: AbortSignal): Promise<void> {
  signal?.throwIfAborted();
  if (performance.now() > endMs) throw error;
  await sleep(POLL_MS);
}
