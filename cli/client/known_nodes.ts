/**
 * The nodes that a context has learned from its cluster. Each context has a file for them, apart from
 * contexts.json, so that a command that learns something never overwrites what `context add` or `context use`
 * saves at the same time. The file is replaced atomically, and is learned again if it is lost.
 */

import { dirname } from "node:path";
import { parseToken } from "../../agent/api/tokens/token_text.ts";
import { type ApiNode, validNodes } from "../../agent/rpc/nodes_header.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Io } from "../io.ts";
import { type Context, contextsPath } from "../options/contexts.ts";

/** A context's name, and the address and token with which it is used. */
export type NamedContext = Partial<Pick<Context, "api" | "token">> & { name: string };

export interface KnownNodes {
  nodes: ApiNode[];
  /** Name of the node that has last responded at the context's own address. */
  ownNode?: string;
  /** The learned address that has last responded, which is tried first. Absent for the context's own address. */
  preferred?: string;
}

/** Returns the path of the file with a context's nodes. */
export function knownNodesPath(name: string, io: Io): string {
  return `${dirname(contextsPath(io))}/context-${encodeURIComponent(name)}.nodes.json`;
}

/** Reads a context's nodes. Returns none if they were learned at another address, or with another cluster's token. */
export function readKnownNodes(context: NamedContext, io: Io): KnownNodes {
  try {
    const { source, nodes, ownNode, preferred } = JSON.parse(
      io.readTextFile(knownNodesPath(context.name, io)),
    );
    return source === sourceOf(context) ? { nodes: validNodes(nodes), ownNode, preferred } : { nodes: [] };
  } catch {
    return { nodes: [] }; // The next response replaces a missing or damaged file.
  }
}

/** Saves a context's nodes. A failure is only a warning, because the command works without the file. */
export async function writeKnownNodes(
  context: NamedContext,
  { known, io }: { known: KnownNodes; io: Io },
): Promise<void> {
  const text = `${JSON.stringify({ source: sourceOf(context), ...known }, null, 2)}\n`;
  await io.writePrivateFile(knownNodesPath(context.name, io), text).catch((error) =>
    io.err(`warning: cannot save the nodes of context "${context.name}" for failover: ${reasonOf(error)}\n`)
  );
}

function sourceOf({ api, token = "" }: NamedContext): string {
  return `${api} ${parseToken(token)?.pin}`;
}
