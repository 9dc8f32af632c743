/**
 * Adds up what the workloads of a scope use. A workload counts from the moment it is accepted until it is
 * removed, also while it is stopped, asleep or on a dead node. During a rollout, an application can have more
 * replicas than its revisions plan. These are its surplus, of which one replica per scope does not count.
 */

import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ScopeReservation } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { isPoolMember } from "../../spec/pool_members.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { msUntilExpiry } from "../../spec/ttl.ts";
import { quotaUse } from "../../trust/policy/candidates.ts";

/** An amount of each resource that a scope can limit. */
export interface ScopeUse {
  milliCpus: number;
  memoryBytes: number;
  replicas: number;
}

/** A workload, replica or revision that counts although the cluster's state may not have it yet. */
export type Reservation = Omit<ScopeReservation, "$typeName">;

export interface UseSources {
  core: Pick<ClusterCore, "list" | "replicas">;
  apps: {
    names: ReadonlySet<string>;
    record(name: string): { revision: string } | undefined;
    rollout(name: string): { value: { serving: string } } | undefined;
    revisions: { get(name: string, key: string): { services: readonly ServiceRelease[] } | undefined };
  };
}

type Sources = UseSources & { reserved: readonly Reservation[]; nowMs: number };

/**
 * Returns what the revisions and single workloads of a scope need, and that amount with the surplus. Neither has
 * the `unclaimed` members of the scope's pools, which give way.
 */
export function scopeUse(
  scope: string,
  sources: Sources,
): { planned: ScopeUse; withSurplus: ScopeUse; unclaimed: WorkloadState[] } {
  const reserved = sources.reserved.filter(({ owner }) => scopeCovers(scope, owner));
  const revised = reserved.filter(({ kind }) => kind === "revision").map(({ owner }) => owner);
  const names = [...new Set([...sources.apps.names, ...revised])].filter((name) => scopeCovers(scope, name));
  // A single workload that `update` has converted to an application is a replica only in the revision.
  const replicaIds = new Set(
    names.flatMap((name) => revisionsOf(name, sources).flat()).flatMap(({ replicaIds }) => replicaIds),
  );
  const singles = new Map<string, ScopeUse>();
  const unclaimed = new Map<string, WorkloadState>();
  for (const { isLive, workload, workload: { id, sourceRequest: request } } of sources.core.list()) {
    if (request === undefined || request.replica !== undefined || replicaIds.has(id)) continue;
    // A job runs once, whereas any other workload that has exited can be started again.
    if (request.job !== undefined && hasEnded(workload)) continue;
    if (!scopeCovers(scope, owningApplication(request) ?? request.name)) continue;
    if (!isPoolMember(request)) singles.set(id, useOf(request));
    else if (workload.status === "stopping") continue;
    // Only its own node removes an expired sandbox.
    else if (!isLive && msUntilExpiry(request, sources.nowMs) <= 0) continue;
    else if (workload.claimedAtMs > 0n) singles.set(id, useOf(request));
    else if (isLive) unclaimed.set(id, workload);
  }
  for (const each of reserved) {
    if (each.kind === "workload" && !unclaimed.has(each.id)) singles.set(each.id, each);
  }
  const uses = names.map((name) => applicationUse(name, { ...sources, reserved }));
  const planned = sum([...singles.values(), ...uses.map((use) => use.planned)]);
  const surplus = sum(uses.map((use) => use.surplus));
  const spare = largest(uses.map((use) => use.spare));
  const withSurplus = eachResource((key) => planned[key] + surplus[key] - spare[key]);
  return { planned, withSurplus, unclaimed: [...unclaimed.values()] };
}

/**
 * Returns what an application needs. `planned` is the larger of the desired and the serving revision, because
 * a failed rollout keeps the latter. `spare` is the part of the surplus that one replica accounts for.
 */
export function applicationUse(
  name: string,
  sources: Sources,
): Record<"planned" | "surplus" | "spare", ScopeUse> {
  const reserved = sources.reserved.filter(({ owner }) => owner === name);
  const revised = reserved.filter(({ kind }) => kind === "revision");
  const planned = largest([...revisionsOf(name, sources).map(revisionUse), ...revised]);
  const replicas = new Map<string, ScopeUse>();
  for (const { isLive, workload: { id, sourceRequest } } of sources.core.replicas(name)) {
    if (isLive) replicas.set(id, useOf(sourceRequest));
  }
  for (const each of reserved) if (each.kind === "replica") replicas.set(each.id, each);
  const [present, one] = [sum([...replicas.values()]), largest([...replicas.values()])];
  const surplus = eachResource((key) => Math.max(0, present[key] - planned[key]));
  return { planned, surplus, spare: eachResource((key) => Math.min(one[key], surplus[key])) };
}

export function revisionUse(services: readonly ServiceRelease[]): ScopeUse {
  return sum(
    services.flatMap(({ service, replicaIds, outdated }) =>
      replicaIds.map((id) => useOf((outdated[id] ?? service).template))
    ),
  );
}

export function useOf(request: VmSpawnRequest | undefined): ScopeUse {
  return { ...quotaUse(request), replicas: 1 };
}

function revisionsOf(name: string, { apps }: UseSources): (readonly ServiceRelease[])[] {
  return [apps.record(name)?.revision, apps.rollout(name)?.value.serving]
    .map((key) => apps.revisions.get(name, key ?? "")?.services ?? []);
}

export function sum(uses: readonly ScopeUse[]): ScopeUse {
  return eachResource((key) => uses.reduce((total, use) => total + use[key], 0));
}

function largest(uses: readonly ScopeUse[]): ScopeUse {
  return eachResource((key) => uses.reduce((most, use) => Math.max(most, use[key]), 0));
}

function eachResource(amount: (key: keyof ScopeUse) => number): ScopeUse {
  return { milliCpus: amount("milliCpus"), memoryBytes: amount("memoryBytes"), replicas: amount("replicas") };
}
