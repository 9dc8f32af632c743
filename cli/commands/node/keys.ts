import { parseGossipKey } from "../../../agent/cluster/members/join_address.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatTable } from "../../output/mod.ts";
import { orUsageError } from "../../parse/values.ts";

/** Size of a generated gossip key, in bytes. */
const KEY_BYTES = 32;

/** Runs `hypercore gossip keygen`. Prints a new gossip key. */
export async function keygen(options: { json?: true }, io: Io): Promise<void> {
  const key = crypto.getRandomValues(new Uint8Array(KEY_BYTES)).toBase64();
  await io.out(options.json ? `${JSON.stringify({ key })}\n` : `${key}\n`);
}

/** Returns the key argument, or the file's content for `@FILE`. Throws {@linkcode UsageError} if the file cannot be read. */
function readKey({ operation, key = "" }: { operation: string; key?: string }, io: Io): string {
  if (!key.startsWith("@")) return key.trim();
  return orUsageError(
    () => io.readTextFile(key.slice(1)).trim(),
    `keys ${operation}: Cannot read "${key.slice(1)}"`,
  );
}

/** Runs `hypercore gossip keys show|list|install|use|remove|rotate [KEY|@FILE]`. Prints or changes the cluster's gossip keys. */
export async function keys(
  request: { operation: string; key: string | undefined },
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<number> {
  const { operation } = request;
  const key = readKey(request, io);
  const needsKey = !["show", "list", "rotate"].includes(operation);
  if (operation !== "rotate" && needsKey !== (key !== "")) {
    throw new UsageError(needsKey ? `keys ${operation}: give the key` : `keys ${operation}: takes no key`);
  }
  if (key !== "") orUsageError(() => parseGossipKey(key), `keys ${operation}`);
  const api = connectApi(options, io);
  const answer = await api.client(ClusterAdminService).manageKeys({ operation, key })
    .catch(api.failure(`Cannot ${operation} gossip keys`));
  const { members, answers, errors, step } = answer;
  if (options.json) {
    const list = answer.keys.map(({ key, nodes, primaryOn }) => ({ key, nodes, primaryOn }));
    await io.out(
      `${JSON.stringify({ members, answers, errors, keys: list, step: step || undefined }, null, 2)}\n`,
    );
  } else if (operation === "show") {
    await io.out(
      answer.keys.map((each) => `${each.key}${each.primaryOn > 0 ? " (primary)" : ""}\n`).join(""),
    );
  } else {
    if (operation === "rotate") await io.out(`new key ${answer.keys[0]?.key ?? key}\n`);
    if (operation === "list") {
      await io.out(formatTable(
        ["KEY", "NODES", "PRIMARY ON"],
        answer.keys.map((each) => [each.key, `${each.nodes}/${members}`, `${each.primaryOn}/${members}`]),
      ));
    }
    await io.out(`${answers} of ${members} members responded\n`);
  }
  const failed = Object.entries(errors);
  if (failed.length === 0 && (operation === "show" || answers >= members)) return exitCode.ok;
  const reasons = failed.map(([node, reason]) => `${node}: ${reason}`);
  if (answers < members) reasons.push(`${members - answers} did not respond`);
  const advice = operation === "rotate"
    ? `; stopped at "${step}", and all nodes can still communicate; fix the failing nodes, then run: ${commandLine`hypercore gossip keys rotate ${
      answer.keys[0]?.key
    }`}`
    : "";
  throw new CommandError(`Cannot ${operation} the key everywhere: ${reasons.join("; ")}${advice}`);
}
