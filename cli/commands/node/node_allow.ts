import {
  allow,
  disallow,
  findStored,
  isClusterGrant,
  parseAllowance,
  projectOf,
  splitEntry,
} from "../../../agent/node/allowances.ts";
import { checkDataFormat } from "../../../agent/node/data_format.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { isRootOnNode } from "../../client/on_node.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printDone } from "../../output/done.ts";
import { formatLines, formatTable, printable } from "../../output/mod.ts";
import { connectApi } from "../../client/mod.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { orUsageError } from "../../parse/values.ts";
import { changeClusterGrants, type GrantChange } from "../apps/consent/cluster_grants.ts";
import { confirmStop, stopUsers } from "./grant_users.ts";

type AllowOptions = ClientOptions & { isAllowed: boolean; yes?: true };

/**
 * Runs `hypercore node allow [WHAT…]` or `node disallow WHAT…`. Changes and prints this machine's allowlist and the
 * grants that apply to all nodes. The allowlist can be changed while the agent is down.
 */
export async function changeAllowlist(
  texts: string[],
  options: AllowOptions,
  io: Io,
): Promise<number> {
  const { dataDir, isAllowed } = options;
  const { ofCluster = [], ofNode = [] } = Object.groupBy(
    texts.map(parse),
    (entry) => isClusterGrant(splitEntry(entry).what) ? "ofCluster" : "ofNode",
  );
  let grants = ofCluster.length > 0 ? await changeGrants({}, options, io) : [];
  const unknown = isAllowed ? undefined : ofCluster.find((entry) => !grants.includes(entry));
  if (unknown !== undefined) {
    throw new CommandError(
      `Cannot disallow "${unknown}": it is not in the list that "hypercore node allow" prints`,
    );
  }
  // The cluster can reject a new grant, so ask the cluster before this node's allowlist changes.
  await using undo = new AsyncDisposableStack();
  const added = isAllowed ? ofCluster.filter((entry) => !grants.includes(entry)) : [];
  if (added.length > 0) {
    grants = await changeGrants({ added }, options, io);
    undo.defer(async () => void await changeGrants({ removed: added }, options, io));
  }
  const gone = isAllowed ? [] : await inDataDir(dataDir, () => findStored(dataDir, ofNode));
  const withdrawn = [...gone, ...ofCluster];
  const stopsUsers = !isAllowed && await confirmStop(withdrawn, { options, io });
  const { stored, flags, notes } = await inDataDir(
    dataDir,
    () => isAllowed ? allow(dataDir, ofNode) : disallow(dataDir, gone),
  );
  undo.move();
  if (!isAllowed && ofCluster.length > 0) {
    grants = await changeGrants({ removed: ofCluster }, options, io);
  } else if (texts.length === 0) {
    grants = await changeGrants({}, options, io).catch(() => {
      notes.push(
        "note: the grants that apply to all nodes are not listed, because the agent did not respond",
      );
      return [];
    });
  }
  const rows = [
    ...stored.map((each) => [each, userOf(each), authorOf(each)]),
    ...flags.map((each) => [each, userOf(each), "agent setting"]),
    ...grants.map((each) => [each, `${userOf(each)}, on all nodes`, authorOf(each)]),
  ];
  await io.out(formatTable(["ALLOWED", "FOR", "BY"], rows));
  await io.err(formatLines(notes));
  if (stopsUsers) await stopUsers(withdrawn, { options, io });
  if (texts.length > 0) {
    await printDone(`Updated the allowlist of ${ofCluster.length > 0 ? "the cluster" : "this node"}.`, io);
  }
  return exitCode.ok;
}

/** Runs an operation on the allowlist in the data directory. Throws `CommandError`. */
async function inDataDir<T>(dataDir: string, operation: () => Promise<T>): Promise<T> {
  try {
    await checkDataFormat(dataDir);
    return await operation();
  } catch (error) {
    const message = error instanceof Deno.errors.NotFound || error instanceof Deno.errors.PermissionDenied
      ? `Cannot open "${dataDir}": run the command as root on the node itself, with the --data-dir of its agent`
      : reasonOf(error);
    throw new CommandError(message, undefined, { cause: error });
  }
}

/** Calls `AppService.ChangeGrants` on this machine's agent, and returns all grants. Throws `CommandError`. */
async function changeGrants(
  change: GrantChange,
  options: AllowOptions,
  io: Io,
): Promise<string[]> {
  const action = "Cannot change the grants that apply to all nodes";
  if (!isRootOnNode({ options, io })) {
    throw new CommandError(`${action}: run the command as root on a node whose agent is running`);
  }
  return await changeClusterGrants(change, { api: connectApi(options, io), action });
}

function authorOf(entry: string): string {
  if (projectOf(entry) !== undefined) return "deploy";
  const { application, what } = splitEntry(entry);
  return application !== undefined || what.startsWith("/") ? "node allow or deploy" : "node allow";
}

function userOf(entry: string): string {
  if (projectOf(entry) !== undefined) return "root only";
  const { application } = splitEntry(entry);
  return application === undefined ? "all workloads" : `application ${application}`;
}

function parse(text: string): string {
  return orUsageError(() => parseAllowance(text), `Cannot accept "${printable(text)}"`);
}
