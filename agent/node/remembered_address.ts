import { isIP } from "node:net";
import { JsonFile } from "../../runtime/lib/json_file.ts";
import { type Log, onFailure } from "../../runtime/lib/log.ts";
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
  const file = addressFile(dataDir);
  return await file.read().catch(
    onFailure(log).warn("cannot read this node's address, choosing one", { file: file.path }),
  ) ?? undefined;
}

/** Stores the node's network interface and IP address for the agent's next start. */
export function rememberAddress(dataDir: string, { name, address }: InterfaceAddress): Promise<void> {
  return addressFile(dataDir).write({ name, address });
}

function addressFile(dataDir: string): JsonFile<InterfaceAddress> {
  return new JsonFile(`${dataDir}/${ADDRESS_FILE}`, {
    onDamage: "throw",
    decode({ name, address }) {
      if (typeof name !== "string" || isIP(address) === 0) throw new Error("it has no address");
      return { name, address };
    },
  });
}
