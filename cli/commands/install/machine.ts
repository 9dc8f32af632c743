import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { parseEnv } from "node:util";
import { runningAgent } from "../../../agent/node/agent_lock.ts";
import { type DataDisk, missingDisk } from "../../../agent/node/data_disk.ts";
import { readDataFormat } from "../../../agent/node/data_format.ts";
import { ProxyChild } from "../../../agent/proxy/process/child.ts";
import { RELEASE_DIRECTORIES } from "../../../agent/spec/advice.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { makeDirectory, removeAll, syncDirectory, syncFile } from "../../../runtime/lib/files.ts";
import { DEFAULT_SUBNET } from "../../../agent/cluster/subnets/core/ranges.ts";
import { subnetsInUse } from "../../../agent/cluster/subnets/own_subnet.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { decodeText, withLineFeeds } from "../../../runtime/lib/text_files/decode.ts";
import type { Firewall, Site } from "../../../runtime/network/foreign_firewalls/mod.ts";
import {
  findFloatingLeftovers,
  findHostLeftovers,
  hasContainers,
} from "../../../runtime/machine/host_leftovers.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { DEFAULT_API, DEFAULT_DATA_DIR } from "../../options/mod.ts";
import { envName, parseConfigFile, SETTINGS_PATH } from "../../options/settings.ts";
import { parseHostPort } from "../../parse/host_port.ts";
import { parseFloatingAddress } from "../agent/ingress_options.ts";
import {
  DEFAULT_CLUSTER_BIND,
  DEFAULT_CNI_PATH,
  DEFAULT_CONTAINERD_NS,
  DEFAULT_STATE_DIR,
} from "../agent/options.ts";
import { SERVICE } from "./layout.ts";
import { CACHE_DIR, type ServiceState, type Step } from "./plan.ts";

/** The machine on which the agent is installed. */
export interface Machine {
  /** Prefix of all paths, for an installation into another root directory. Empty for `/`. */
  root: string;
  /**
   * Runs systemctl and returns its output. A start or restart waits until the agent is ready. Throws {@linkcode CommandError} on
   * failure.
   */
  systemctl(args: readonly string[]): Promise<string>;
  /**
   * Reads the machine's firewall rules and interface addresses. Absent if this process lacks the privileges.
   */
  firewall?: () => Promise<Firewall & Pick<Site, "interfaces">>;
  /**
   * Has the machine's agent start a test container. Returns the reason for a failure, or an empty string on
   * success. Absent if this process lacks the privileges.
   */
  tryContainer?: (settings: AgentSettings, io: Io) => Promise<string>;
}

const RESTART = ["restart", SERVICE];
const ENABLED_DIR = "/etc/systemd/system/multi-user.target.wants";

/** Runs `systemctl` on this machine. Returns its output. Throws {@linkcode CommandError} if it fails. */
export async function systemctl(args: readonly string[]): Promise<string> {
  const output = await new Deno.Command("systemctl", { args: [...args], stdin: "null" }).output();
  const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes).trim();
  if (output.success) return text(output.stdout);
  // Skip the lines in which `enable` and `disable` report their symbolic links.
  const reason = text(output.stderr).split("\n").find((line) => !/^(Created symlink|Removed) /.test(line)) ??
    "it has failed";
  throw new CommandError(
    `Cannot run "${commandLine`systemctl ${args}`}": ${reason} ("journalctl -u hypercore" says why)`,
  );
}

/** Returns the state of the service; undefined if systemd does not run on the machine. */
export async function serviceState({ root, systemctl }: Machine): Promise<ServiceState> {
  if (!existsSync(`${root}/run/systemd/system`)) return undefined;
  const shown = await systemctl(["show", "--property", "ActiveState,UnitFileState", SERVICE]);
  return {
    isActive: /^ActiveState=(active|activating|reloading)$/m.test(shown),
    isEnabled: /^UnitFileState=enabled$/m.test(shown),
  };
}

