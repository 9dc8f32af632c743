import { type Client, ConnectError } from "@connectrpc/connect";
import { ClusterAdminService, type Member } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { formatHostPort, isLoopback } from "../../../runtime/lib/hosts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { asRoot } from "../../client/ssh.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";
import { type AdvertiseAddress, parseHostPort } from "../../parse/host_port.ts";
import type { SshDestination } from "../../parse/ssh_destination.ts";
import { versionInfo } from "../../version.ts";
import { ownExecutable, readCandidate } from "../install/executable.ts";
import { dataDirProblem } from "../install/layout.ts";
import { assignments } from "../agent/http_proxy.ts";
import { joinText } from "./join.ts";
import { ingressFlagsForNode } from "./node_ingress.ts";
import { proxyForNode } from "./node_proxy.ts";
import { makeUploadDirectory, SshLogin } from "../../client/ssh_login.ts";

/** Lifetime of the join token, in milliseconds. Long enough to install packages on the new node. */
const TOKEN_TTL_MS = 3_600_000n;
/** How long to wait for the new node to become a live member once its agent is ready, in milliseconds. */
const JOIN_TIMEOUT_MS = 120_000;
const POLL_INTERVAL_MS = 250;

export interface NodeAddOptions extends ClientOptions {
  advertiseAddr?: AdvertiseAddress;
  binary?: string;
  /** Data directory of the new node. */
  newDataDir?: string;
  sshKey?: string;
  yes?: true;
}

/** The state that the steps of `node add` share. */
interface NodeAddContext {
  cluster: Client<typeof ClusterAdminService>;
  login: SshLogin;
  options: NodeAddOptions;
  io: Io;
  signal: AbortSignal;
}

/** Runs `hypercore node add USER@HOST`: copies the executable there, runs `install --join`, and waits until the node is a live member. */
export async function nodeAdd(destination: SshDestination, options: NodeAddOptions, io: Io): Promise<number> {
  const action = `Cannot add "${destination.login}"`;
  const problem = options.newDataDir === undefined ? undefined : dataDirProblem(options.newDataDir);
  if (problem !== undefined) throw new UsageError(`--data-dir: ${problem}`);
  await using login = await SshLogin.open(destination, { io, key: options.sshKey });
  const { bytes } = await readCandidate(options.binary ?? ownExecutable(io, versionInfo().build));
  const api = connectApi(options, io);
  const cluster = api.client(ClusterAdminService);
  // Fail early if the user's API token lacks the role needed to create a join token.
  await cluster.listJoinTokens({}).catch(api.failure(action));
  using interrupt = untilInterrupted(io);
  const addition = { cluster, login, options, io, signal: interrupt.signal };
  try {
    await checkMachine(addition);
    await io.out(`copy the executable to ${destination.login}\n`);
    const { name, address } = await installAndJoin(bytes, addition);
    await io.out(`${printable(name)} has joined, at ${printable(address)}\n`);
    return exitCode.ok;
  } catch (cause) {
    throw interrupt.error(
      action,
      () =>
        cause instanceof ConnectError
          ? apiError(action, api, cause)
          : new CommandError(`${action}: ${reasonOf(cause)}`, exitCode.failed, { cause }),
    );
  }
}

/** Throws an Error if the agent could not run on the machine. */
async function checkMachine({ login, options, signal }: NodeAddContext): Promise<void> {
  const facts = await login.run(
    'echo "$(uname -s)/$(uname -m) $(test -d /run/systemd/system && echo systemd)"',
    { signal },
  );
  const [platform, init] = facts.toLowerCase().split(" ");
  if (init !== "systemd") {
    throw new Error('systemd does not run there; start "hypercore agent --join" yourself');
  }
  const own = versionInfo().platform;
  if (options.binary === undefined && platform !== own) {
    throw new Error(
      `it is ${
        printable(platform)
      }, and this executable is for ${own}; pass a matching executable with --binary`,
    );
  }
}

async function installAndJoin(executable: Uint8Array, addition: NodeAddContext): Promise<Member> {
  const { cluster, login, options, io, signal } = addition;
  await using cleanup = new AsyncDisposableStack();
  const created = await cluster.createJoinToken({ ttlMs: TOKEN_TTL_MS, uses: 1 });
  const { id, address } = created;
  cleanup.defer(async () =>
    void await cluster.removeJoinToken({ id }).catch((error) =>
      io.err(`warning: the join token ${id} could not be removed: ${reasonOf(error)}\n`)
    )
  );
  if (isLoopback(parseHostPort(address).host)) {
    throw new Error(
      `other machines cannot reach the cluster at ${address}; change --cluster-bind-addr of its agent`,
    );
  }
  const dir = cleanup.use(await makeUploadDirectory(login, { io, signal, machine: "that machine" })).path;
  const send = (script: string, input: Uint8Array | string) => login.run(script, { input, signal });
  await send(commandLine`cat >${dir}/hypercore && chmod 700 ${dir}/hypercore`, executable);
  // Pass the join token in a file, because all users of both machines can read the arguments of ssh and sudo.
  await send(commandLine`cat >${dir}/join`, joinText(created));
  const entry = await ingressFlagsForNode(await cluster.members({}), addition);
  const install = [
    `${dir}/hypercore`,
    "install",
    "--join",
    `@${dir}/join`,
    ...installFlags(options),
    ...entry,
  ];
  const proxy = await proxyForNode(login, { io, signal });
  if (proxy !== undefined) await send(commandLine`cat >${dir}/proxy`, assignments(proxy));
  const withProxy = ["sh", "-ac", commandLine`. ${dir}/proxy; exec "$@"`, "sh"];
  const command = commandLine`${proxy === undefined ? install : [...withProxy, ...install]}`;
  if (!await login.show(asRoot(command, { mayAsk: io.stdinIsTerminal }), signal)) {
    throw new Error('"hypercore install" has failed there');
  }
  return await joinedMember(id, addition);
}

/** Returns the extra flags for `install`. */
function installFlags({ advertiseAddr, newDataDir, yes }: NodeAddOptions): string[] {
  const { host, port } = advertiseAddr ?? {};
  const address = host && port ? formatHostPort({ host, port }) : host;
  return [
    ...address ? ["--advertise-addr", address] : [],
    ...newDataDir ? ["--data-dir", newDataDir] : [],
    ...yes ? ["--yes"] : [],
  ];
}

/** Waits until the node that has used a join token is alive. Throws an Error after {@linkcode JOIN_TIMEOUT_MS}. */
async function joinedMember(tokenId: string, { cluster, io, signal }: NodeAddContext): Promise<Member> {
  for (let waitedMs = 0; waitedMs < JOIN_TIMEOUT_MS; waitedMs += POLL_INTERVAL_MS) {
    const [{ tokens }, { members }] = await Promise.all([cluster.listJoinTokens({}), cluster.members({})]);
    const nodeId = tokens.find(({ id }) => id === tokenId)?.usedBy[0];
    const member = members.find(({ id, status }) => id === nodeId && status === "alive");
    if (member !== undefined) return member;
    await io.sleep(POLL_INTERVAL_MS, signal);
  }
  throw new Error(
    'its agent runs, but has not become a live member; "journalctl -u hypercore" there says why',
  );
}
