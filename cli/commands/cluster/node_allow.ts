import { allowedPath, Allowlist, parseAllowance, pathEntry, subjectOf } from "../../../runtime/allowlist.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { isWithin } from "../../../runtime/volumes/names.ts";
import { follow } from "../../../runtime/volumes/node_paths.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { formatLines, formatTable, printable } from "../../output/mod.ts";

/** Runs `hypercore node allow [WHAT…]`: adds entries to this machine's allowlist, and prints the list. */
export function nodeAllow(texts: string[], { dataDir }: { dataDir: string }, io: Io): Promise<number> {
  return withAllowlist({ dataDir, io }, async (allowlist, realDataDir) => {
    const entries = await Promise.all(texts.map((text) => resolved(parse(text), allowlist)));
    if (entries.length > 0) await allowlist.add(entries);
    for (const { path } of entries.flatMap((entry) => allowedPath(entry) ?? [])) {
      if (!isWithin(realDataDir, path)) continue;
      await io.err(
        formatLines([`warning: whoever can mount ${path} can read the cluster's keys in ${dataDir}`]),
      );
    }
  });
}

/** Runs `hypercore node disallow WHAT…`: removes entries from this machine's allowlist, and prints the list. */
export function nodeDisallow(texts: string[], { dataDir }: { dataDir: string }, io: Io): Promise<number> {
  return withAllowlist({ dataDir, io }, async (allowlist) => {
    const { stored, flags } = allowlist.list();
    const isIn = (list: string[], entry: string) => list.map(subjectOf).includes(subjectOf(entry));
    const entries = await Promise.all(
      texts.map(parse).map((entry) => isIn(stored, entry) ? entry : resolved(entry, allowlist)),
    );
    const other = entries.find((entry) => !isIn(stored, entry));
    if (other !== undefined) {
      const reason = isIn(flags, other)
        ? "it is a setting of the agent (--allow-mount, --allow-device); remove that, and restart the agent"
        : 'it is not in the list that "hypercore node allow" prints';
      throw new CommandError(`Cannot disallow "${printable(other)}": ${reason}`);
    }
    await allowlist.remove(entries);
    await io.err("note: running workloads keep what they have until they are stopped\n");
  });
}

async function withAllowlist(
  { dataDir, io }: { dataDir: string; io: Io },
  change: (allowlist: Allowlist, realDataDir: string) => Promise<void>,
): Promise<number> {
  try {
    const allowlist = new Allowlist({ dataDir });
    await change(allowlist, await Deno.realPath(dataDir));
    const { stored, flags } = allowlist.list();
    const rows = [
      ...stored.map((each) => [each, "node allow"]),
      ...flags.map((each) => [each, "agent setting"]),
    ];
    await io.out(formatTable(["ALLOWED", "BY"], rows));
    return exitCode.ok;
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound || error instanceof Deno.errors.PermissionDenied)) {
      throw error;
    }
    const remedy = "run the command as root on the node itself, with the --data-dir of its agent";
    throw new CommandError(`Cannot open "${printable(dataDir)}": ${remedy}`, undefined, { cause: error });
  }
}

function parse(text: string): string {
  try {
    return parseAllowance(text);
  } catch (error) {
    throw new UsageError(`Cannot accept "${printable(text)}": ${reasonOf(error)}`, { cause: error });
  }
}

/** Replaces the symbolic links in the path of an entry, because the agent follows none there. */
async function resolved(entry: string, allowlist: Allowlist): Promise<string> {
  const given = allowedPath(entry);
  if (given === undefined) return entry;
  const allowed = Object.values(allowlist.list()).flat().flatMap((each) => allowedPath(each) ?? []);
  const { path } = await follow(given.path, allowed).catch((error) => {
    throw new CommandError(printable(reasonOf(error)), undefined, { cause: error });
  });
  return parse(pathEntry({ ...given, path }));
}
