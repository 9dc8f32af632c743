import { isIP } from "node:net";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { InterfaceAddress } from "../../gossip/mod.ts";

/**
 * File in the data directory that stores the address, with its interface, at which a member reached this node
 * during a join.
 */
const ADDRESS_FILE = "node-address.json";

/**
 * Returns this node's IP address and its interface, as stored in the data directory. Returns undefined if
 * none is stored, or if the file is damaged.
 */
export async function readRememberedAddress(
  dataDir: string,
  log: Log,
): Promise<InterfaceAddress | undefined> {
  const file = `${dataDir}/${ADDRESS_FILE}`;
  try {
    const text = await readIfExists(file);
    if (text === undefined) return undefined;
    const { name, address } = JSON.parse(text);
    if (typeof name !== "string" || isIP(address) === 0) throw new Error("it has no address");
    return { name, address };
  } catch (error) {
    log.warn("cannot read this node's address, choosing one", { file, reason: reasonOf(error) });
  }
}

/** Stores the node's network interface and IP address for the agent's next start. */
export function rememberAddress(dataDir: string, { name, address }: InterfaceAddress): Promise<void> {
  return writeAtomically(`${dataDir}/${ADDRESS_FILE}`, `${JSON.stringify({ name, address })}\n`);
}
