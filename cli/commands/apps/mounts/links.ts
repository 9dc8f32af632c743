import { dirname, join } from "node:path";
import { isLink } from "../../../compose/local_files.ts";

/** Maximum number of symbolic links in a path, as in Linux. */
const MAX_LINKS = 40;

/**
 * Resolves an absolute path, whose end may be missing. `links` has the real locations of the symbolic links on the way, which tell who can
 * have made them. Throws an Error for a loop.
 */
export function followLinks(path: string): { realPath: string; links: string[] } {
  const names = path.split("/");
  const links: string[] = [];
  let reached = "/";
  while (names.length > 0) {
    reached = join(reached, names.shift()!);
    if (!isLink(reached)) continue;
    if (links.push(reached) > MAX_LINKS) throw new Error("it has a loop of symbolic links");
    const target = Deno.readLinkSync(reached);
    names.unshift(...target.split("/"));
    reached = target.startsWith("/") ? "/" : dirname(reached);
  }
  return { realPath: reached, links };
}
