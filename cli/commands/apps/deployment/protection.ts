import { undeclaredOf } from "../../../../agent/scheduling/apps/core/copies.ts";
import { type Application, AppService, type Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import type { BackupFields } from "../../../parse/backup.ts";

/** What protects the data of the services that set nothing in `x-hypercore`. */
export interface Protection {
  /** Number of copies of their volumes: 2 or 3, or zero without `--copies`. */
  copies: number;
  /** Whether their volumes are backed up. */
  hasBackup: boolean;
}

/** Returns the `--copies` and `--backup` that a deployment has in effect: those of its flags, or else those that the application has. */
export async function protectionOf(
  { name, services }: Application,
  { options, api, action }: { options: { copies?: number; backup?: BackupFields }; api: Api; action: string },
): Promise<Protection> {
  const known = await api.client(AppService).getProtection({ application: name, ...undeclaredOf(services) })
    .catch(api.failure(action));
  const copies = options.copies ?? known.copies;
  const backup = options.backup ?? known.backup;
  return {
    copies: copies > 1 ? copies : 0,
    hasBackup: backup !== undefined && backup.everySeconds !== 0,
  };
}

/** Returns the number of copies that a service's volumes get; 1 for plain ones. */
export function copiesOf(service: Service, wanted: Protection): number {
  return (service.declaredCopies ?? service.template!.volumeCopies) || wanted.copies || 1;
}

/** Reports whether a service asks for copies or backups of its data. */
export function isProtected(service: Service, wanted: Protection): boolean {
  return copiesOf(service, wanted) > 1 || wanted.hasBackup || service.template!.backup !== undefined;
}

/** Reports whether backups are all that protects a service's data. */
export function hasOnlyBackups(service: Service, wanted: Protection): boolean {
  return isProtected(service, wanted) && copiesOf(service, wanted) === 1;
}
