import { type IdExtent, MountCalls } from "./mount_calls.ts";
import type { ForeignFile } from "../files/foreign_trees.ts";

/** The id maps of a user namespace. */
export interface IdMaps {
  uid: IdExtent[];
  gid: IdExtent[];
}

/**
 * Mounts a folder at a new path that only root can reach or redirect, until the disposal. With `idMaps`, its owners, ACLs and capabilities
 * have the ids there that such a namespace sees. Throws `failed`, also if the file system cannot translate them.
 */
export async function privateView(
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
