import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClaimRules, NetworkRules } from "../../runtime/contract/network_rules.ts";
import type { SignatureRule } from "../../runtime/image/mod.ts";
import { cannot, type RuntimeError } from "../../runtime/lib/errors.ts";
import { isOfManagedDirectory } from "../../runtime/volumes/generated_names.ts";
import { cdiChanges, isCdiName } from "../../runtime/oci/cdi.ts";
import { deviceMounts } from "../../runtime/oci/devices.ts";
import type { AddressSupply } from "../cluster/subnets/core/address_supply.ts";
import { commonDirectory } from "../spec/directories.ts";
import { type LimitUse, MAX_HOST_PORTS, MAX_WORKLOADS, REMEDIES } from "../spec/limits.ts";
import { allocatedBytes, askedMemoryText, claimedBytes } from "../spec/resources.ts";
import type { ReplicaSpec, WorkloadSpec } from "../spec/mod.ts";
import { ownMounts, volumeNames } from "../spec/mounts.ts";
import { hostPortsText, overlap, relayedPorts, tcpPort } from "../spec/ports.ts";
import { type Allowlist, deviceEntry, entryFor, notAllowed } from "../../runtime/access/allowlist.ts";
import type { FreeMemory } from "./free_memory.ts";
import { owningApplication } from "../spec/replica_name.ts";

const NONE: ReadonlySet<string> = new Set();

/** CPU and memory of a node that are available to workloads. */
export interface Capacity {
  milliCpus: number;
  memoryBytes: number;
}

/** Resources that an {@linkcode AdmissionLedger} has allocated. */
export interface Usage extends Capacity {
  workloads: number;
  /** Number of IP addresses in the node's subnets. */
  addresses: number;
}

/**
 * The properties of a workload that admission checks. `runtime` is absent while the workload has no process,
 * and therefore no microVM.
 */
export type Allocation =
  & Pick<
    WorkloadSpec,
    | "reservedMilliCpus"
    | "memoryBytes"
    | "reservedBytes"
    | "name"
    | "domains"
    | "ports"
    | "ownPorts"
    | "published"
    | "mounts"
    | "writtenDirectories"
    | "replica"
    | "job"
  >
  & Partial<Pick<WorkloadSpec, "runtime" | "networkMode">>;

interface LedgerSources {
  /**
   * Returns how many workload addresses the node can provide. While it returns undefined, addresses are not a
   * limit.
   */
  addressSupply?: () => AddressSupply | undefined;
  /** Measures the node's free memory. If absent, admission considers only reservations. */
  memory?: FreeMemory;
}

/**
 * Allocates this node's resources to workloads. Each method is synchronous, so that concurrent spawns cannot both allocate the last
 * resources.
 */
export class AdmissionLedger {
  readonly #allocations = new Map<string, Allocation>();

  constructor(readonly capacity: Capacity, private readonly node: LedgerSources = {}) {}

  /** The maximum number of workload addresses on this node, and how to raise it. */
  get addresses(): AddressSupply {
    return this.node.addressSupply?.() ?? { max: MAX_WORKLOADS, remedy: REMEDIES.workloads };
  }

