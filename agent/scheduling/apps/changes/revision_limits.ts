/** The limits that apply to a revision as a whole. A dry run checks them too. */

import type { AppRevision } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { slotOfVolume } from "../../../../runtime/volumes/generated_names.ts";
import { MAX_VALUE_BYTES } from "../../../cluster/records/core/limits.ts";
import { requireUpgraded } from "../../../cluster/state/core/upgrades.ts";
import { RAISED_LIMITS_LEVEL } from "../../../cluster/state/raised_limits.ts";
import { MAX_BACKUP_VOLUMES } from "../../../spec/backup_plan.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { refusal } from "../check_application.ts";
import { onNode } from "../core/global_services.ts";
import { encodeRevision, raisedLimitInRevision } from "./revision_encoding.ts";
import { desiredReplicas, slotIdOf } from "../core/situation.ts";
import type { AppChangesOptions } from "./types.ts";

/** Has the length of the digests that a rollout adds to its revision. */
const SOME_DIGEST = `sha256:${"0".repeat(64)}`;

/**
 * Throws `invalid` if a revision does not fit into a record, and `precondition` if a member's release could
 * not read it. A repair changes no definition, so a member with an earlier release does not prevent it.
 */
export function requireStorable(
  revision: AppRevision,
  { core, action, isRepair }: Pick<AppChangesOptions, "core"> & { action: string; isRepair?: boolean },
): void {
  const bytes = encodeRevision(withDigests(revision));
  if (bytes.length > MAX_VALUE_BYTES) {
    const reason =
      `the definitions of its services have ${Math.ceil(bytes.length / 1024)} KiB, and the limit is ` +
      `${MAX_VALUE_BYTES / 1024} KiB; move long variables, labels and commands into secrets or files, ` +
      "or split the application";
    throw refusal(action, "invalid", reason);
  }
  const feature = isRepair ? undefined : raisedLimitInRevision(bytes);
  if (feature !== undefined) requireUpgraded(core, { action, feature, level: RAISED_LIMITS_LEVEL });
}

function withDigests(revision: AppRevision): AppRevision {
  const services = revision.services.map((release) => {
    const template = release.service!.template!;
    if (template.imageDigest !== "" || template.imageRef.includes("@") || release.replicaIds.length === 0) {
      return release;
    }
    const pinned = { ...template, imageDigest: SOME_DIGEST };
    return { ...release, service: { ...release.service!, template: pinned } };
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
  throw refusal(action, "invalid", reason);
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
      ? onNode(replica.release.service!, replica.node)
      : replica.release.service!;
    if (template!.backup === undefined) return [];
    return [...requestedVolumes(template!), ...declared.get(slotIdOf(application, replica)) ?? []]
      .map((name) => ({ name, node: template!.node }));
  });
  const byNode = Map.groupBy(volumes, ({ node }) => node);
  const movable = byNode.get("") ?? [];
  const counts = byNode.values().map((tied) => new Set([...movable, ...tied].map(({ name }) => name)).size);
  return Math.max(0, ...counts);
}
