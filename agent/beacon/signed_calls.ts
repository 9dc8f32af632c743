import type { HandlerContext } from "@connectrpc/connect";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { type Command, isSignedCommand } from "./signed_command.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import { callerOf } from "../peer/mod.ts";

/** Dependencies of {@linkcode requireSigned}. */
export interface SignedCallParts {
  nodeId: string;
  enrolled: Pick<EnrolledNodes, "isEnforced">;
  /** Returns the current public key of another node; undefined if it is unknown. */
  publicKeyOf: (nodeId: string) => Uint8Array | undefined;
}

/**
 * Throws `denied` unless the caller has signed the command. The audit log keeps the signature for non-repudiation: it
 * proves which node has started or stopped a workload here. Clusters without enrolment require no signature.
 */
export function requireSigned(
  command: Omit<Command, "to">,
  { parts, context }: { parts: SignedCallParts; context: HandlerContext },
): void {
  if (!parts.enrolled.isEnforced) return;
  const { nodeId: from } = callerOf(context);
  const publicKey = parts.publicKeyOf(from);
  const signed = { ...command, from, to: parts.nodeId };
  if (publicKey !== undefined && isSignedCommand(context.requestHeader, { ...signed, publicKey })) return;
  throw new RuntimeError(
    "denied",
    `Cannot follow the command for workload "${command.id}": it is not signed`,
  );
}
