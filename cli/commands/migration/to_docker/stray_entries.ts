import { isIP } from "node:net";
import type { Member } from "../../../../proto/gen/hypercore/v1/cluster_pb.ts";

/**
 * Returns a prompt line for each floating IP address or `--entry-command` that can send clients to a node
 * other than the one where Docker will run the project.
 */
export function strayEntries(
  members: readonly Member[],
  { node, nodeId }: { node: string; nodeId: string },
): string[] {
  const roles = members.flatMap(({ id, status, entry }) => id === nodeId || status === "left" ? [] : entry);
  return Array.from(new Set(roles.map(({ subject }) => subject)), (subject) => {
    const entry = isIP(subject) ? `the floating address ${subject}` : "the --entry-command";
    return `! Docker serves only on ${node}, but ${entry} can send visitors to other nodes; first send your visitors to the address of ${node}`;
  });
}
