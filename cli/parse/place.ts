import { parseServiceName } from "../../agent/spec/replica_name.ts";
import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";

/** A file or directory in a workload, or in a backup of a volume. */
export interface CopyEndpoint {
  id: string;
  path: string;
}

/**
 * Parses `ID:/path` or `APP/SERVICE:/path`. Returns undefined for a local path. A local file name with a colon needs a prefix, as
 * in `./a:b`.
 */
export function parsePlace(text: string): CopyEndpoint | undefined {
  const [, id, path] = /^([a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}|[^/:]+\/[^/:]+(?=:\/)):(.*)$/s.exec(text) ?? [];
  if (id === undefined || (id.includes("/") && parseServiceName(id) === undefined)) return undefined;
  if (path === "") throw new UsageError(`"${printable(text)}" names no file; the root directory is ${id}:/`);
  return { id, path: path.startsWith("/") ? path : `/${path}` };
}
