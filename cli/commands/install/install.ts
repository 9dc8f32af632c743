import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { NodeService } from "../../../proto/gen/hypercore/v1/node_pb.ts";
import { ALLOWLIST_FILE } from "../../../agent/node/allowances.ts";
import { SECRETS_FILE } from "../../../agent/cluster/members/cluster_secrets.ts";
import { parseJoin } from "../../../agent/cluster/members/join_address.ts";
import { TOKEN_WITHOUT_ADDRESS } from "../../../agent/cluster/members/join_token.ts";
import { TRIAL_TIMEOUT_MS } from "../../../agent/operations/trial/mod.ts";
import {
  OldResticError,
  requireRestic,
  UPGRADE_RESTIC,
} from "../../../agent/storage/backups/restic_version.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { missingForCopies, tryDaemon } from "../../../runtime/mirror/requirements.ts";
import { readFirewall } from "../../../runtime/network/foreign_firewalls/mod.ts";
import { CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { joinTokenIn } from "../../options/join_token.ts";
import {
  type AgentSettings,
  agentStatus,
  dataDirOf,
  execute,
  type Machine,
  readAgentSettings,
  reader,
  removeTraces,
  serviceState,
  systemctl,
} from "./machine.ts";
import { checkReadsData, isSameFile, ownExecutable, readCandidate } from "./executable.ts";
import { ingressConfig, type IngressFlags } from "../agent/ingress_options.ts";
import { WARNING } from "../agent/options.ts";
import { chooseDataDisk, planDataDirectory } from "./data_directory.ts";
import { checkDockerBlocks } from "./docker_blocks.ts";
import { checkGivenIngress } from "./ingress.ts";
import { networkAdvice, networkManagerFiles } from "./host_network.ts";
import {
  DEFAULT_LAYOUT,
  executablePath,
  type GivenSettings,
  installedFiles,
  type Layout,
  PACKAGE_LAYOUT,
  SERVICE,
  withSetting,
} from "./layout.ts";
import { installPackages } from "./packages.ts";
import { planInstall, planUninstall, type Step, stepText } from "./plan.ts";
import { checkedProxy, hasProxy, proxyName } from "../agent/http_proxy.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, DEFAULT_DATA_DIR } from "../../options/mod.ts";
import { SETTINGS_PATH } from "../../options/settings.ts";
import type { AdvertiseAddress } from "../../parse/host_port.ts";
import { versionInfo } from "../../version.ts";
import { managedDirectoriesBlocker } from "../../../agent/storage/managed_directories/whole_node.ts";
import { RELEASE_DIRECTORIES } from "../../../agent/spec/advice.ts";

export const NO_CHANGE = "nothing to change\n";
/** Exists while the Debian package is installed, and while its scripts run. */
const PACKAGE_FILE_LIST = "/var/lib/dpkg/info/hypercore.list";
const CLIENT_HINT = ". For only the client, add --prefix ~/.local, or PREFIX=~/.local with make";
const NEXT_STEP =
  'Next, run "sudo hypercore up" in the directory of a Compose file. Add --from-docker if Docker runs that project.\n';
const NEXT_STEP_AFTER_JOIN = `Next, run "sudo hypercore node list" to see the cluster's nodes.\n`;

export interface InstallOptions extends Layout {
  root?: string;
  dryRun?: true;
}

/** The flags of `hypercore install`. */
export interface InstallFlags extends InstallOptions, IngressFlags {
  advertiseAddr?: AdvertiseAddress;
  binary?: string;
  dataDir?: string;
  join?: string;
  vm?: true;
  yes?: true;
}

/**
 * Runs `hypercore install`: gets missing packages, copies the executable, creates the systemd service and starts it. Changes only what
 * is missing or outdated.
 */
export async function install(
  given: InstallFlags,
  io: Io,
  machine = thisMachine(given),
): Promise<number> {
  checkRoot(machine, given, CLIENT_HINT);
  const options = hasPackage(machine, given) ? await forPackage(given, { io, machine }) : given;
  // With `--root`, as when building a package, do not copy the build machine's proxy settings.
  const proxy = given.root ? undefined : checkedProxy(io.environment());
  const read = reader(machine);
  const settings = read(SETTINGS_PATH);
  const present = await readAgentSettings(read);
  await dataDirOf(machine); // called only because it throws if the data directory's disk is not mounted
  const chosen = options.dataDir === undefined
    ? {}
    : chooseDataDisk(options.dataDir, { machine, present: present.dataDir });
  const agent = { ...present, ...chosen };
  // Plan no steps for the data directory if it is the default one, because systemd creates that itself.
  const isUsual = agent.dataDir === DEFAULT_DATA_DIR && agent.dataMount === undefined;
  const dataSteps = isUsual ? [] : await planDataDirectory(agent, machine);
  const isNode = existsSync(`${machine.root}${agent.dataDir}/${SECRETS_FILE}`);
  const join = joinSetting(options.join, { environment: io.environment(), isNode });
  const { advertiseAddr: address } = options;
  const advertiseAddr = address && formatHostPort({ port: agent.clusterPort, ...address });
  const entry = ingressConfig(options);
  const { dataDir } = agent;
  const flags = {
    dataDir: dataDir === present.dataDir ? undefined : dataDir,
    dataMount: agent.dataMount ?? (present.dataMount && ""),
    join,
    advertiseAddr,
    floatingAddress: entry?.addresses.join() || undefined,
    entryCommand: entry?.command,
  };
  const newSettings = changedSettings(flags, { machine, dataDir });
  if (entry !== undefined && machine.root === "" && Deno.uid() === 0) {
    await checkGivenIngress(entry, { dataDir, isNode, isJoining: join !== undefined, io });
  }
  const binary = options.binary === undefined
    ? ownExecutable(io, versionInfo().build)
    : resolve(options.binary);
  if (options.dryRun) await readCandidate(binary);
  else await checkReadsData(binary, { dataDir: machine.root + dataDir });
  const gotPackages = machine.root === "" && await installPackages({
    ...options,
    io,
    run: runCommand,
    exists: existsSync,
    isPackaged: existsSync(PACKAGE_FILE_LIST),
    debianVersion: read("/etc/debian_version"),
    needsWireGuard: options.join !== undefined && agent.tunnel !== "vxlan",
  });
  const isCurrent = await isSameFile(binary, machine.root + executablePath(options));
  const advice = await networkAdvice(machine, { read, settings: agent });
  const files = [...installedFiles(options, flags), ...await networkManagerFiles(machine)];
  // Writing the empty mount allowlist also creates the data directory, so that `node allow` works before the
  // agent's first start.
  files.push({ path: `${agent.dataDir}/${ALLOWLIST_FILE}`, text: "", isSettings: true });
  const steps = planInstall(files, options, {
    read,
    executable: isCurrent ? undefined : binary,
    service: await serviceState(machine),
    newSettings,
    proxy,
  });
  steps.unshift(...dataSteps);
  if (dataSteps.length > 0) {
    await io.out(
      `${dataDir} is on ${
        agent.dataMount
          ? `the disk at ${agent.dataMount}, for which the agent waits at each boot`
          : "the system disk"
      }\n`,
    );
  }
  if (proxy !== undefined && !hasProxy(settings ?? "")) {
    await io.out(`the agent will use the proxy ${proxyName(proxy)}\n`);
  }
  await run(steps, { options, io, machine }).catch(async (error) => {
    // Print the firewall advice on failure too, because the firewall may be why the join failed.
    if (advice !== "") await io.out(advice);
    throw error;
  });
  if (options.vm) await addVms({ options, io, machine });
  else if (steps.length === 0 && !gotPackages) await io.out(NO_CHANGE);
  if (advice !== "") await io.out(advice);
  if (options.dryRun) return exitCode.ok;
  if (machine.root === "" && steps.length > 0) await printMissingRequirements(io);
  if (await serviceState(machine) === undefined) {
    const start = `sh -ac '. ${SETTINGS_PATH}; exec hypercore agent'`;
    await io.out(`installed; systemd does not run here, so start the agent with: ${start}\n`);
    return exitCode.ok;
  }
  await checkAgent(machine, io);
  await io.out(`the agent is ready; its settings are in ${SETTINGS_PATH}\n`);
  await io.out(join === undefined ? NEXT_STEP : NEXT_STEP_AFTER_JOIN);
  return exitCode.ok;
}

/**
 * Runs `hypercore uninstall`. Removes the installed files, and reverts the agent's changes to the kernel's
 * state. Keeps settings and data.
 */
export async function uninstall(
  options: InstallOptions & ClientOptions & { force?: true },
  io: Io,
  machine = thisMachine(options),
): Promise<number> {
  checkRoot(machine, options, CLIENT_HINT);
  if (hasPackage(machine, options)) {
    throw new CommandError(
      'Cannot uninstall: hypercore was installed as a package; run "apt-get remove hypercore"',
    );
  }
  const mayRead = machine.root !== "" || Deno.uid() === 0;
  const blocker = mayRead ? await managedDirectoriesBlocker(await dataDirOf(machine)) : undefined;
  if (blocker !== undefined) throw new CommandError(`Cannot uninstall: ${blocker}`);
  const service = await serviceState(machine);
  if (service?.isActive && !options.force) {
    const api = connectApi(options, io);
    const { workloads, nodeName } = await api.client(NodeService).info({})
      .catch(api.failure("Cannot find out whether workloads run here"));
    if (workloads > 0) {
      throw new CommandError(
        `Cannot uninstall: this node has ${workloads} workload(s); run "${commandLine`hypercore node drain ${nodeName}`}" or stop them. ` +
          "With --force they keep running, but without the agent, the proxy and the name server",
      );
    }
  }
  if (machine.root === "" && Deno.uid() === 0) await checkDockerBlocks(options, io);
  // Only the paths of the installed files are needed here. They do not depend on the data disk's mount point,
  // so any value will do.
  const files = installedFiles(options, { dataMount: "/mnt" });
  const steps = planUninstall([...files, ...await networkManagerFiles(machine)], options, {
    exists: (path) => existsSync(machine.root + path),
    service,
  });
  // Split the uninstall steps, to remove the agent's leftovers from the kernel after the agent has stopped
  // and before its executable is deleted. If that removal fails, the user can then still repeat the command.
  const last = steps.findIndex((step) => step.kind === "remove" && step.path === executablePath(options));
  const split = last === -1 ? steps.findLastIndex(({ kind }) => kind === "systemctl") + 1 : last;
  const mayInspect = machine.root === "" && Deno.uid() === 0;
  const settings = mayInspect ? await readAgentSettings(reader(machine)) : undefined;
  await run(steps.slice(0, split), { options, io, machine });
  const hadTraces = settings !== undefined &&
    await removeTraces(settings, { io, dryRun: options.dryRun, stopsAgent: service?.isActive === true });
  await run(steps.slice(split), { options, io, machine });
  if (steps.length === 0 && !hadTraces) await io.out(NO_CHANGE);
  if (!options.dryRun && steps.length > 0) {
    await io.out(
      `Hypercore is uninstalled; its settings and data remain in ${SETTINGS_PATH} and ${options.dataDir}\n`,
    );
  }
  return exitCode.ok;
}

/**
 * Whether Hypercore is installed as a Debian package. Always false for a prefix other than the default, which
 * the package's own installation scripts pass.
 */
export function hasPackage({ root }: Machine, { prefix }: Layout): boolean {
  return prefix === DEFAULT_LAYOUT.prefix &&
    [PACKAGE_FILE_LIST, executablePath(PACKAGE_LAYOUT)].every((path) => existsSync(root + path));
}

/**
 * Returns options that make `install` use the executable and paths of the installed Debian package, instead
 * of installing a second copy of Hypercore.
 */
async function forPackage<T extends Layout>(
  options: T,
  { io, machine }: { io: Io; machine: Machine },
): Promise<T> {
  const path = executablePath(PACKAGE_LAYOUT);
  await io.out(`the agent runs ${path}, from the package hypercore\n`);
  return { ...options, ...PACKAGE_LAYOUT, binary: machine.root + path };
}

/**
 * Returns the value of `--join` for the settings file. If the value has no join token, adds the token from
 * the environment, because the systemd service does not inherit this command's environment. Throws
 * {@linkcode UsageError}.
 */
function joinSetting(
  join: string | undefined,
  { environment, isNode }: { environment: Record<string, string>; isNode: boolean },
): string | undefined {
  if (join === undefined) {
    if (!isNode && joinTokenIn(environment) !== undefined) throw new UsageError(TOKEN_WITHOUT_ADDRESS);
    return undefined;
  }
  const addresses = parseJoin(join);
  if (addresses.some(({ token }) => token !== undefined)) return join;
  const token = joinTokenIn(environment);
  if (token === undefined) return join;
  // Leave out any gossip key. A node that joins with a token gets the gossip keys from the cluster.
  return `${token}@${addresses.map(({ address }) => address).join()}`;
}

/**
 * Returns the settings file updated with the given flags, or undefined if nothing changes. Throws {@linkcode
 * CommandError} if `--join` is new but the machine already has a cluster's keys, because the agent would then
 * ignore the join token.
 */
function changedSettings(
  { join, advertiseAddr, floatingAddress, entryCommand, ...disk }: GivenSettings,
  { machine, dataDir }: { machine: Machine; dataDir: string },
): string | undefined {
  const present = reader(machine)(SETTINGS_PATH);
  const having = (text: string | undefined, flag: string, value: string | undefined) =>
    text === undefined || value === undefined ? text : withSetting(text, { flag, value });
  const joining = having(present, "join", join);
  let wanted = having(joining, "advertise-addr", advertiseAddr);
  wanted = having(having(wanted, "floating-address", floatingAddress), "entry-command", entryCommand);
  wanted = having(having(wanted, "data-dir", disk.dataDir), "data-mount", disk.dataMount);
  const isNewJoin = join !== undefined && (present === undefined || joining !== present);
  if (!isNewJoin || !existsSync(`${machine.root}${dataDir}/${SECRETS_FILE}`)) {
    return wanted === present ? undefined : wanted;
  }
  throw new CommandError(
    `Cannot join: "${Deno.hostname()}" is a node already; "hypercore node list" there shows its cluster. If that is the wrong cluster, ` +
      `stop its workloads and its agent, ${RELEASE_DIRECTORIES}, and delete its ${dataDir}, which has its keys and volumes`,
  );
}

/** Prepares the machine for microVMs, and reloads a running agent so that it announces the support. */
async function addVms(
  { options, io, machine }: { options: InstallOptions; io: Io; machine: Machine },
): Promise<void> {
  const { installVm, vmMachine } = await import("./vm.ts");
  await installVm(vmMachine(machine.root, await readAgentSettings(reader(machine))), {
    io,
    dryRun: options.dryRun,
  });
  if ((await serviceState(machine))?.isActive) {
    await run([{ kind: "systemctl", args: ["reload", SERVICE] }], { options, io, machine });
  }
}

/** Throws {@linkcode CommandError} if the running agent cannot start containers. Prints its warnings. */
export async function checkAgent(machine: Machine, io: Io): Promise<void> {
  const status = await agentStatus(machine);
  if (status.startsWith(WARNING)) await io.err(`${status}\n`);
  else if (status !== "") {
    throw new CommandError(`the agent is installed and runs, but cannot run workloads: ${status}`);
  }
  if (!(await serviceState(machine))?.isActive) return;
  const failure = await machine.tryContainer?.(await readAgentSettings(reader(machine)), io).catch((error) =>
    io.err(`${WARNING}${reasonOf(error)}; "hypercore check" tries again\n`)
  );
  if (failure) throw new CommandError(`the agent is installed and runs, but ${failure}`);
}

async function tryContainer({ grpcBindAddr, token, dataDir }: AgentSettings, io: Io): Promise<string> {
  const api = connectApi({ grpcBindAddr, token, dataDir }, io);
  const { runtimeFailure } = await api.client(NodeService)
    .info({ triesContainer: true }, { timeoutMs: TRIAL_TIMEOUT_MS + CALL_TIMEOUT_MS })
    .catch(api.failure("Cannot start a trial container"));
  return runtimeFailure;
}

/**
 * Prints why this machine cannot store mirrors, and whether its restic is too old. A missing restic has
 * already been reported by `installPackages`.
 */
async function printMissingRequirements(io: Io): Promise<void> {
  const lack = await missingForCopies() ?? await tryDaemon().catch(reasonOf);
  if (lack !== undefined) await io.out(`this node cannot store mirrored volumes: ${lack}\n`);
  const error = await requireRestic().catch((error) => error);
  if (error instanceof OldResticError) {
    await io.out(`this node cannot make backups: restic ${error.version} is too old; ${UPGRADE_RESTIC}\n`);
  }
}

/** Returns the machine on which the command runs. */
export function thisMachine({ root = "" }: InstallOptions): Machine {
  const firewall = async () => ({ ...await readFirewall(), interfaces: Deno.networkInterfaces() });
  return { root, systemctl, ...root === "" && Deno.uid() === 0 && { firewall, tryContainer } };
}

/** Throws {@linkcode CommandError} if the command would change the system without being root. */
export function checkRoot({ root }: Machine, { dryRun }: InstallOptions, hint = ""): void {
  if (root === "" && !dryRun && Deno.uid() !== 0) {
    throw new CommandError(`this changes the system; run it as root (sudo)${hint}`);
  }
}

/** Executes the installation steps and prints each one. With `--dry-run`, only prints them. */
export async function run(
  steps: readonly Step[],
  { options, io, machine }: { options: InstallOptions; io: Io; machine: Machine },
): Promise<void> {
  for (const step of steps) {
    if (!options.dryRun) await execute(step, machine);
    await io.out(`${stepText(step)}\n`);
  }
}
