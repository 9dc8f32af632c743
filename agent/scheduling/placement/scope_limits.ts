/**
 * Enforces the limits of scopes, whoever changes a workload in them. Stopped, sleeping and unreachable workloads
 * count (scope_use.ts), so starts, wake-ups, moves, failovers and restores need no check.
 *
 * A node reserves what it is about to start or store, under the scope's lock and after it has asked all nodes
 * for their reservations. Reservations are kept in memory, so that they end with the node's agent. The unclaimed
 * members of pools use only what is left, and are removed when another workload needs it.
 */

import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { TokenLimits } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { countOf } from "../../../runtime/lib/wording/amounts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { Records } from "../../cluster/records/records.ts";
import { scopesOf } from "../../cluster/secrets/scope_records.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { membersBelow, SCOPE_RULES_LEVEL } from "../../cluster/core/upgrades.ts";
import { type Locks, releasing, takeWithin } from "../../cluster/state/locks.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { usesFreeMemory, usesIdleCpus } from "../../spec/resources.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import {
  applicationUse,
  type Reservation,
  revisionUse,
  type ScopeUse,
  scopeUse,
  sum,
  useOf,
  type UseSources,
} from "./scope_use.ts";

/** How long a change waits for the lock of its scope, in milliseconds. A node of 0.6.0 holds it during a pull. */
const LOCK_WAIT_MS = 120_000;
/** How long a node has to list its reservations, in milliseconds. */
const ASK_MS = 2_000;
/** How long a change waits for rollouts to stop their surplus replicas, and how often it checks, in milliseconds. */
const SURPLUS_WAIT_MS = 30_000, SURPLUS_POLL_MS = 1_000;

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

/** A scope's limit of one resource. `rule` states it for error messages. */
type Limit = typeof RESOURCES[number] & { limit: number; rule: string };

export interface ScopeLimitsOptions extends UseSources {
  records: Pick<Records, "list" | "read">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  core: UseSources["core"] & Pick<ClusterCore, "nodes" | "isMember">;
  network: Pick<PeerNetwork, "peer">;
  states: Pick<StateFetcher, "catchUp">;
  locks: Pick<Locks, "take">;
  manager: { removeUnclaimed(ids: readonly string[]): void };
  signal: AbortSignal;
}

/** A new revision of an application, or a new single workload, job or replica. */
export interface Demand {
  /** The name that decides the scope: that of the application, or of a workload that belongs to none. */
  owner: string;
  /** The revision's services, which replace the application's present ones. */
  services?: readonly ServiceRelease[];
  /** The new workload, if the demand is not a revision. */
  request?: VmSpawnRequest;
  /** The new workload's id. */
  id?: string;
  /** The services or workloads that a client starts, by name. Each needs limits of its own. */
  started?: readonly { name: string; template?: VmSpawnRequest }[];
  /** Which unclaimed members of pools give way to the demand; all by default. */
  displaces?: (member: WorkloadState) => boolean;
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
  readonly #reserved = new Set<Reservation>();
  /** Queues this node's demands by scope, so that they need not poll the cluster's lock. */
  readonly #queues = new KeyedLock();

  constructor(options: ScopeLimitsOptions) {
    this.#options = options;
  }

