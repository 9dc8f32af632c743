import type { HandlerContext } from "@connectrpc/connect";
import { cannot } from "../../../runtime/lib/errors.ts";
import { type Command, isSignedCommand } from "./signed_command.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import { callerOf } from "../../cluster/peer/mod.ts";

export interface SignedCallsOptions {
  nodeId: string;
  enrolled: Pick<EnrolledNodes, "isEnforced">;
  /** Returns the current public key of another node; undefined if it is unknown. */
  publicKeyOf: (nodeId: string) => Uint8Array | undefined;
}

/** Checks the signatures of other nodes' commands. */
export class SignedCalls {
  readonly #options: SignedCallsOptions;

  constructor(options: SignedCallsOptions) {
    this.#options = options;
  }

  /**
   * Throws `denied` unless the calling node has signed the command. The audit log keeps the signature, which
   * proves which node has started or stopped a workload here. A cluster that does not enrol its members with
   * join tokens requires no signature.
   */
  require(command: Omit<Command, "to">, context: HandlerContext): void {
    const { nodeId: to, enrolled, publicKeyOf } = this.#options;
    if (!enrolled.isEnforced) return;
    const { nodeId: from } = callerOf(context);
    const publicKey = publicKeyOf(from);
    if (
      publicKey !== undefined && isSignedCommand(context.requestHeader, { ...command, from, to, publicKey })
    ) return;
    throw cannot(`accept the command for workload "${command.id}"`, "denied", "it is not signed");
  }
}
