import { resolve } from "node:path";
import { ignoreMissing } from "../../../runtime/lib/files.ts";
import { FORMATS } from "../../../runtime/lib/formats.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { knownNodesPath, readKnownNodes } from "../../client/known_nodes.ts";
import { apiUrl, sshDestination } from "../../client/mod.ts";
import {
  type Context,
  type Contexts,
  contextsPath,
  findContext,
  LOCAL_CONTEXT,
  readContexts,
} from "../../options/contexts.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { DEFAULT_API } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";
import { formatTable } from "../../output/mod.ts";

/** Runs `hypercore context add NAME`. Replaces an existing context with the same name. */
export async function contextAdd(name: string, given: Partial<Context>, io: Io): Promise<void> {
  const { api, apiCa, apiPin, token } = given;
  if (api === undefined) {
    throw new UsageError("which cluster? Give the address of one of its nodes with --api");
  }
  if (name === LOCAL_CONTEXT) throw new UsageError(`"${name}" is reserved for the agent on this machine`);
  if (sshDestination(given) === undefined) apiUrl({ api, grpcBindAddr: DEFAULT_API });
  const { current, contexts } = readContexts(io);
  const context = { api, apiCa: apiCa && resolve(apiCa), apiPin, token };
  await write({ current, contexts: { ...contexts, [name]: context } }, io);
  await io.out(`${name}\n`);
  await printDone(
    `Saved the context "${name}". To select it, run: ${commandLine`hypercore context use ${name}`}`,
    io,
  );
}

/** Runs `hypercore context use NAME`. */
export async function contextUse(name: string, io: Io): Promise<number> {
  const stored = readContexts(io);
  if (name !== LOCAL_CONTEXT) findContext(stored, name);
  await write({ ...stored, current: name }, io);
  await io.out(`${name}\n`);
  await printDone(`Commands now use the context "${name}".`, io);
  return exitCode.ok;
}

/** Runs `hypercore context remove NAME`. Deletes the stored connection settings with that name. */
export async function contextRemove(name: string, io: Io): Promise<number> {
  const stored = readContexts(io);
  findContext(stored, name);
  const { [name]: _removed, ...contexts } = stored.contexts;
  await write({ current: stored.current === name ? undefined : stored.current, contexts }, io);
  await Deno.remove(knownNodesPath(name, io)).catch(ignoreMissing);
  await io.out(`${name}\n`);
  await printDone(`Removed the context "${name}".`, io);
  return exitCode.ok;
}

/** Runs `hypercore context list`. Marks the current context, and prints no tokens. */
export async function contextList(options: { json?: true }, io: Io): Promise<void> {
  const { current = LOCAL_CONTEXT, contexts } = readContexts(io);
  const all = Object.entries<Context>({ [LOCAL_CONTEXT]: { api: DEFAULT_API }, ...contexts }).map((
    [name, { api, token }],
  ) => ({
    name,
    api,
    isCurrent: name === current,
    nodes: readKnownNodes({ name, api, token }, io).nodes.map(({ name, address }) => ({ name, address })),
  }));
  await io.out(
    options.json ? `${JSON.stringify(all, null, 2)}\n` : formatTable(
      ["NAME", "API", "NODES"],
      all.map((
        { name, api, isCurrent, nodes },
      ) => [isCurrent ? `${name}*` : name, api, nodes.map(({ name }) => name).join(", ") || "-"]),
    ),
  );
}

async function write(contexts: Contexts, io: Io): Promise<void> {
  const path = contextsPath(io);
  try {
    await io.writePrivateFile(
      path,
      `${JSON.stringify({ format: FORMATS.contexts, ...contexts }, null, 2)}\n`,
    );
  } catch (error) {
    throw new CommandError(`Cannot write "${path}": ${(error as Error).message}`, 1, { cause: error });
  }
}
