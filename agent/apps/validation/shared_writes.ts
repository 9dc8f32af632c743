/**
 * Decides whether several replicas or versions of a service may write to the same data. They may if the service's
 * definition declares several replicas, or the client has consented once. They never may on a database's directory.
 *
 * @module
 */

import type { Mount } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { databaseAt, sharedDatabaseReason } from "../../../runtime/volumes/databases.ts";
import { commonWrites } from "../../spec/directories.ts";
import { replicaCount } from "../core/releases.ts";
import { runsSideBySide } from "../core/update_order.ts";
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
      databaseAt(target, service.template);
    if (database === undefined) continue;
    const writers = `${replicaCount(service)} replicas of "${service.name}"`;
    const reason = sharedDatabaseReason(writers, { name: database.name, target });
    throw cannot(action, "precondition", reason);
  }
}

/** Returns the entries of `AppRevision.shared_writes` that a second writer of a service's data needs. */
export function sharedWriteKeys(service: Service): string[] {
  // The owner has consented to several writers for the mounts in `shared_folders`, which are not pinned.
  return commonWrites(service).filter(({ pinned }) => pinned !== false)
    .map(({ target }) => `${service.name}:${target}`);
}

/**
 * Returns a new revision's `shared_writes`: the inherited consents, and those that its replicas and `start-first`
 * need. Throws `precondition` with the tag "shared-writes" if data would get a second writer that is neither
 * declared nor accepted. `before` are the services before the change. `risk` describes what is newly accepted.
 */
export function acceptSharedWrites(
  revision: AppRevision,
  { before, isAccepted, action }: { before: readonly Service[]; isAccepted: boolean; action: string },
): { keys: string[]; risk?: string } {
  const known = [
    ...revision.sharedWrites,
    ...before.filter((each) => replicaCount(each) > 1).flatMap(sharedWriteKeys),
  ];
  const accepted = new Set(revision.sharedWrites);
  const remedies = new Set<string>();
  const problems = revision.services.flatMap(({ service }) => {
    const { name, replicas = 1, declaredReplicas = replicas } = service;
    const isScaled = replicaCount(service) > 1 && declaredReplicas <= 1;
    if (!isScaled && !runsSideBySide(revision, name)) return [];
    const keys = sharedWriteKeys(service);
    for (const key of keys) accepted.add(key);
    const targets = keys.filter((key) => !known.includes(key)).map((key) => key.slice(name.length + 1));
    if (declaredReplicas > 1 || targets.length === 0) return [];
    remedies.add(isScaled ? "keep 1 replica" : 'remove "order: start-first"');
    const writers = isScaled
      ? `${replicas} replicas of "${name}"`
      : `with start-first, two versions of "${name}"`;
    return `${writers} would write to the same data in "${targets.join('", "')}"`;
  });
  if (problems.length === 0) return { keys: [...accepted] };
  const risk = `${
    problems.join(", and ")
  }. That can corrupt the data, unless the program is made for several writers`;
  if (isAccepted) return { keys: [...accepted], risk };
  const remedy = [...remedies].join(" and ");
  throw new MissingConsent(
    `${action} without consent`,
    `${risk}; if it is, add --yes (in the API, allowsSharedWrites). Otherwise, ${remedy}`,
    { tag: "shared-writes", explanation: `${risk}.` },
  );
}
