/** Reads the state of an application before a change. */

import type {
  AppRevision,
  AppRollout,
  Service,
  ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { notFound, notReceived } from "../validation/check_application.ts";
import { type InheritedNames, inheritedNames } from "../core/host_names.ts";
import { runningServices } from "./merge.ts";
import { survivorsOf } from "../core/releases.ts";
import { meets, observe } from "../core/problems.ts";
import type { AppChangesOptions } from "./types.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** The state of an application before a change. */
export interface Current {
  /** The revision that the application is currently meant to run. */
  revision: AppRevision;
  key: string;
  rollout: AppRollout | undefined;
  /**
   * Revisions whose replicas can be reused for unchanged services, in order of preference:
   * - the desired revision, unless its rollout has failed
   * - the serving revision, whose replicas receive the requests
   */
  bases: readonly AppRevision[];
  /** Services of a failed revision whose replicas still run and can be reused. */
  survivors: readonly ServiceRelease[];
}

/**
 * Returns undefined if the application does not exist. Throws if it is being removed, or if this node has not
 * received its desired revision yet.
 */
export function currentOf(
  name: string,
  { store, core, action }: Pick<AppChangesOptions, "store" | "core"> & { action: string },
): Current | undefined {
  const record = store.record(name);
  if (record === undefined) return undefined;
  if (record.isRemoving) throw cannot(action, "precondition", "it is being removed");
  const revision = store.revisions.get(name, record.revision);
  if (revision === undefined) throw notReceived(action, record.revision);
  const rollout = store.rollout(name)?.value;
  const hasFailed = rollout?.phase === "failed" && rollout.revision === record.revision;
  const serving = store.revisions.get(name, rollout?.serving ?? "");
  const bases = [hasFailed ? undefined : revision, serving].filter((each) => each !== undefined);
  const survivors = hasFailed ? survivorsOf(revision, rollout, core.replicas(name)) : [];
  return { revision, key: record.revision, rollout, bases: [...new Set(bases)], survivors };
}

/** Throws `not-found` if the application does not exist. */
export function required(current: Current | undefined, name: string): Current {
  if (current === undefined) throw notFound(name);
  return current;
}

/**
 * Returns the revision on which a change is based: the desired revision, or the serving revision if the
 * rollout has failed.
 */
export function baseOf(current: Current | undefined): AppRevision | undefined {
  return current?.bases[0] ?? current?.revision;
}

export function servicesOf(current: Current): Service[] {
  return baseOf(current)!.services.map(({ service }) => service);
}

/** Throws `not-found` unless one of the services has this name. */
export function findService(services: readonly Service[], name: string, action: string): void {
  if (services.some((service) => service.name === name)) return;
  const known = services.map((service) => service.name).join(", ");
  throw cannot(action, "not-found", `it has no service "${name.slice(0, 64)}", only ${known}`);
}

/**
 * Returns an application's deployed services, the names of its running services, and `isRerun`, which tests
 * whether a replica of one of the `chosen` services has already run to completion.
 */
export function activityOf(
  name: string,
  { core, current, chosen }: Pick<AppChangesOptions, "core"> & {
    current?: Current;
    chosen: readonly string[];
  },
) {
  const observed = observe(core.replicas(name), current?.rollout);
  const survivors = current?.survivors.filter(({ replicaIds }) =>
    replicaIds.some((id) => observed.instances.get(id)?.workload.status === "running")
  );
  const releases = current?.bases.at(0)?.services ?? survivors ?? [];
  const ids = releases.filter(({ service }) => chosen.includes(service.name)).flatMap(({ replicaIds }) =>
    replicaIds
  );
  return {
    deployed: releases.map(({ service }) => service),
    running: runningServices(releases, observed),
    isRerun: (id: string) => ids.includes(id) && meets(id, { ...observed, condition: "completed" }),
  };
}

/** Returns the host names that new replicas of the application inherit. */
export function inheritedNamesOf(
  name: string,
  { store, core }: Pick<AppChangesOptions, "store" | "core">,
): InheritedNames {
  // Look at the revision that is currently running before the revision that is to be deployed, because the
  // running replicas wrote the existing data.
  const releases = [store.record(name)?.revision, store.rollout(name)?.value.serving]
    .flatMap((key) => store.revisions.get(name, key ?? "")?.services ?? []);
  return inheritedNames(name, { stored: store.hostnames(name), releases, instances: core.replicas(name) });
}
