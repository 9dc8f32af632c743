/** The limits that apply to a revision as a whole. A dry run checks them too. */

import { toBinary } from "@bufbuild/protobuf";
import {
  type AppRevision,
  AppRevisionSchema,
  type ServiceRelease,
  ServiceReleaseSchema,
  ServiceSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { MAX_VALUE_BYTES } from "../../cluster/records/core/limits.ts";
import { MAX_BACKUP_VOLUMES } from "../../spec/backup_plan.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { onNode } from "../core/global_services.ts";
import { encodeCompact, encodeRevision } from "../store/revision_encoding.ts";
import { desiredReplicas, slotIdOf } from "../core/situation.ts";
import type { AppChangesOptions } from "./types.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { requireUpgraded } from "../../cluster/core/upgrades.ts";

/** Has the length of the digests that a rollout adds to its revision. */
const SOME_DIGEST = `sha256:${"0".repeat(64)}`;
/** Upper bound of the bytes that protobuf's tags and lengths add to an entry of a list or map. */
const FRAMING_BYTES = 16;

/** The feature level from which a node mounts a tmpfs for a volume with tmpfs options. */
const TMPFS_VOLUMES_LEVEL = 3;

/**
 * Throws `invalid` if a revision does not fit into a record, and `precondition` if a member's release could
 * not read it. A repair changes no definition, so a member with an earlier release does not prevent it.
 */
export function requireStorable(
  revision: AppRevision,
  { core, action, isRepair }: Pick<AppChangesOptions, "core"> & { action: string; isRepair?: boolean },
): void {
  const mounts = revision.services.flatMap(({ service }) => service.template.mounts);
  if (!isRepair && mounts.some(({ type, tmpfsOptions }) => type === "volume" && tmpfsOptions.length > 0)) {
    requireUpgraded(core, { action, feature: "a shared tmpfs volume", level: TMPFS_VOLUMES_LEVEL });
  }
  const bytes = encodeRevision(withDigests(revision));
  if (bytes.length > MAX_VALUE_BYTES) {
    const reason =
      `the definitions of its services have ${Math.ceil(bytes.length / 1024)} KiB, and the limit is ` +
      `${MAX_VALUE_BYTES / 1024} KiB; move long variables, labels and commands into secrets or files, ` +
      "or split the application";
    throw cannot(action, "invalid", reason);
  }
}

/**
 * Throws like {@linkcode requireStorable} for the largest partial revision that a failure of this update could
 * leave (core/partial_revision.ts). The controller cannot reject that revision, because its replicas already
 * run. `bases` are the revisions whose services may stay.
 */
export function requirePartialStorable(
  revision: AppRevision,
  { action, bases }: { action: string; bases: readonly AppRevision[] },
): void {
  if (bases.length === 0) return;
  const versions = possibleReleases(withDigests(revision), bases.map(withDigests));
  const rest = { ...revision, backup: revision.backup ?? bases.at(-1)!.backup, services: [] };
  const plainBytes = versions.reduce(
    (sum, releases) => sum + Math.max(...releases.map(plainBytesOf)),
    toBinary(AppRevisionSchema, rest).length + FRAMING_BYTES,
  );
  if (plainBytes <= MAX_VALUE_BYTES) return;
  const { length } = encodeCompact({ ...rest, services: versions.flat() });
  if (length > MAX_VALUE_BYTES) {
    const reason =
      `if the update fails, old and new definitions of its services are stored together; they have ` +
      `${Math.ceil(length / 1024)} KiB, and the limit is ${
        MAX_VALUE_BYTES / 1024
      } KiB; change fewer services ` +
      "at a time, or move long variables, labels and commands into secrets or files";
    throw cannot(action, "invalid", reason);
  }
}

/** Returns, for each service, the releases of which a partial revision has at most one, each at its largest. */
function possibleReleases(revision: AppRevision, bases: readonly AppRevision[]): ServiceRelease[][] {
  const nameOf = ({ service }: ServiceRelease) => service.name;
  const earlier = Map.groupBy(bases.flatMap(({ services }) => services), nameOf);
  const updated = revision.services.map((release) => {
    const olds = earlier.get(nameOf(release)) ?? [];
    earlier.delete(nameOf(release));
    const ids = new Set(release.replicaIds);
    const replaced = olds.flatMap(({ replicaIds, outdated, service }) =>
      replicaIds.filter((id) => !ids.has(id)).map((id) => [id, outdated[id] ?? service])
    );
    if (replaced.length === 0 && olds.every((old) => plainBytesOf(old) <= plainBytesOf(release))) {
      return [release];
    }
    // An old replica stays in the new release only beside a new replica.
    const outdated = { ...release.outdated, ...ids.size > 1 ? Object.fromEntries(replaced) : {} };
    const hostnames = Object.assign({}, ...olds.map((old) => old.hostnames), release.hostnames);
    return [{ ...release, outdated, hostnames }, ...olds];
  });
  return [...updated, ...earlier.values()];
}

/** Returns an upper bound of a release's size in a plain revision. Encodes a definition that replicas share once. */
function plainBytesOf(release: ServiceRelease): number {
  let bytes = toBinary(ServiceReleaseSchema, { ...release, outdated: {} }).length + FRAMING_BYTES;
  for (const [service, entries] of Map.groupBy(Object.entries(release.outdated), ([, service]) => service)) {
    const { length } = toBinary(ServiceSchema, service);
    for (const [id] of entries) bytes += id.length + length + FRAMING_BYTES;
  }
  return bytes;
}

function withDigests(revision: AppRevision): AppRevision {
  const services = revision.services.map((release) => {
    const template = release.service.template;
    if (template.imageDigest !== "" || template.imageRef.includes("@") || release.replicaIds.length === 0) {
      return release;
    }
    const pinned = { ...template, imageDigest: SOME_DIGEST };
    return { ...release, service: { ...release.service, template: pinned } };
  });
  return { ...revision, services };
}

interface BackupCheck extends Pick<AppChangesOptions, "volumeRecords"> {
  application: string;
  before: AppRevision | undefined;
  /** Names of the volumes that the new replicas get because their images declare them. */
  imageVolumes: readonly string[];
  action: string;
  isRollback?: boolean;
}

/**
 * Throws `invalid` if failovers or drains could give one node more volumes with periodic backups than it can back
 * up together. An application that is beyond the limit already can still change, unless that adds volumes. A
 * rollback is always allowed, because a stored revision may be older than the limit.
 */
export function requireBackupsFit(
  revision: AppRevision,
  { application, before, volumeRecords, imageVolumes, action, isRollback }: BackupCheck,
): void {
  if (isRollback) return;
  const existing = volumeRecords.holders().map(({ name }) => name);
  const count = mostOnOneNode(revision, { application, known: [...existing, ...imageVolumes] });
  if (count <= MAX_BACKUP_VOLUMES || count <= mostOnOneNode(before, { application, known: existing })) return;
  const reason = `one node may have to back up ${count} of its volumes together, and the limit is ` +
    `${MAX_BACKUP_VOLUMES}; back up fewer services, or split the application`;
  throw cannot(action, "invalid", reason);
}

/**
 * Returns how many volumes with periodic backups can gather on one node. Only the volumes of a replica that is
 * tied to a node stay apart. `known` has volume names, among them those that the images declare.
 */
function mostOnOneNode(
  revision: AppRevision | undefined,
  { application, known }: { application: string; known: readonly string[] },
): number {
  const declared = Map.groupBy(known, slotOfVolume);
  const volumes = desiredReplicas(revision).flatMap((replica) => {
    const { template } = replica.node
      ? onNode(replica.release.service, replica.node)
      : replica.release.service;
    if (template.backup === undefined) return [];
    return [...requestedVolumes(template), ...declared.get(slotIdOf(application, replica)) ?? []]
      .map((name) => ({ name, node: template.node }));
  });
  const byNode = Map.groupBy(volumes, ({ node }) => node);
  const movable = byNode.get("") ?? [];
  const counts = byNode.values().map((tied) => new Set([...movable, ...tied].map(({ name }) => name)).size);
  return Math.max(0, ...counts);
}