  /** Returns what counts towards the limits of a scope, without the surplus of rollouts. */
  used(scope: string): ScopeUse {
    const { planned, unclaimed } = scopeUse(scope, this.#sources([]));
    return sum([planned, ...unclaimed.map(({ sourceRequest }) => useOf(sourceRequest))]);
  }

  /** Returns the ids of the unclaimed members for which the limits of a pool's scopes have no room. */
  surplusMembers(pool: string): string[] {
    return this.#displaced({ owner: pool }, []).ids;
  }

  /** Returns this node's reservations in a scope. */
  reservations(scope: string): Reservation[] {
    return [...this.#reserved].filter(({ owner }) => scopeCovers(scope, owner));
  }

  /**
   * Returns why a demand is rejected according to what this node knows now; undefined if it fits. `others` are
   * the reservations of other nodes.
   */
  refusal(demand: Demand, others: readonly Reservation[] = []): RuntimeError | undefined {
    const { owner, started = [], action } = demand;
    for (const { rule, unlimited } of this.#limitsOf(owner).flatMap(({ limits }) => limits)) {
      const open = started.find(({ template }) => template !== undefined && unlimited?.matches(template));
      if (open === undefined) continue;
      const remedy = `set ${unlimited?.composeKey} in its Compose file`;
      return cannot(action, "denied", `${rule}, so "${open.name}" needs a limit of its own; ${remedy}`);
    }
    const excess = this.#excess(owner, { added: [reservationOf(demand)], others, measure: "planned" });
    const reason = excess?.reason ??
      (demand.displaces && this.#displaced(demand, [...others, reservationOf(demand)]).reason);
    return reason === undefined ? undefined : cannot(action, "exhausted", reason);
  }

  /** Throws the {@linkcode refusal} of a demand. Reserves nothing. */
  check(demand: Demand, others?: readonly Reservation[]): void {
    const refusal = this.refusal(demand, others);
    if (refusal !== undefined) throw refusal;
  }

  /**
   * Returns why an application cannot start these replicas besides those that it has; undefined if it can.
   * `isOwn` means that the application must stop replicas of its own, whatever other rollouts do.
   */
  shortage(
    owner: string,
    starts: readonly { id: string; request: VmSpawnRequest }[],
  ): { reason: string; isOwn: boolean } | undefined {
    const limits = this.#limitsOf(owner).flatMap(({ limits }) => limits);
    if (limits.length === 0) return undefined;
    const added = starts.map(({ id, request }): Reservation => ({
      ...useOf(request),
      id,
      owner,
      kind: "replica",
    }));
    const { surplus, spare } = applicationUse(owner, this.#sources(added));
    if (limits.every(({ key }) => surplus[key] === 0)) return undefined;
    const excess = this.#excess(owner, { added, others: [], measure: "withSurplus" });
    return excess && { reason: excess.reason, isOwn: surplus[excess.key] > spare[excess.key] };
  }

  /**
   * Checks a demand against the present state of all reachable nodes, and reserves it. Dispose the result once
   * the revision is stored, or the workload is in this node's view of the cluster or has failed to start.
   * Throws the {@linkcode refusal}, `exhausted` if rollouts keep their surplus, or `unavailable` if a scope
   * stays locked.
   */
  async reserve(demand: Demand, signal = this.#options.signal): Promise<AsyncDisposable> {
    const { owner, action } = demand;
    const scopes = this.#limitsOf(owner).map(({ scope }) => scope).sort();
    await using held = new AsyncDisposableStack();
    if (scopes.length === 0) return held.move();
    const own = reservationOf(demand);
    const record = (): void => {
      this.#reserved.add(own);
      held.defer(() => void this.#reserved.delete(own));
    };
    if (!this.#grows(own)) {
      this.check(demand);
      record();
      return held.move();
    }
    for (const endMs = performance.now() + SURPLUS_WAIT_MS;; await sleep(SURPLUS_POLL_MS, signal)) {
      const excess = await this.#queues.run(scopes[0], async () => {
        await using locks = await this.#lock(scopes, { action, signal });
        let others = await this.#askNodes({ scope: scopes.join() }, signal);
        this.check(demand, others);
        const displacedIds = this.#displaced(demand, [...others, own]).ids;
        if (displacedIds.length > 0) {
          this.#options.manager.removeUnclaimed(displacedIds);
          others = await this.#askNodes({ scope: scopes.join(), displacedIds }, signal);
          // A member may have been claimed meanwhile.
          this.check(demand, others);
          const isLeft = this.#displaced(demand, [...others, own]).ids.length > 0;
          if (isLeft) {
            return { reason: "the ready members of the scope's pools have not given way; try again" };
          }
        }
        const excess = this.#excess(owner, { added: [own], others, measure: "withSurplus" });
        if (excess !== undefined) return excess;
        record();
        // A node of 0.6.0 asks for no reservations, so only the lock keeps it from exceeding the limit.
        if (membersBelow(this.#options.core, SCOPE_RULES_LEVEL).length > 0) held.use(locks.move());
      }, { signal });
      if (excess === undefined) return held.move();
      if (performance.now() > endMs) throw cannot(action, "exhausted", excess.reason);
    }
  }

  async #lock(
    scopes: readonly string[],
    { action, signal }: { action: string; signal: AbortSignal },
  ): Promise<AsyncDisposableStack> {
    await using held = new AsyncDisposableStack();
    for (const scope of scopes) {
      const take = () => this.#options.locks.take(`scope/${scope}`, action);
      const lock = await takeWithin(take, { timeoutMs: LOCK_WAIT_MS, signal });
      if (lock.kind === "held") {
        const reason = `another workload in the scope "${scope}" is still starting; try again later`;
        throw cannot(action, "unavailable", reason);
      }
      held.use(releasing(lock));
    }
    return held.move();
  }

  /** Returns the reservations of the other nodes, and fetches their states and records. */
  async #askNodes(
    question: { scope: string; displacedIds?: string[] },
    signal: AbortSignal,
  ): Promise<Reservation[]> {
    const { core, network, states, recordSync } = this.#options;
    const ask = (call: (id: string) => Promise<unknown>) =>
      askNodes(core, {
        isWanted: ({ isSelf }) => !isSelf,
        ask: async ({ id }) => void await call(id),
        signal,
      });
    const others: Reservation[] = [];
    await ask(async (id) => {
      const answer = await network.peer(id).listReservations(question, { signal, timeoutMs: ASK_MS });
      others.push(...answer.reservations);
    });
    // The states come second, so that they have every workload whose reservation had already ended.
    await ask((id) => Promise.all([states.catchUp(id), recordSync.catchUpAll(id)]));
    return others;
  }

  /** Returns a limit that the `added` reservations exceed. Those that need no more than before exceed none. */
  #excess(
    owner: string,
    { added, others, measure }: {
      added: readonly Reservation[];
      others: readonly Reservation[];
      measure: "planned" | "withSurplus";
    },
  ): { key: keyof ScopeUse; reason: string } | undefined {
    for (const { scope, limits } of this.#limitsOf(owner)) {
      const after = scopeUse(scope, this.#sources([...others, ...added]))[measure];
      const exceeded = limits.find(({ key, limit }) =>
        after[key] > limit && after[key] > scopeUse(scope, this.#sources(others))[measure][key]
      );
      if (exceeded === undefined) continue;
      const { key, rule, format } = exceeded;
      const raise = `have the limit raised with "${commandLine`hypercore token update --scope ${scope}`}"`;
      const remedy = measure === "planned"
        ? "; lower the request, scale down or remove other workloads"
        : " during another update; try again after that update";
      return { key, reason: `${rule}, and this would make ${format(after[key])}${remedy}, or ${raise}` };
    }
  }

  /**
   * Returns the unclaimed members that must go if these reservations are to stay within the limits. `reason` is set
   * if the members that do not give way to the demand still exceed a limit. All nodes choose the same members.
   */
  #displaced(
    { owner, displaces = () => true }: Pick<Demand, "owner" | "displaces">,
    reserved: readonly Reservation[],
  ): { ids: string[]; reason?: string } {
    const ids: string[] = [];
    for (const { scope, limits } of this.#limitsOf(owner)) {
      const { withSurplus, unclaimed } = scopeUse(scope, this.#sources(reserved));
      const members = unclaimed.filter(({ id }) => !ids.includes(id)).sort((a, b) =>
        compareTexts(a.id, b.id)
      );
      const used = sum([withSurplus, ...members.map(({ sourceRequest }) => useOf(sourceRequest))]);
      const exceeded = () => limits.find(({ key, limit }) => used[key] > limit);
      for (const { id, sourceRequest } of members.filter(displaces)) {
        if (exceeded() === undefined) break;
        ids.push(id);
        for (const { key } of limits) used[key] -= useOf(sourceRequest)[key];
      }
      const rule = members.every(displaces) ? undefined : exceeded()?.rule;
      if (rule !== undefined) return { ids, reason: `${rule}, which its workloads and pools have reached` };
    }
    return { ids };
  }

  /** Reports whether a reservation needs more than its application has been granted already. */
  #grows(reservation: Reservation): boolean {
    if (reservation.kind === "workload") return true;
    const before = applicationUse(reservation.owner, this.#sources([]));
    const after = applicationUse(reservation.owner, this.#sources([reservation]));
    return RESOURCES.some(({ key }) =>
      after.planned[key] > before.planned[key] || after.surplus[key] > before.surplus[key]
    );
  }

  #sources(more: readonly Reservation[]): UseSources & { reserved: Reservation[]; nowMs: number } {
    const { core, apps } = this.#options;
    return { core, apps, reserved: [...this.#reserved, ...more], nowMs: Date.now() };
  }

  /** Returns the scopes that have limits for an application or single workload. */
  #limitsOf(owner: string): { scope: string; limits: Limit[] }[] {
    return scopesOf(this.#options.records, owner).map(({ scope, limits }) => ({
      scope,
      limits: RESOURCES.flatMap((resource) => {
        const limit = limits === undefined ? 0 : resource.limitIn(limits);
        const rule = `the scope "${scope}" is limited to ${resource.format(limit)}`;
        return limit === 0 ? [] : { ...resource, limit, rule };
      }),
    })).filter(({ limits }) => limits.length > 0);
  }
}

function reservationOf({ owner, services = [], request, id = "" }: Demand): Reservation {
  if (request === undefined) return { ...revisionUse(services), id, owner, kind: "revision" };
  return { ...useOf(request), id, owner, kind: request.replica === undefined ? "workload" : "replica" };
}
