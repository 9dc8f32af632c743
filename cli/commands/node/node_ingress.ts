import { isIP } from "node:net";
import type { MembersResponse } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { MAX_FLOATING_ADDRESSES } from "../../../agent/network/ingress/core/limits.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { networkOf } from "../../../runtime/network/floating/networks.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import type { SshLogin } from "../../client/ssh_login.ts";

/**
 * Returns the `install` flags that let a new node receive the cluster's incoming traffic. They
 * name the members' floating IP addresses that are in one of the new machine's networks, and the program of
 * `--entry-command` if it exists on that machine. Prints a note about anything omitted.
 */
export async function ingressFlagsForNode(
  { members, entryCommand }: Pick<MembersResponse, "members" | "entryCommand">,
  { login, io, signal }: { login: Pick<SshLogin, "run">; io: Io; signal?: AbortSignal },
): Promise<string[]> {
  const subjects = members.flatMap(({ status, entry }) => status === "alive" ? entry : []).map((
    { subject },
  ) => subject);
  const addresses = [...new Set(subjects)].filter((subject) => isIP(subject) !== 0).slice(
    0,
    MAX_FLOATING_ADDRESSES,
  );
  const listing = addresses.length === 0 ? "" : await login.run(LIST_ADDRESSES, { signal });
  const interfaces = [...listing.matchAll(/\b\d+: (\S+)\s+inet6? ([\da-f.:]+\/\d+)/g)]
    .map(([, name, cidr]) => ({ name, cidr }));
  const flags: string[] = [];
  for (const address of addresses) {
    const network = networkOf(address, interfaces);
    if ("problem" in network) {
      await io.err(
        `warning: the new node cannot hold the floating address ${address}: ${printable(network.problem)}\n`,
      );
    } else flags.push("--floating-address", address);
  }
  if (entryCommand === "") return flags;
  if (
    await login.run(commandLine`test -e ${entryCommand} && echo present || true`, { signal }) === "present"
  ) {
    return [...flags, "--entry-command", entryCommand];
  }
  await io.err(
    `warning: the new node has no ${
      printable(entryCommand)
    }, so it cannot run the --entry-command that directs clients to it; ` +
      `copy the program there, and run "${commandLine`hypercore install --entry-command ${
        printable(entryCommand)
      }`}" there\n`,
  );
  return flags;
}

/** Shell command that prints the machine's IP addresses on a single line. */
const LIST_ADDRESSES = "PATH=$PATH:/usr/sbin:/sbin ip -oneline address show | tr '\\n' ' '";
