import { type IdExtent, MountCalls } from "./mount_calls.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";

/** The id maps of a user namespace. */
export interface IdMaps {
  uid: IdExtent[];
  gid: IdExtent[];
}

/**
 * Mounts a directory at a new path that only root can access or redirect, until the result is disposed. With
 * `idMaps`, the owners, ACLs and capabilities at the new path show the ids that a user namespace with those
 * maps would see. Throws `failed`, also if the file system does not support ID-mapped mounts.
 */
export async function mountAtPrivatePath(
  source: Pick<ForeignFile, "path">,
  { idMaps, isReadOnly }: { idMaps?: IdMaps; isReadOnly: boolean },
): Promise<{ path: string } & Disposable> {
  const turn = (each: IdExtent) => ({ ...each, inside: each.outside, outside: each.inside });
  using opening = new DisposableStack();
  const calls = new MountCalls();
  using users = idMaps && await calls.createUsers(idMaps.uid.map(turn), idMaps.gid.map(turn));
  const dir = opening.adopt(
    await Deno.makeTempDir({ dir: "/run", prefix: "hypercore-view-" }),
    Deno.removeSync,
  );
  const target = `${dir}/files`;
  if (users === undefined) calls.mountCopy(source, { target, isReadOnly });
  else calls.mountMapped({ source: source.path, target, isReadOnly }, users);
  opening.defer(() => {
    calls.unmountCopy(target);
    Deno.removeSync(target);
  });
  const stack = opening.move();
  return { path: target, [Symbol.dispose]: () => stack.dispose() };
}
