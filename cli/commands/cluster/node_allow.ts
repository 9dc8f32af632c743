import { allow, disallow, parseAllowance, projectOf, splitEntry } from "../../../agent/node/allowances.ts";
import { checkDataFormat } from "../../../agent/node/data_format.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printDone } from "../../output/done.ts";
import { formatLines, formatTable, printable } from "../../output/mod.ts";

/**
 * Runs `hypercore node allow [WHAT…]` or `node disallow WHAT…`. Changes this machine's allowlist, and prints
 * it.
 */
export async function changeAllowlist(
  texts: string[],
  { dataDir, isAllowed }: { dataDir: string; isAllowed: boolean },
  io: Io,
): Promise<number> {
  const allowances = texts.map(parse);
  const change = () => (isAllowed ? allow : disallow)(dataDir, allowances);
  const { stored, flags, notes } = await checkDataFormat(dataDir).then(change).catch(
    (error) => {
      const message = error instanceof Deno.errors.NotFound || error instanceof Deno.errors.PermissionDenied
        ? `Cannot open "${dataDir}": run the command as root on the node itself, with the --data-dir of its agent`
        : reasonOf(error);
      throw new CommandError(message, undefined, { cause: error });
    },
  );
  const rows = [
    ...stored.map((each) => [each, userOf(each), authorOf(each)]),
    ...flags.map((each) => [each, userOf(each), "agent setting"]),
  ];
  await io.out(formatTable(["ALLOWED", "FOR", "BY"], rows));
  await io.err(formatLines(notes));
  if (texts.length > 0) await printDone("Updated the allowlist of this node.", io);
  return exitCode.ok;
}

function authorOf(entry: string): string {
  if (projectOf(entry) !== undefined) return "deploy";
  return splitEntry(entry).what.startsWith("/") ? "node allow or deploy" : "node allow";
}

function userOf(entry: string): string {
  if (projectOf(entry) !== undefined) return "root only";
  const { application } = splitEntry(entry);
  return application === undefined ? "all workloads" : `application ${application}`;
}

function parse(text: string): string {
  try {
    return parseAllowance(text);
  } catch (error) {
    throw new UsageError(`Cannot accept "${printable(text)}": ${reasonOf(error)}`, { cause: error });
  }
}
