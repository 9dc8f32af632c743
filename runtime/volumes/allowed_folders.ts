import { posix } from "node:path";
import { RuntimeError } from "../lib/errors.ts";

/** The source of a bind mount, and the folder of `agent --allow-mount` that contains it. Both are normalized. */
export interface AllowedSource {
  path: string;
  /** The outermost one, if several contain the path. */
  folder: string;
}

/**
 * Finds the allowed folder that contains a path, by its text alone. That is safe only if no symbolic link is followed in either: a
 * workload can replace any directory below an allowed folder, even another allowed one. Throws `precondition`.
 */
export function allowedSource(source: string, allowed: readonly string[]): AllowedSource {
  if (allowed.length === 0) throw mountRefusal(source, "this node allows none (agent --allow-mount)");
  const path = posix.resolve("/", source);
  const [folder] = allowed.map((each) => posix.resolve("/", each))
    .filter((each) => `${path}/`.startsWith(posix.join(each, "/"))).sort();
  if (folder !== undefined) return { path, folder };
  throw mountRefusal(source, `it is no directory within ${allowed.join(", ")}`);
}

/**
 * Returns the normalized source of a bind mount if it could be mounted now, and otherwise throws `precondition`. For early errors
 * only: the path can change until `FolderMounts` opens it.
 */
export async function checkSource(source: string, allowed: readonly string[]): Promise<string> {
  const { path } = allowedSource(source, allowed);
  let walked = "";
  for (const name of path.split("/").slice(1)) {
    walked += `/${name}`;
    const info = await Deno.lstat(walked).catch(() => undefined); // does not exist
    if (info?.isSymlink) {
      throw mountRefusal(source, `"${walked}" is a symbolic link; allow and mount the directory itself`);
    }
    if (!info?.isDirectory) throw mountRefusal(source, `it is no directory within ${allowed.join(", ")}`);
  }
  return path;
}

export function mountRefusal(source: string, reason: string, cause?: unknown): RuntimeError {
  const message = `Cannot mount directory "${source.slice(0, 256)}": ${reason}`;
  return new RuntimeError("precondition", message, { cause });
}