/** Returns the agent's status line: why it has failed or takes no workloads, or a warning. Empty if all is well. */
export async function agentStatus({ systemctl }: Machine): Promise<string> {
  return /^StatusText=(.*)$/m.exec(await systemctl(["show", "--property", "StatusText", SERVICE]))?.[1] ?? "";
}

/** Reports whether a service of another program runs; false without systemd. */
export async function isActive({ root, systemctl }: Machine, service: string): Promise<boolean> {
  if (!existsSync(`${root}/run/systemd/system`)) return false;
  return /^ActiveState=(active|reloading)$/m.test(
    await systemctl(["show", "--property", "ActiveState", service]),
  );
}

/** Executes a step. Throws {@linkcode CommandError} if it fails. Files are replaced atomically, and synced to the disk. */
export async function execute(step: Step, machine: Machine): Promise<void> {
  const at = (path: string) => `${machine.root}${path}`;
  try {
    switch (step.kind) {
      case "write": {
        const mode = step.isPrivate ? 0o600 : 0o644;
        return await writeWhole(at(step.path), (path) => Deno.writeTextFile(path, step.text, { mode }), mode);
      }
      case "remove":
        await Deno.remove(at(step.path), { recursive: step.path === CACHE_DIR });
        return await syncDirectory(dirname(at(step.path)));
      case "directory":
        await makeDirectory(at(step.path));
        await Deno.chown(at(step.path), Deno.uid(), Deno.gid());
        return await Deno.chmod(at(step.path), 0o700);
      case "link":
        if (existsSync(at(step.path))) return; // The symbolic link already exists if the data disk was kept from an earlier installation.
        await Deno.symlink(at(step.target), at(step.path));
        return await syncDirectory(dirname(at(step.path)));
      case "executable":
        return await replaceExecutable(
          { from: step.from, to: at(step.to), isRunning: step.isRunning },
          machine,
        );
      case "systemctl":
        await machine.systemctl(step.args).catch(async (cause) => {
          const isStart = step.args.includes(SERVICE) && ["enable", "restart"].includes(step.args[0]);
          const status = isStart ? await agentStatus(machine) : "";
          throw status === "" ? cause : new CommandError(`the agent does not start: ${status}`, 1, { cause });
        });
        // systemctl does not fsync the symbolic links with which it enables services.
        if (existsSync(at(ENABLED_DIR))) await syncDirectory(at(ENABLED_DIR));
        return;
    }
  } catch (error) {
    if (error instanceof CommandError) throw error;
    const [action, object] = step.kind === "executable"
      ? ["write", step.to]
      : step.kind === "systemctl"
      ? ["run", "systemctl"]
      : [step.kind === "directory" ? "create" : step.kind, step.path];
    throw new CommandError(`Cannot ${action} "${object}": ${(error as Error).message}`, 1, { cause: error });
  }
}

/**
 * Replaces the executable, and restarts the agent if it is running. If the restart fails, puts the previous
 * executable back; see {@linkcode restartOrRestore}.
 */
async function replaceExecutable(
  { from, to, isRunning }: { from: string; to: string; isRunning: boolean },
  machine: Machine,
): Promise<void> {
  const previous = previousOf(to);
  const hasPrevious = existsSync(to);
  if (hasPrevious) await writeWhole(previous, (path) => Deno.copyFile(to, path), 0o755);
  try {
    await writeWhole(to, (path) => Deno.copyFile(from, path), 0o755);
    if (isRunning && !hasPrevious) await machine.systemctl(RESTART);
    else if (isRunning) {
      await restartOrRestore(machine, async () => {
        await Deno.rename(previous, to);
        await syncDirectory(dirname(to));
      });
    }
  } finally {
    await removeAll(previous);
  }
}

/** Returns the path at which the previous version of an executable or package is kept while it is replaced. */
export function previousOf(executable: string): string {
  return `${executable}.previous`;
}

/**
 * Restarts the agent after its executable was replaced; containers keep running. If the agent does not become
 * ready, calls `restore`, restarts it again, and throws {@linkcode CommandError}. Skips the restore if the
 * new agent has already upgraded the data format.
 */
