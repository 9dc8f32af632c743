import { choiceAfter, declaredMinCopies, undeclaredOf } from "../../../../agent/apps/core/copies.ts";
import { type Application, AppService, type Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import type { BackupFields } from "../../../parse/backup.ts";

/** The default mirroring and backup settings for services that set none in `x-hypercore`. */
export interface Protection {
  /** Number of copies of each volume: 2 or 3, or zero if `--copies` was not given. */
  copies: number;
  /** Value of `--min-copies`; zero or absent if it was not given. */
  minCopies?: number;
  /** Whether the volumes are backed up. */
  hasBackup: boolean;
}

/**
 * Returns the effective `--copies` and `--backup` settings of a deployment: the flags if given, or else the
 * application's current settings.
 */
export async function protectionOf(
  { name, services }: Application,
  { options, api, action }: {
    options: { copies?: number; minCopies?: number; backup?: BackupFields };
    api: Api;
    action: string;
  },
): Promise<Protection> {
  const known = await api.client(AppService).getProtection({ application: name, ...undeclaredOf(services) })
    .catch(api.failure(action));
  const { copies, minCopies } = choiceAfter(known, {
    copies: options.copies ?? 0,
    minCopies: options.minCopies ?? 0,
  });
  const backup = options.backup ?? known.backup;
  return {
    copies: copies > 1 ? copies : 0,
    minCopies,
    hasBackup: backup !== undefined && backup.everySeconds !== 0,
  };
}

/** Returns the number of copies that a service's volumes get; 1 if they are not mirrored. */
export function copiesOf(service: Service, wanted: Protection): number {
  return (service.declaredCopies ?? service.template.volumeCopies) || wanted.copies || 1;
}

/** Returns the `min_copies` that a service requests for its volumes; 0 if it requests none. */
export function minCopiesOf(service: Service, wanted: Protection): number {
  return declaredMinCopies(service) || (copiesOf(service, wanted) > 1 ? wanted.minCopies ?? 0 : 0);
}

/** Whether a service's data is mirrored or backed up. */
export function isProtected(service: Service, wanted: Protection): boolean {
  return copiesOf(service, wanted) > 1 || wanted.hasBackup || service.template.backup !== undefined;
}

/** Whether a service's data is backed up, but not mirrored. */
export function hasOnlyBackups(service: Service, wanted: Protection): boolean {
  return isProtected(service, wanted) && copiesOf(service, wanted) === 1;
}
