import { canonicalBytes } from "../../../runtime/lib/json.ts";
import { fromBase64, type NodeIdentity, SIGNATURE_BYTES, verify } from "./identity.ts";

/** Command about a workload from one node to another, signed by the sender. */
export interface Command {
  call:
    | "PeerService/Place"
    | "PeerService/StandBy"
    | "PeerService/Evict"
    | "TransferService/Hold"
    | "TransferService/Give";
  id: string;
  generation: number;
  /** Id of the node that receives the command. */
  to: string;
}

/**
 * Request header of a signed command. Its value is `TIME GENERATION SIGNATURE`, with the time in milliseconds since the epoch and
 * the signature in base64.
 */
export const COMMAND_HEADER = "hypercore-signed";

/** Signs a command, for authentication and non-repudiation. Returns the request header with the signature. */
export function signCommand(
  identity: Pick<NodeIdentity, "nodeId" | "sign">,
  command: Command,
  atMs: number,
): Record<string, string> {
  const bytes = commandBytes({ ...command, from: identity.nodeId, atMs });
  const signature = identity.sign("hypercore/command/1", bytes).toBase64();
  return { [COMMAND_HEADER]: `${atMs} ${command.generation} ${signature}` };
}

/** Reports whether the headers of a call contain the sender's valid signature of this command. */
export function isSignedCommand(
  headers: Headers,
  command: Command & { from: string; publicKey: Uint8Array },
): boolean {
  const { publicKey, ...rest } = command;
  const [atMs, generation, signature = ""] = (headers.get(COMMAND_HEADER) ?? "").split(" ");
  const bytes = fromBase64(signature, SIGNATURE_BYTES);
  if (bytes === undefined || !Number.isSafeInteger(Number(atMs)) || generation !== `${command.generation}`) {
    return false;
  }
  return verify(publicKey, "hypercore/command/1", commandBytes({ ...rest, atMs: Number(atMs) }), bytes);
}

function commandBytes(
  { atMs, call, from, generation, id, to }: Command & { from: string; atMs: number },
): Uint8Array {
  return canonicalBytes({ at_ms: atMs, call, from, generation, id, to });
}
