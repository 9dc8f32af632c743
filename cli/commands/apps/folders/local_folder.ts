import { join } from "node:path";

/** Lists a folder recursively, or only its `file`. Follows no link. */
export function listFolder(
  { folder, file }: { folder: string; file?: string },
  below = "",
): { path: string; type: string }[] {
  const entries = file === undefined ? [...Deno.readDirSync(join(folder, below))] : [{ name: file }];
  return entries.flatMap(({ name }) => {
    const path = join(below, name);
    const stat = Deno.lstatSync(join(folder, path));
    if (stat.isDirectory) return listFolder({ folder }, path);
    return stat.isFile ? { path, type: "f" } : [];
  });
}

/** Returns the path that the Compose file mounts. */
export function sourceOf({ folder, file = "" }: { folder: string; file?: string }): string {
  return join(folder, file);
}