  /** Sum of the resources that are reserved for this node's workloads. */
  get usage(): Usage {
    return usageOf(this.#allocations.values());
  }

  /** Sum of the resources that are reserved for the workloads that are not in `without`. */
  usageWithout(without: ReadonlySet<string>): Usage {
    return usageOf(this.#allocations.entries().filter(([id]) => !without.has(id)).map(([, other]) => other));
  }

  /** Memory that would be left if every workload used its full limit, in bytes. */
  get unclaimedBytes(): number {
    const claimed = this.#allocations.values().reduce((sum, each) => sum + claimedBytes(each), 0);
    return Math.max(0, this.capacity.memoryBytes - claimed);
  }

  /** The usage and maximum of each of the node's resources. */
  get limits(): LimitUse[] {
    const { usage, capacity } = this;
    const ports = new Set(this.#allocations.values().flatMap(hostPorts));
    return [
      {
        name: "vCPUs",
        used: usage.milliCpus / 1000,
        max: capacity.milliCpus / 1000,
        remedy: REMEDIES.milliCpus,
      },
      {
        name: "MiB of memory",
        used: mebibytes(capacity.memoryBytes - this.room().memoryBytes),
        max: mebibytes(capacity.memoryBytes),
        remedy: REMEDIES.memoryBytes,
      },
      { name: "places for workloads", used: usage.workloads, max: MAX_WORKLOADS, remedy: REMEDIES.workloads },
      { name: "addresses", used: usage.addresses, ...this.addresses },
      { name: "host ports", used: ports.size, max: MAX_HOST_PORTS, remedy: REMEDIES.hostPorts },
    ];
  }

  /**
   * Returns the resources that would be free if the workloads in `without` were gone. Memory counts only if
   * it is both unreserved and actually free.
   */
  room(without = NONE): Usage {
    const used = this.usageWithout(without);
    const reservations = this.#allocations.entries().map(([id, each]) => [id, allocatedBytes(each)] as const);
    const freeBytes = this.node.memory?.leftBytes(reservations, without) ?? Infinity;
    return {
      milliCpus: Math.max(0, this.capacity.milliCpus - used.milliCpus),
      memoryBytes: Math.max(0, Math.min(freeBytes, this.capacity.memoryBytes - used.memoryBytes)),
      workloads: Math.max(0, MAX_WORKLOADS - used.workloads),
      addresses: Math.max(0, this.addresses.max - used.addresses),
    };
  }

  /**
   * Returns the error if a workload cannot be admitted, or else undefined. `without` contains the ids of
   * workloads that stop before the new one starts; their allocations are ignored.
   */
  refusal(allocation: Allocation, without: ReadonlySet<string> = NONE): RuntimeError | undefined {
    return this.#refusal(allocation, { without, left: this.room(without) });
  }

  /**
   * Returns the error that prevents changing the resources of an admitted workload, or undefined if the new
   * allocation fits. Unlike in {@linkcode refusal}, the workload may keep the memory that it already has,
   * even on a full node.
   */
  changeRefusal(id: string, allocation: Allocation): RuntimeError | undefined {
    const without = new Set([id]);
    const left = this.room(without);
    const present = this.#allocations.get(id);
    if (present !== undefined) left.memoryBytes = Math.max(left.memoryBytes, allocatedBytes(present));
    return this.#refusal(allocation, { without, left });
  }

  #refusal(
    allocation: Allocation,
    { without, left }: { without: ReadonlySet<string>; left: Usage },
  ): RuntimeError | undefined {
    const others = [...this.#allocations].filter(([id]) => !without.has(id));
    if (left.workloads === 0) {
      return refuse("exhausted", `the node has ${MAX_WORKLOADS} workloads, its limit; ${REMEDIES.workloads}`);
    }
    if (allocation.reservedMilliCpus > left.milliCpus) {
      return refuse(
        "exhausted",
        `${allocation.reservedMilliCpus / 1000} vCPUs are requested, and ${left.milliCpus / 1000} of ` +
          `${this.capacity.milliCpus / 1000} are left; ${REMEDIES.milliCpus}`,
      );
    }
    if (allocatedBytes(allocation) > left.memoryBytes) {
      return refuse(
        "exhausted",
        `${askedMemoryText(allocation)}, and ${mebibytes(left.memoryBytes)} of ` +
          `${mebibytes(this.capacity.memoryBytes)} MiB are left; ${REMEDIES.memoryBytes}`,
      );
    }
    const { max, remedy } = this.addresses;
    if (usageOf([allocation]).addresses > left.addresses) {
      return refuse("exhausted", `all ${max} addresses of the node are in use; ${remedy}`);
    }
    const tooManyPorts = this.portRefusal([allocation], without);
    if (tooManyPorts !== undefined) return tooManyPorts;
    for (const [id, other] of others) {
      if (allocation.name !== undefined && other.name === allocation.name) {
        return refuse("already-exists", `the name "${allocation.name}" belongs to ${id}`);
      }
      const isShared = isSameApplication(allocation.replica, other.replica);
      const domain = allocation.domains.find((each) => other.domains.includes(each));
      if (domain !== undefined && !isShared) {
        return refuse("already-exists", `the domain "${domain}" belongs to ${id}`);
      }
      const port = conflictingPort(allocation, other) ?? conflictingPort(other, allocation);
      if (port !== undefined && !isShared) {
        return refuse("already-exists", `the host port "${port}" belongs to ${id}`);
      }
      const volume = volumeNames(ownMounts(allocation)).find((name) =>
        isShared && isOfManagedDirectory(name)
          ? commonDirectory(writtenIn(name, allocation), writtenIn(name, other)) !== undefined
          : volumeNames(ownMounts(other)).includes(name)
      );
      if (
        volume !== undefined && !canShareData(allocation.replica, other.replica) &&
        !isJobBeside(allocation, other)
      ) {
        return refuse("already-exists", `the volume "${volume}" belongs to ${id}`);
      }
      // Check for a host directory that both workloads write to. As in Docker, unrelated workloads may share
      // one, but a replica and the new replica that replaces it may not run on it at the same time.
      const directory = commonDirectory(allocation.writtenDirectories ?? [], other.writtenDirectories ?? []);
      if (directory !== undefined && isShared && !canShareData(allocation.replica, other.replica)) {
        return refuse("already-exists", `the directory "${directory}" belongs to ${id}`);
      }
    }
  }

  /**
   * Returns an error if the node would exceed its limit on host ports after adding `added` and removing the
   * workloads in `without`.
   */
  portRefusal(added: readonly Allocation[], without: ReadonlySet<string>): RuntimeError | undefined {
    const kept = [...this.#allocations].filter(([id]) => !without.has(id)).map(([, other]) => other);
    if (new Set([...kept, ...added].flatMap(hostPorts)).size <= MAX_HOST_PORTS) return undefined;
    return refuse(
      "exhausted",
      `the node would have more than ${MAX_HOST_PORTS} host ports open; ${REMEDIES.hostPorts}`,
    );
  }

  /** Returns the id of a workload, other than `without`, that mounts the volume `name`; undefined if there is none. */
  volumeOwner(name: string, without?: string): string | undefined {
    return [...this.#allocations].find(([id, { mounts }]) => {
      return id !== without && volumeNames(mounts).includes(name);
    })?.[0];
  }

  /** Returns the ids of the other workloads that share a volume with this one. */
  sharing(id: string): string[] {
    const volumes = volumeNames(this.#allocations.get(id)?.mounts ?? []);
    return [...this.#allocations].filter(([other, { mounts }]) =>
      other !== id && volumeNames(mounts).some((name) => volumes.includes(name))
    ).map(([other]) => other);
  }

  /** Allocates resources to a workload. Throws the error that {@linkcode refusal} returns. */
  reserve(id: string, allocation: Allocation): void {
    const refusal = this.refusal(allocation);
    if (refusal !== undefined) throw refusal;
    this.#allocations.set(id, allocation);
  }

  /**
   * Replaces the resources that are reserved for a workload. Throws the error from {@linkcode changeRefusal}
   * if the node cannot provide them.
   */
  change(id: string, allocation: Allocation): void {
    const refusal = this.changeRefusal(id, allocation);
    if (refusal !== undefined) throw refusal;
    this.#allocations.set(id, allocation);
  }

  /** Allocates resources to a workload that already exists on this node, even if they exceed the node's capacity. */
  adopt(id: string, allocation: Allocation): void {
    this.#allocations.set(id, allocation);
  }

  /**
   * Releases the CPU, memory, address, ports and volumes of a workload that has exited for good. Its name and
   * domains stay reserved.
   */
  retire(id: string): void {
    const allocation = this.#allocations.get(id);
    if (allocation !== undefined) {
      this.#allocations.set(id, {
        ...allocation,
        reservedMilliCpus: 0,
        memoryBytes: 0,
        runtime: undefined,
        networkMode: { type: "none" },
        ports: [],
        ownPorts: [],
        published: [],
        mounts: [],
        writtenDirectories: [],
      });
    }
  }

  release(id: string): void {
    this.#allocations.delete(id);
  }
}

/**
 * Whether two workloads may use the same volume or writable host directory at the same time. This is allowed
 * for replicas of one service, and for services that share the data in their application's Compose file.
 *
 * A replica may start beside the one that it replaces only if its own service is among its sharers. That also
 * holds if two nodes start both replicas at once. `a` is the workload that starts.
 */
export function canShareData(a: Sharer | undefined, b: Sharer | undefined): boolean {
  if (a === undefined || b === undefined || !isSameApplication(a, b)) return false;
  if (a.slotId === b.slotId) return a.sharers.includes(a.service);
  return a.service === b.service || a.sharers.includes(b.service) || b.sharers.includes(a.service);
}

/**
 * Returns the paths inside a volume that a workload mounts for writing. For the volume of a managed
 * directory, two workloads conflict only if these paths overlap, as with bind mounts.
 */
function writtenIn(volume: string, { mounts }: Allocation): string[] {
  return mounts.flatMap((mount) =>
    mount.type === "volume" && mount.name === volume && !mount.isReadOnly ? `/${mount.subpath ?? ""}` : []
  );
}

/** Restrictions that the policies impose on an admitted workload. */
export interface Admission {
  /** Restrictions of the workload's network. If absent, the network is unrestricted. */
  networkRules?: NetworkRules;
  /**
   * Whether a policy's `allowed_capabilities` forbids NET_RAW. A replica then runs without that capability.
   */
  deniesRawSockets?: boolean;
  /** Signature rules that the image must satisfy, checked before the start. */
  signatures?: readonly SignatureRule[];
}

/** Admission control: checks each workload against the policies before the workload starts. `Policy` is opaque to this module. */
export interface AdmissionPolicies<Policy = unknown> {
  /**
   * Returns the policy of a spawn request as `own`, and its JSON text for storage with the workload. The request either contains
   * the policy or refers to it by name. `own` is absent if the request has no policy.
   */
  choose(request: VmSpawnRequest): Promise<{ own?: Policy; policyJson: string }>;
  /**
   * Evaluates the node's policies and `own`, the workload's own policy. Throws `denied` or `precondition` if the workload may not
   * run on this node.
   */
  admit(
    own: Policy | undefined,
    workload: WorkloadSpec & { id?: string },
    options?: { isDryRun?: boolean },
  ): Admission;
  /**
   * Returns the network restrictions for a workload with the policy `own`, or undefined if its network is
   * unrestricted. `claimed` are the rules of a sandbox's claim.
   */
  networkRules(own: Policy | undefined, claimed?: ClaimRules): NetworkRules | undefined;
  /** Returns a suspended scope that includes a workload; undefined if there is none, or the records are not open yet. */
  suspendedScope(request: VmSpawnRequest): string | undefined;
}

/** The devices that workloads can use on this node. */
export class NodeDevices {
  readonly #allowlist: Allowlist;
  readonly #cdiDirs: readonly string[] | undefined;

  /** `cdiDirs` are the directories with specifications of the Container Device Interface (CDI). */
  constructor({ allowlist, cdiDirs }: { allowlist: Allowlist; cdiDirs?: readonly string[] }) {
    this.#allowlist = allowlist;
    this.#cdiDirs = cdiDirs;
  }

  /**
   * Checks that this node has the requested devices and allows their use. Otherwise throws `precondition` with
   * the reason. `pendingGrants` lists allowlist entries that count as present.
   */
  async check(
    spec: Pick<WorkloadSpec, "devices" | "hasHostUsers" | "replica" | "job">,
    pendingGrants: readonly string[] = [],
  ): Promise<void> {
    const { devices, hasHostUsers } = spec;
    const application = owningApplication(spec);
    const refused = devices.map(({ source }) => source).filter((source) =>
      !pendingGrants.includes(deviceEntry(source)) &&
      this.#allowlist.refused([deviceEntry(source)], application).length > 0
    );
    if (refused.length > 0) {
      const reason = notAllowed(...refused.map((source) => entryFor(application, deviceEntry(source))));
      throw cannot(`use device "${refused[0]}"`, "precondition", reason, { tag: "host-access" });
    }
    await cdiChanges(devices.map(({ source }) => source).filter(isCdiName), this.#cdiDirs);
    await deviceMounts(devices.filter(({ source }) => !isCdiName(source)), {
      hasUserNamespace: !hasHostUsers,
    });
  }
}

/**
 * Reports whether two workloads are replicas of the same application. If so, both can have the same domains and host ports, for
 * example during an update.
 */
function isSameApplication(
  a: Pick<ReplicaSpec, "application"> | undefined,
  b: Pick<ReplicaSpec, "application"> | undefined,
): boolean {
  return a !== undefined && a.application === b?.application;
}

/**
 * Whether two workloads belong to the same application, and at least one is a one-off job started by
 * `hypercore run SERVICE`.
 */
function isJobBeside(a: Allocation, b: Allocation): boolean {
  const application = a.job?.application ?? b.job?.application;
  return application !== undefined &&
    [a, b].every(({ job, replica }) => (replica ?? job)?.application === application);
}

type Sharer = Pick<ReplicaSpec, "application" | "service" | "slotId" | "sharers">;

function hostPorts({ ports, published }: Allocation): number[] {
  return [...ports.map(({ hostPort }) => hostPort), ...published.flatMap(relayedPorts)];
}

/**
 * Returns a host port that the first workload needs exclusively, but `other` uses too; undefined if there is none. HTTP ports can
 * be shared unless a workload needs them exclusively.
 */
function conflictingPort({ published, ownPorts }: Allocation, other: Allocation): string | undefined {
  const used = [...other.ports.map(({ hostPort }) => tcpPort(hostPort)), ...other.published];
  const port = [...ownPorts.map(tcpPort), ...published].find((a) => used.some((b) => overlap(a, b)));
  return port && hostPortsText(port);
}

/** Returns the total node resources that these allocations use. */
export function usageOf(allocations: Iterable<Allocation>): Usage {
  const usage = { milliCpus: 0, memoryBytes: 0, workloads: 0, addresses: 0 };
  for (const allocation of allocations) {
    usage.milliCpus += allocation.reservedMilliCpus;
    usage.memoryBytes += allocatedBytes(allocation);
    usage.workloads++;
    if (allocation.networkMode === undefined) usage.addresses++;
  }
  return usage;
}

function refuse(code: "exhausted" | "already-exists", reason: string): RuntimeError {
  return cannot("admit the workload", code, reason);
}

function mebibytes(bytes: number): number {
  return Math.max(0, Math.floor(bytes / 1_048_576));
}
