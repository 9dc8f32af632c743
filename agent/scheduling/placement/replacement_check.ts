import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import { signCommand } from "../../trust/beacon/signed_command.ts";
import type { LocalNode } from "./local_node.ts";
import type { PlacerOptions } from "./placer.ts";

/**
 * How long to wait for a node's answer on whether it would accept the replacement of a replica, in
 * milliseconds.
 */
const ANSWER_MS = 60_000;

/** A new replica whose predecessor must stop first. */
export interface Replacement extends OnBehalf {
  id: string;
  request: VmSpawnRequest;
  /** Id of the node that runs the old replica. */
  to: string;
  signal: AbortSignal;
}

interface CheckContext extends Pick<PlacerOptions, "nodeId" | "network" | "identity"> {
  local: Pick<LocalNode, "checkReplacement">;
  log: Log;
}

/**
 * Asks a node whether one of its replicas can safely be stopped in order to be replaced by a new one. Throws
 * `precondition` if the node could not start a container afterwards, for example because its disk is full.
 * Other errors are only logged, because the stop or the start will run into them again.
 */
export async function checkReplacement(
  { nodeId, local, network, identity, log }: CheckContext,
  { id, request, to, by, signal }: Replacement,
): Promise<void> {
  const command = { call: "PeerService/StandBy", id, generation: 0, to } as const;
  try {
    if (to === nodeId) return await local.checkReplacement(request, signal);
    const headers = { ...onBehalfOf(by), ...signCommand(identity, command, Date.now()) };
    await network.peer(to).standBy({ request, id }, { signal, headers, timeoutMs: ANSWER_MS });
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "precondition") throw error;
    log.info("cannot ask a node whether it can replace a replica", { id, reason: reasonOf(error) });
  }
}