export async function restartOrRestore(machine: Machine, restore: () => Promise<void>): Promise<void> {
  const dataDir = await dataDirOf(machine);
  const format = await readDataFormat(dataDir);
  try {
    await machine.systemctl(RESTART);
  } catch (error) {
    const reason = (error as Error).message;
    if (Number(await readDataFormat(dataDir)) > Number(format ?? 1)) {
      throw new CommandError(
        `${reason}; the new executable stays, because it has converted "${dataDir}" to a format that the previous one cannot read`,
      );
    }
    await restore().catch((cause) => {
      throw new CommandError(`${reason}; the previous version cannot be restored: ${reasonOf(cause)}`);
    });
    await machine.systemctl(RESTART).catch((again) => {
      throw new CommandError(
        `${reason}; the previous version is restored, but does not start: ${again.message}`,
      );
    });
    throw new CommandError(`${reason}; the previous agent runs again`);
  }
}

/** Creates or replaces a file atomically. Creates missing parent directories. */
export async function writeWhole(
  path: string,
  write: (path: string) => Promise<void>,
  mode: number,
): Promise<void> {
  await makeDirectory(dirname(path));
  const unfinished = `${path}.new`;
  try {
    await write(unfinished);
    await Deno.chmod(unfinished, mode);
    await syncFile(unfinished);
    await Deno.rename(unfinished, path);
    await syncDirectory(dirname(path));
  } catch (error) {
    await Deno.remove(unfinished).catch(() => {});
    throw error;
  }
}

/** Directories that are searched for required programs. The same as in the PATH of systemd's services. */
export const PROGRAM_DIRS = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/** Debian packages that the agent needs. A package counts as installed if one of the listed paths exists. */
const PACKAGES: Readonly<Record<string, readonly string[]>> = {
  containerd: program("containerd"),
  runc: program("runc"),
  "containernetworking-plugins": DEFAULT_CNI_PATH.map((dir) => `${dir}/host-local`),
  iptables: program("iptables"),
  nftables: program("nft"),
  iproute2: program("ip"),
  conntrack: program("conntrack"),
  rsync: program("rsync"),
  e2fsprogs: program("mke2fs"),
  mount: program("mount"),
  "perl-base": program("perl"),
};

/** Returns the paths at which a program may be installed. */
export function program(name: string): string[] {
  return PROGRAM_DIRS.map((dir) => `${dir}/${name}`);
}

/**
 * Returns the names of the missing Debian packages that the agent requires. A single node does not need
 * WireGuard.
 */
export function missingPackages(
  exists: (path: string) => boolean,
  { needsWireGuard = false } = {},
): string[] {
  const needed = { ...PACKAGES, ...needsWireGuard && { "wireguard-tools": program("wg") } };
  return Object.entries(needed).flatMap(([name, paths]) => paths.some(exists) ? [] : name);
}

/** The installed agent's settings that determine which of the machine's resources it uses. */
export interface AgentSettings extends DataDisk {
  stateDir: string;
  containerdNamespace: string;
  subnet: string;
  /** Port of gossip and of calls between nodes. */
  clusterPort: number;
  /** Listen address of the agent's gRPC API. */
  grpcBindAddr: string;
  /** Value of `--token`. */
  token?: string;
  /** Value of `--tunnel`. */
  tunnel?: string;
  /** Value of `--vm-kernel`. */
  vmKernel?: string;
  /** Values of `--floating-address`. */
  floatingAddresses?: string[];
}

/**
 * Reads the agent's settings in the same order as the service does: from {@linkcode SETTINGS_PATH}, then the
 * TOML file named there, then the defaults. `read` returns undefined for a missing file. Throws {@linkcode
 * CommandError} if the settings are malformed.
 */
