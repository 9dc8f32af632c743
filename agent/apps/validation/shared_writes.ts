/**
 * Decides whether several replicas of a service may write to the same data. They may if the service's
 * definition declares them, or the client consents. They never may on a database's directory.
 *
 * @module
 */

import type { Mount } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { databaseAt, sharedDatabaseReason } from "../../../runtime/volumes/databases.ts";
import { commonWrites } from "../../spec/directories.ts";
import { replicaCount } from "../core/releases.ts";
import { MissingConsent } from "./consent.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** A mount that contains a database's data directory. */
interface DatabaseMount {
  /** Name of the database program, such as "PostgreSQL". */
  name: string;
  target: string;
}

/** Returns the mounts through which several replicas of a service can write to the same data. */
export function sharedWrites(service: Service): Mount[] {
  return replicaCount(service) < 2 ? [] : commonWrites(service);
}

/**
 * Throws `precondition` if several replicas of a service would write to a database's directory. The directory is
 * recognized by its mount target, or is one of those that a node has `found`.
 */
export function rejectSharedDatabase(
  service: Service,
  { found = [], action }: { found?: readonly DatabaseMount[]; action: string },
): void {
  for (const { target } of sharedWrites(service)) {
    const database = found.find((each) => each.target === target) ??
      databaseAt(target, service.template.env);
    if (database === undefined) continue;
    const writers = `${replicaCount(service)} replicas of "${service.name}"`;
    const reason = sharedDatabaseReason(writers, { name: database.name, target });
    throw cannot(action, "precondition", reason);
  }
}

/**
 * Throws `precondition` with the tag "shared-writes" if the data of a service would get a second writer that the
 * service's definition does not declare. `before` are the services before the change.
 */
export function rejectUndeclaredWriters(
  services: readonly Service[],
  { before, action }: { before: readonly Service[]; action: string },
): void {
  // The owner has consented to several writers for the mounts in `shared_folders`, which are not pinned.
  const exclusive = (service: Service) => sharedWrites(service).filter(({ pinned }) => pinned !== false);
  const problems = services.flatMap((service) => {
    const { name, replicas = 1, declaredReplicas = replicas } = service;
    const shared = before.filter((each) => each.name === name).flatMap(exclusive).map(({ target }) => target);
    const targets = exclusive(service).map(({ target }) => target).filter((each) => !shared.includes(each));
    if (declaredReplicas > 1 || targets.length === 0) return [];
    return `${replicas} replicas of "${name}" would write to the same data in "${targets.join('", "')}"`;
  });
  if (problems.length === 0) return;
  const risk = `${
    problems.join(", and ")
  }. That can corrupt the data, unless the program is made for several writers`;
  throw new MissingConsent(
    `${action} without consent`,
    `${risk}; if it is, add --yes (in the API, allows_shared_writes)`,
    { tag: "shared-writes", explanation: `${risk}.` },
  );
}
