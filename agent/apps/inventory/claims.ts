/**
 * Tracks an application's claims: the volumes and secrets that it uses but that lack its name as a prefix.
 * Only its revisions name these, and `down` deletes the revisions. So each change and each removal stores the
 * names in the application's record of host directories, which outlives the application.
 *
 * @module
 */
import { create } from "@bufbuild/protobuf";
import type { AppFolders, AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type AppClaims,
  AppClaimsSchema,
  type HostPath,
  HostPathSchema,
} from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { isNamedAfter } from "../../../runtime/volumes/names.ts";
import { requestedSecrets } from "../../cluster/secrets/requested_secrets.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "../store/app_store.ts";
import { variantsOf } from "../volumes/app_volumes.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface ClaimSources {
  store: Pick<AppStore, "directories" | "releases" | "revisions" | "hasRecordsForRedeploy">;
  volumeRecords: Pick<VolumeRecords, "registers">;
  /** A revision that is about to be stored. */
  next?: AppRevision;
}

/**
 * Returns the volumes and secrets that belong to an application although their names lack its prefix. Merges
 * the stored list with those found in the application's revisions.
 */
export function claimsOf(application: string, { store, volumeRecords, next }: ClaimSources): AppClaims {
  const { claims: stored = create(AppClaimsSchema), origins, keptBackup } = store.directories.get(
    application,
  );
  const revisions = [...next ? [next] : [], ...store.revisions.list(application).map(({ value }) => value)];
  const services = revisions.flatMap((revision) => revision.services.flatMap(variantsOf));
  const mounted = new Set(services.flatMap(({ template }) => requestedVolumes(template)));
  const external = new Set([...stored.externalVolumes, ...services.flatMap((each) => each.externalVolumes)]);
  const registers = volumeRecords.registers().filter(({ name }) => !isNamedAfter(application, name));
  // Version 0.4.0 did not store which volumes an application uses. For such applications, fall back on the
  // volumes that are recorded as copied from Docker or as backed up for the application.
  const recorded = registers.filter(({ id, name }) =>
    origins.some(({ volume }) => volume === name) || keptBackup?.volumeIds.includes(id)
  );
  const declared = registers.filter(({ id, name, holder }) =>
    !external.has(name) && (stored.declaredVolumeIds.includes(id) || (holder !== "" && mounted.has(name)))
  );
  const volumes = [...stored.volumes, ...mounted, ...[...recorded, ...declared].map(({ name }) => name)];
  const secrets = services.length > 0 ? secretsOf(services) : stored.secrets;
  const shares = services.flatMap(({ template }) =>
    template.mounts.flatMap((each) => each.externalShare ?? [])
  );
  return create(AppClaimsSchema, {
    externalShares: [
      ...new Map([...shares, ...stored.externalShares].map((each) => [each.volume, each])).values(),
    ],
    volumes: foreignNames(application, volumes),
    externalVolumes: [...external].sort(),
    declaredVolumeIds: declared.map(({ id }) => id).sort(),
    secrets: foreignNames(application, secrets),
    convertedPaths: convertedPathsOf(store.directories.get(application)),
  });
}

/**
 * Returns the list to store of the volumes and secrets that an application uses although their names do not
 * start with its name (its claims). Leaves out volumes that have neither data nor backups.
 *
 * Returns undefined if the list is empty and the application has no other records. Otherwise even an empty
 * list must be stored, because a missing list marks an application that version 0.4.0 removed.
 */
export function claimsToStore(application: string, sources: ClaimSources): AppClaims | undefined {
  const claims = claimsOf(application, sources);
  const existing = new Set(sources.volumeRecords.registers().map(({ name }) => name));
  const volumes = claims.volumes.filter((name) => existing.has(name));
  const externalVolumes = claims.externalVolumes.filter((name) => existing.has(name));
  const convertedPaths = claims.convertedPaths.slice(-MAX_DIRECTORIES);
  const count = volumes.length + externalVolumes.length + claims.secrets.length + convertedPaths.length +
    claims.externalShares.length;
  if (count === 0 && !sources.store.hasRecordsForRedeploy(application)) return undefined;
  return { ...claims, volumes, externalVolumes, convertedPaths };
}

/**
 * Throws `precondition` if a service would get an empty volume instead of an external share, as it would from a
 * request that was made without asking the cluster.
 */
export function checkExternalShares(
  { externalVolumes }: Service,
  { store, application, action }: {
    store: Pick<AppStore, "directories">;
    application: string;
    action: string;
  },
): void {
  const shares = externalVolumes.length > 0 ? store.directories.get(application).claims?.externalShares : [];
  const share = shares?.find(({ volume }) => externalVolumes.includes(volume));
  if (share === undefined) return;
  const remedy = 'deploy with "hypercore up", or define the volume with driver_opts';
  throw cannot(
    action,
    "precondition",
    `the external volume ${share.volume} is the share ${share.source}; ${remedy}`,
  );
}

/** Returns the current and former managed directories in an application's directory record, oldest first. */
export function convertedPathsOf({ claims, volumes }: AppFolders): HostPath[] {
  const all = [...claims?.convertedPaths ?? [], ...volumes];
  const unique = new Map(all.map(({ node, path }) => [`${node}:${path}`, { node, path }]));
  return Array.from(unique.values(), (each) => create(HostPathSchema, each));
}

function secretsOf(services: readonly Service[]): string[] {
  return services.flatMap(({ template }) => requestedSecrets(template));
}

/**
 * Returns the names that do not start with the application's name as their prefix, sorted and without
 * duplicates.
 */
function foreignNames(application: string, names: readonly string[]): string[] {
  return [...new Set(names)].filter((name) => !isNamedAfter(application, name)).sort();
}