export async function readAgentSettings(read: (path: string) => string | undefined): Promise<AgentSettings> {
  try {
    const env: Record<string, string | undefined> = parseEnv(withLineFeeds(read(SETTINGS_PATH) ?? ""));
    const config = env[envName("config")];
    const file = config ? await parseConfigFile(read(config) ?? "", config) : {};
    const setting = (flag: string, usual: string) => env[envName(flag)] || String(file[flag] ?? usual);
    return {
      dataDir: setting("data-dir", DEFAULT_DATA_DIR),
      dataMount: setting("data-mount", "") || undefined,
      stateDir: setting("state-dir", DEFAULT_STATE_DIR),
      containerdNamespace: setting("containerd-ns", DEFAULT_CONTAINERD_NS),
      subnet: setting("subnet", DEFAULT_SUBNET),
      clusterPort: parseHostPort(setting("cluster-bind-addr", DEFAULT_CLUSTER_BIND)).port,
      grpcBindAddr: setting("grpc-bind-addr", DEFAULT_API),
      token: setting("token", "").trim() || undefined,
      tunnel: setting("tunnel", "") || undefined,
      vmKernel: setting("vm-kernel", "") || undefined,
      floatingAddresses: setting("floating-address", "").match(/[^,\s]+/g)?.map(parseFloatingAddress),
    };
  } catch (error) {
    if (error instanceof CommandError) throw error;
    const reason = reasonOf(error);
    throw new CommandError(`Cannot use the settings of "${SETTINGS_PATH}": ${reason}; correct that file`, 1, {
      cause: error,
    });
  }
}

/**
 * Returns the path of the installed agent's data directory. Throws {@linkcode CommandError} if the settings
 * are malformed or the directory's disk is not mounted.
 */
export async function dataDirOf(machine: Machine): Promise<string> {
  const { root } = machine;
  const { dataDir, dataMount } = await readAgentSettings(reader(machine));
  const absence = missingDisk({ dataDir: root + dataDir, dataMount: dataMount && root + dataMount });
  if (absence === undefined) return root + dataDir;
  throw new CommandError(
    `Cannot use "${dataDir}": ${absence}; mount it. If it is lost, stop the agent, ${RELEASE_DIRECTORIES}, ` +
      `and delete ${envName("data-dir")} and ${envName("data-mount")} from ${SETTINGS_PATH}`,
  );
}

/**
 * Returns a function that reads a file on the machine. That function returns undefined for a missing file,
 * and throws {@linkcode CommandError} for other errors.
 */
export function reader({ root }: Machine): (path: string) => string | undefined {
  return (path) => {
    try {
      return decodeText(Deno.readFileSync(root + path));
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw new CommandError(`Cannot read "${path}": ${(error as Error).message}`);
    }
  };
}

/**
 * Removes what the stopped agent has left in the kernel and in `/run`, and prints each removal. Returns
 * whether anything was found. Throws {@linkcode CommandError}.
 *
 * If an agent or containers are still running, removes at most the floating IP addresses, and says so. With
 * `dryRun`, only prints what would be removed; `stopsAgent` then says whether a real run would stop the agent
 * first.
 */
export async function removeTraces(
  settings: AgentSettings,
  { io, dryRun = false, stopsAgent }: { io: Io; dryRun?: boolean; stopsAgent: boolean },
): Promise<boolean> {
  const pid = dryRun && stopsAgent ? undefined : runningAgent(settings.stateDir);
  const isInUse = pid !== undefined || await hasContainers(settings.containerdNamespace);
  const proxies = pid === undefined ? await ProxyChild.all(settings.stateDir) : [];
  const traces = [
    ...proxies.map((proxy) => ({ name: "the proxy's process", remove: () => proxy.stop() })),
    ...pid === undefined ? await findFloatingLeftovers(settings.floatingAddresses ?? []) : [],
    ...isInUse ? [] : await findHostLeftovers({ ...settings, ...await subnetsInUse(settings) }),
  ];
  for (const { name, remove } of traces) {
    try {
      if (!dryRun) await remove();
    } catch (error) {
      throw new CommandError(`Cannot remove ${name}: ${reasonOf(error)}`, 1, { cause: error });
    }
    await io.out(`remove ${name}\n`);
  }
  if (isInUse) {
    const user = pid === undefined ? "workloads are still running" : `an agent still runs (pid ${pid})`;
    await io.out(`${user}, so firewall rules, addresses and cgroups remain until the next boot\n`);
  }
  return isInUse || traces.length > 0;
}
