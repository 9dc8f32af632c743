import type { IngressConfig } from "../../../agent/config.ts";
import { checkIngress, newIngress } from "../../../agent/network/ingress/first_use.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { DEFAULT_API } from "../../options/mod.ts";
import { envName, installedSettings } from "../../options/settings.ts";

/**
 * Throws {@linkcode CommandError} if the agent would reject the value of `--floating-address` or
 * `--entry-command`. Changes nothing. `isNode` means that the machine is already in a cluster, and
 * `isJoining` that it is about to join one.
 */
export async function checkGivenIngress(
  entry: IngressConfig,
  { dataDir, isNode, isJoining, io }: { dataDir: string; isNode: boolean; isJoining: boolean; io: Io },
): Promise<void> {
  const known = isNode ? await addressesOfMembers(dataDir, io) : isJoining ? undefined : [];
  // A floating address that is already in use on the network is fine if a member of the cluster has it.
  // Assume that this is the case if the cluster's floating addresses are unknown. The agent checks it after
  // joining.
  const mayBeHeld = (address: string) => known?.includes(address) ?? true;
  await checkIngress(await newIngress(entry, dataDir), { mayBeHeld }).catch((cause) => {
    throw new CommandError(reasonOf(cause), exitCode.failed, { cause });
  });
}

/**
 * Returns the floating addresses of the cluster that this machine's agent belongs to, or undefined if the
 * agent does not respond.
 */
async function addressesOfMembers(dataDir: string, io: Io): Promise<string[] | undefined> {
  const grpcBindAddr = installedSettings(io)[envName("grpc-bind-addr")] || DEFAULT_API;
  try {
    const { members } = await connectApi({ grpcBindAddr, dataDir }, io).client(ClusterAdminService).members(
      {},
    );
    return members.flatMap(({ entry }) => entry.map(({ subject }) => subject));
  } catch {
    return undefined;
  }
}
