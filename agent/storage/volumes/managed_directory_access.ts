/** Who may handle the volume of a covered folder as a whole. It has the files that root runs; see docs/trust.md. */

import { isOfManagedDirectory } from "../../../runtime/volumes/generated_names.ts";
import { isAdmin, isRoot, type Principal } from "../../rpc/principal.ts";
import { denied } from "../../rpc/scope.ts";

/** Throws `denied` if a client that is no administrator reads, replaces or deletes such a volume. `verb` is for the error. */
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

/** Throws `denied` if a token chooses the files of a new volume that could become a covered folder. */
export function checkNewVolumeName(name: string, client: Principal | undefined): void {
  if (isRoot(client) || !isOfManagedDirectory(name)) return;
  throw denied(
    "create volume",
    name,
    'names with "--node" are reserved for managed directories; choose another name',
  );
}
