import { existsSync } from "node:fs";
import { isIP } from "node:net";
import type { Member } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { bareHost, isLoopback } from "../../../runtime/lib/hosts.ts";
import { apiUrl, sshDestination } from "../../client/mod.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { SETTINGS_PATH } from "../../options/settings.ts";
import { printable } from "../../output/mod.ts";
import type { SshDestination } from "../../parse/ssh_destination.ts";
import { localLogin, SshLogin } from "../../client/ssh_login.ts";
import { type Description, NodeSession } from "./node_session.ts";

/** The flags that say how to log in to the nodes. */
export interface MachineOptions extends ClientOptions {
  prefix: string;
  ssh?: SshDestination[];
  sshUser?: string;
  sshKey?: string;
}

/** A cluster member, with a login session on the machine that has been verified to run its agent. */
export interface ReachedNode {
  member: Member;
  description: Description;
  session: Pick<NodeSession, "prepare" | "upgrade" | "restore" | typeof Symbol.asyncDispose>;
}

/** Opens a session on a machine. An undefined destination means this machine. */
export type Connect = (
  destination: SshDestination | undefined,
) => Promise<ReachedNode["session"] & Pick<NodeSession, "describe">>;

/**
 * Returns a function that logs in to a node for an upgrade, through ssh or locally. Disposing `stack` closes
 * all sessions that the function has opened.
 */
export function connector(
  { prefix, sshKey }: MachineOptions,
  { stack, io, signal }: { stack: AsyncDisposableStack; io: Io; signal: AbortSignal },
): Connect {
  return async (destination) => {
    const login = destination
      ? stack.use(await SshLogin.open(destination, { io, key: sshKey }))
      : localLogin(io);
    return stack.use(new NodeSession(login, { label: labelOf(destination), prefix, io, signal }));
  };
}

/** Returns the IP addresses of this machine if an agent is installed on it, and otherwise none. */
export function ownNodeAddresses(): string[] {
  return existsSync(SETTINGS_PATH) ? Deno.networkInterfaces().map(({ address }) => address) : [];
}

/**
 * Logs in to the machine of each member. The machines given with `--ssh` come first, and report which nodes
 * they are. Throws {@linkcode CommandError} as soon as a machine is unreachable or is not the expected node.
 */
export async function reachNodes(
  members: readonly Member[],
  { options, connect, ownAddresses }: {
    options: MachineOptions;
    connect: Connect;
    ownAddresses: readonly string[];
  },
): Promise<ReachedNode[]> {
  const reached = new Map<string, ReachedNode>();
  const reach = async (destination: SshDestination | undefined, meant?: Member) => {
    const session = await connect(destination);
    try {
      const description = await session.describe();
      const member = (meant ? [meant] : members).find(({ id }) => id === description.nodeId);
      if (member !== undefined) return void reached.set(member.id, { member, description, session });
      const { nodeName, nodeId } = description;
      throw new Error(
        `it is the node ${printable(nodeName)} (${printable(nodeId)})${
          meant ? "" : ", which is not in this cluster"
        }`,
      );
    } catch (cause) {
      if (cause instanceof CommandError) throw cause;
      const action = `Cannot upgrade ${meant ? `"${printable(meant.name)}" on ` : ""}${labelOf(destination)}`;
      const advice = meant
        ? "; nothing was changed. --ssh-user, --ssh-key and --ssh USER@HOST choose another login"
        : "";
      throw new CommandError(`${action}: ${reasonOf(cause).replace(/\.$/, "")}${advice}`, 1, { cause });
    }
  };
  for (const destination of options.ssh ?? []) await reach(withUser(destination, options));
  for (const member of members) {
    if (!reached.has(member.id)) await reach(destinationOf(member, { options, ownAddresses }), member);
  }
  return members.map(({ id }) => reached.get(id)!);
}

/**
 * Returns the ssh destination of a member, or undefined if it is this machine. For safety, the only value
 * from the cluster that is passed to ssh is a validated IP address.
 */
function destinationOf(
  { name, address, isSelf }: Member,
  { options, ownAddresses }: { options: MachineOptions; ownAddresses: readonly string[] },
): SshDestination | undefined {
  const api = sshDestination(options);
  if (isSelf && api !== undefined) return withUser(api, options);
  const host = address.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
  const isOwnApi = isSelf && ownAddresses.length > 0 && isLoopback(bareHost(apiUrl(options)));
  // If the node appears to be this machine, return no ssh destination. The guess is verified later by the
  // node id, because a loopback port can be forwarded elsewhere, and the same private address can exist in
  // several networks.
  if (isOwnApi || (ownAddresses.includes(host) && !isLoopback(host))) return undefined;
  if (isIP(host) !== 0 && /^[\da-f.:]+$/i.test(host)) return withUser({ login: host }, options);
  throw new CommandError(
    `Cannot upgrade "${printable(name)}": "${
      printable(address)
    }" is not an IP address; name its machine with --ssh`,
  );
}

/**
 * Adds a user to an ssh destination that has none. The user comes from `--ssh-user`, or else from `--api
 * ssh://`.
 */
function withUser(destination: SshDestination, options: MachineOptions): SshDestination {
  const user = options.sshUser ?? /^(.*)@/.exec(sshDestination(options)?.login ?? "")?.[1];
  if (user === undefined || destination.login.includes("@")) return destination;
  return { ...destination, login: `${user}@${destination.login}` };
}

function labelOf(destination: SshDestination | undefined): string {
  return destination?.login ?? "this machine";
}
