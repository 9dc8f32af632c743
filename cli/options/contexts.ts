import { formatRefusal } from "../../runtime/lib/formats.ts";
import { CommandError } from "../exit.ts";
import type { Io } from "../io.ts";

/** Access to a cluster: address of an agent's API, and credentials. */
export interface Context {
  api: string;
  apiCa?: string;
  apiPin?: string;
  token?: string;
}

/**
 * The user's CLI contexts (saved settings for connecting to an agent) by name, and the name of the current
 * context.
 */
export interface Contexts {
  current?: string;
  contexts: Record<string, Context>;
}

/** Name of the built-in context for the agent on this machine. */
export const LOCAL_CONTEXT = "local";

/** Returns the path of the file with the user's contexts. */
export function contextsPath(io: Pick<Io, "env">): string {
  return `${io.env("XDG_CONFIG_HOME") || `${io.env("HOME") ?? ""}/.config`}/hypercore/contexts.json`;
}

/** Reads the user's contexts; none if the file does not exist. Throws {@linkcode CommandError}. */
export function readContexts(io: Pick<Io, "env" | "readTextFile">): Contexts {
  const path = contextsPath(io);
  try {
    const { format, current, contexts } = JSON.parse(io.readTextFile(path)) as Contexts & { format?: number };
    const refusal = formatRefusal("contexts", format);
    if (refusal !== undefined) throw new Error(refusal);
    return { current, contexts: { ...contexts } };
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return { contexts: {} };
    throw new CommandError(`Cannot read the contexts "${path}": ${(error as Error).message}`, 1, {
      cause: error,
    });
  }
}

/**
 * Returns the CLI context (saved settings for connecting to an agent) with this name. Throws {@linkcode
 * CommandError} if there is none.
 */
export function findContext({ contexts }: Contexts, name: string): Context {
  if (Object.hasOwn(contexts, name)) return contexts[name];
  const others = Object.keys(contexts).join(", ");
  throw new CommandError(
    `Cannot find context "${name}": ${others === "" ? "there is none" : `there are ${others}`}`,
  );
}
