/**
 * Enforces the limits of scopes, whoever changes a workload in them. A workload counts
 * from the moment it is accepted until it is removed, also while it is stopped, asleep or on a dead node.
 * Starts, wake-ups, moves, failovers and restores therefore need no check.
 */

import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { TokenLimits } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { countOf } from "../../../runtime/lib/wording/amounts.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { Records } from "../../cluster/records/records.ts";
import { scopesOf } from "../../cluster/secrets/scope_records.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { type Locks, takeWithin } from "../../cluster/state/locks.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { usesFreeMemory, usesIdleCpus } from "../../spec/resources.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { quotaUse } from "../../trust/policy/candidates.ts";

/** How long a change waits for another one in its scope, which may be pulling an image, in milliseconds. */
const LOCK_WAIT_MS = 120_000;

/** An amount of each resource that a scope can limit. */
export interface ScopeUse {
  milliCpus: number;
  memoryBytes: number;
  replicas: number;
}

/** The resources that a scope can limit. A limit of 0 means none. */
const RESOURCES: readonly {
  key: keyof ScopeUse;
  limitIn(limits: TokenLimits): number;
  format(amount: number): string;
  /** How to find a workload that has no limit for the resource, and the Compose key that gives it one. */
  unlimited?: { matches(request: VmSpawnRequest): boolean; composeKey: string };
}[] = [
  {
    key: "milliCpus",
    limitIn: ({ cpus = 0 }) => Math.round(cpus * 1000),
    format: (amount) => countOf(amount / 1000, "vCPU"),
    unlimited: { matches: usesIdleCpus, composeKey: "cpus" },
  },
  {
    key: "memoryBytes",
    limitIn: ({ memoryBytes = 0n }) => Number(memoryBytes),
    format: (amount) => `${Math.floor(amount / 2 ** 20)} MiB of memory`,
    unlimited: { matches: usesFreeMemory, composeKey: "mem_limit" },
  },
  {
    key: "replicas",
    limitIn: ({ replicas = 0 }) => replicas,
    format: (amount) => countOf(amount, "replica"),
  },
];

export interface ScopeLimitsOptions {
  records: Pick<Records, "list" | "read">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  core: Pick<ClusterCore, "list" | "nodes">;
  states: Pick<StateFetcher, "catchUp">;
  locks: Pick<Locks, "take">;
  apps: {
    names: ReadonlySet<string>;
    record(name: string): { revision: string } | undefined;
    rollout(name: string): { value: { serving: string } } | undefined;
    revisions: { get(name: string, key: string): { services: readonly ServiceRelease[] } | undefined };
  };
  signal: AbortSignal;
}

/** A new revision of an application, or a new single workload or job. */
export interface Demand {
  /** The name that decides the scope: that of the application, or of a workload that belongs to none. */
  owner: string;
  /** The revision's services, which replace the application's present ones. */
  services?: readonly ServiceRelease[];
  /** The new workload, if the demand is not a revision. */
  request?: VmSpawnRequest;
  /** The services or workloads that a client starts, by name. Each needs limits of its own. */
  started?: readonly { name: string; template?: VmSpawnRequest }[];
  /** What the change does, for error messages, such as `scale "shop"`. */
  action: string;
}

/** Returns the demand of a new single workload or job. */
export function workloadDemand(request: VmSpawnRequest, action: string): Demand {
  const { name } = request;
  return {
    owner: owningApplication(request) ?? name,
    request,
    started: [{ name, template: request }],
    action,
  };
}

export class ScopeLimits {
  readonly #options: ScopeLimitsOptions;

  constructor(options: ScopeLimitsOptions) {
    this.#options = options;
  }

