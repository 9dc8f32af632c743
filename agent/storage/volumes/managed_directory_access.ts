/**
 * Restricts who may export, replace or delete the volume of a managed directory, because it contains files
 * that root runs. See docs/trust.md.
 */

import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import { isAdmin, isRoot, type Principal } from "../../rpc/principal.ts";
import { denied } from "../../rpc/scope.ts";

/**
 * Throws `denied` if a client without the admin role reads, replaces or deletes the volume of a managed
 * directory. `verb` is used in the error message.
 */
export function checkVolumeRole(
  name: string,
  { verb, client }: { verb: string; client: Principal | undefined },
): void {
  if (isAdmin(client) || !isOfManagedDirectory(name)) return;
  throw denied(
    `${verb} volume`,
    name,
    "this token has no access to managed directories; use a token with the role admin",
  );
}

/**
 * Throws `denied` if a client with a token creates a volume whose name is reserved for managed directories.
 * The client could otherwise choose such a directory's files.
 */
export function checkNewVolumeName(name: string, client: Principal | undefined): void {
  if (isRoot(client) || !isOfManagedDirectory(name)) return;
  throw denied(
    "create volume",
    name,
    'names with "--node" are reserved for managed directories; choose another name',
  );
}
