import { type IdExtent, MountCalls } from "./mount_calls.ts";

/** The id maps of a user namespace. */
export interface IdMaps {
  uid: IdExtent[];
  gid: IdExtent[];
}

/**
 * Mounts a folder read-only at a new path that only root can reach, until the disposal. There the kernel translates the ids of owners, ACLs
 * and capabilities `to` one side of the maps. Throws `failed` if the file system has no ID-mapped mounts.
 */
export async function shiftedView(
  source: string,
  { idMaps, to }: { idMaps: IdMaps; to: "inside" | "outside" },
): Promise<{ path: string } & Disposable> {
  const turn = (each: IdExtent) =>
    to === "outside" ? each : { ...each, inside: each.outside, outside: each.inside };
  using opening = new DisposableStack();
  const calls = opening.use(new MountCalls());
  using users = await calls.createUsers(idMaps.uid.map(turn), idMaps.gid.map(turn));
  const dir = opening.adopt(
    await Deno.makeTempDir({ dir: "/run", prefix: "hypercore-view-" }),
    Deno.removeSync,
  );
  const path = `${dir}/files`;
  calls.mountMapped({ source, target: path, isReadOnly: true }, users);
  opening.defer(() => {
    calls.unmountCopy(path);
    Deno.removeSync(path);
  });
  const stack = opening.move();
  return { path, [Symbol.dispose]: () => stack.dispose() };
}