  /** Returns what counts towards the limits of a scope, optionally `without` the replicas of one application. */
  used(scope: string, without?: string): ScopeUse {
    const { core, apps } = this.#options;
    const names = [...apps.names].filter((name) => scopeCovers(scope, name));
    // A single workload that `update` has converted to an application is a replica only in the revision.
    const replicaIds = new Set(
      names.flatMap((name) => this.#revisions(name).flat()).flatMap(({ replicaIds }) => replicaIds),
    );
    const singles = new Map<string, ScopeUse>();
    for (const { workload, workload: { id, sourceRequest: request } } of core.list()) {
      if (request === undefined || request.replica !== undefined || replicaIds.has(id)) continue;
      // A job runs once, whereas any other workload that has exited can be started again.
      if (request.job !== undefined && hasEnded(workload)) continue;
      if (scopeCovers(scope, owningApplication(request) ?? request.name)) singles.set(id, useOf(request));
    }
    return sum([...singles.values(), ...names.filter((name) => name !== without).map(this.#applicationUse)]);
  }

  /** Returns why a demand is rejected according to what this node knows now; undefined if it fits. */
  refusal(demand: Demand): RuntimeError | undefined {
    const { owner, services, started = [], action } = demand;
    for (const { scope, limits } of this.#limitsOf(owner)) {
      const asked = askedBy(demand);
      const others = this.used(scope, services && owner);
      for (const { key, limitIn, format, unlimited } of RESOURCES) {
        const limit = limitIn(limits);
        if (limit === 0) continue;
        const rule = `the scope "${scope}" is limited to ${format(limit)}`;
        const open = started.find(({ template }) => unlimited?.matches(template!));
        if (open !== undefined) {
          const remedy = `set ${unlimited!.composeKey} in its Compose file`;
          return cannot(action, "denied", `${rule}, so "${open.name}" needs a limit of its own; ${remedy}`);
        }
        const total = others[key] + asked[key];
        if (total <= limit || !this.#grows(demand, key)) continue;
        const reason =
          `${rule}, and this would make ${format(total)}; lower the request, scale down or remove other ` +
          `workloads, or have the limit raised with "hypercore token update"`;
        return cannot(action, "exhausted", reason);
      }
    }
  }

  /** Throws the {@linkcode refusal} of a demand. Reserves nothing. */
  check(demand: Demand): void {
    const refusal = this.refusal(demand);
    if (refusal !== undefined) throw refusal;
  }

  /**
   * Checks a demand against the present state of all reachable nodes, and locks its scopes against other
   * growth. Dispose the result once the revision is stored or the workload has started. Throws the {@linkcode
   * refusal}, or `unavailable` if a scope stays locked.
   */
  async reserve(demand: Demand, signal = this.#options.signal): Promise<AsyncDisposable> {
    const { core, locks, states, recordSync } = this.#options;
    await using held = new AsyncDisposableStack();
    const scopes = this.#limitsOf(demand.owner).map(({ scope }) => scope);
    if (scopes.length > 0 && RESOURCES.some(({ key }) => this.#grows(demand, key))) {
      for (const scope of scopes.sort()) {
        const take = () => locks.take(`scope/${scope}`, demand.action);
        const lock = await takeWithin(take, { timeoutMs: LOCK_WAIT_MS, signal });
        if (lock.kind === "held") {
          const reason = `another workload in the scope "${scope}" is still starting; try again later`;
          throw cannot(demand.action, "unavailable", reason);
        }
        held.defer(() => lock.release());
      }
      // Ask every node, because a lock names only the node that its last holder has changed.
      await askNodes(core, {
        isWanted: ({ isSelf }) => !isSelf,
        ask: async ({ id }) => void await Promise.all([states.catchUp(id), recordSync.catchUpAll(id)]),
        signal,
      });
    }
    this.check(demand);
    return held.move();
  }

  /** Returns the scopes whose limits apply to an application or single workload. */
  #limitsOf(owner: string): { scope: string; limits: TokenLimits }[] {
    return scopesOf(this.#options.records, owner).flatMap(({ scope, limits }) =>
      limits !== undefined && RESOURCES.some(({ limitIn }) => limitIn(limits) > 0) ? [{ scope, limits }] : []
    );
  }

  /** Reports whether a demand needs more of a resource. One that does not is accepted even above the limit. */
  #grows(demand: Demand, key: keyof ScopeUse): boolean {
    return demand.services === undefined || askedBy(demand)[key] > this.#applicationUse(demand.owner)[key];
  }

  /** Returns the larger of the desired and the serving revision, because a failed rollout keeps the latter. */
  readonly #applicationUse = (name: string): ScopeUse => {
    const uses = this.#revisions(name).map((services) => askedBy({ services }));
    return eachResource((key) => Math.max(0, ...uses.map((use) => use[key])));
  };

  #revisions(name: string): (readonly ServiceRelease[])[] {
    const { apps } = this.#options;
    return [apps.record(name)?.revision, apps.rollout(name)?.value.serving]
      .map((key) => apps.revisions.get(name, key ?? "")?.services ?? []);
  }
}

function askedBy({ services = [], request }: Pick<Demand, "services" | "request">): ScopeUse {
  if (request !== undefined) return useOf(request);
  return sum(
    services.flatMap(({ service, replicaIds, outdated }) =>
      replicaIds.map((id) => useOf((outdated[id] ?? service).template))
    ),
  );
}

function useOf(request: VmSpawnRequest): ScopeUse {
  return { ...quotaUse(request), replicas: 1 };
}

function sum(uses: readonly ScopeUse[]): ScopeUse {
  return eachResource((key) => uses.reduce((total, use) => total + use[key], 0));
}

function eachResource(amount: (key: keyof ScopeUse) => number): ScopeUse {
  return { milliCpus: amount("milliCpus"), memoryBytes: amount("memoryBytes"), replicas: amount("replicas") };
}
