import { JOIN_TOKEN_VARIABLE } from "../../../agent/cluster/members/join_token.ts";
import type { AgentConfig } from "../../../agent/config.ts";
import { awaitDisk, managedDirectoriesRoot, missingDisk } from "../../../agent/node/data_disk.ts";
import { checkDataFormat } from "../../../agent/node/data_format.ts";
import { executablePath } from "../../../runtime/deno/executable_path.ts";
import { libc } from "../../../runtime/deno/c_library.ts";
import { trustMachineAuthorities } from "../../../runtime/deno/machine_authorities.ts";
import { applyProxySettings } from "../../../runtime/deno/proxy_variables.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { hasCapability } from "../../../runtime/lib/processes.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { JOURNALS, openJournals, startCleanupProcess } from "../apps/journal/files.ts";
import { joinTokenIn } from "../../options/join_token.ts";
import { envName, SETTINGS_PATH } from "../../options/settings.ts";
import { hideSecretArguments } from "../../process_arguments.ts";
import { versionInfo } from "../../version.ts";
import { checkedProxy, proxyName } from "./http_proxy.ts";
import { unitCommand } from "../../../runtime/lib/wording/unit_command.ts";
import { agentConfig } from "./config.ts";
import { type AgentOptions, SHUTDOWN_TIMEOUT_SECONDS, WARNING } from "./options.ts";
import { checkNewDataDirectory, faultyLines } from "./settings_file.ts";
import { FormerMemberError } from "../../../agent/cluster/members/removal_mark.ts";

/** The names of the flags that have a variable, and of the flags on the command line. */
interface AgentFlags {
  known: Iterable<string>;
  given: string[];
}

/**
 * Runs `hypercore agent`. The first SIGINT or SIGTERM stops it gracefully, the second immediately; SIGHUP reloads the policy.
 */
export async function agent(
  address: string | undefined,
  { options, flags, io }: { options: AgentOptions; flags: AgentFlags; io: Io },
): Promise<number> {
  const config = agentConfig(address, options, Deno.hostname(), io.readTextFile);
  config.cluster.joinToken ??= joinTokenIn(io.environment());
  const lines = faultyLines(io, flags.known);
  removeSecretVariables();
  const log = stderrLog(config);
  for (const { text } of lines) log.warn("a line of the settings file is faulty", { problem: text });
  if (!hideSecretArguments(Deno.args)) {
    log.warn("a key or token on this command line is visible in the process list; use --encrypt @FILE");
  }
  try {
    disableCoreDumps();
  } catch (error) {
    log.warn("cannot disable core dumps, which would contain the agent's keys", { error: reasonOf(error) });
  }
  const notifySocket = io.env("NOTIFY_SOCKET");
  // Child processes such as containerd must not inherit NOTIFY_SOCKET, because they would notify systemd too.
  Deno.env.delete("NOTIFY_SOCKET");
  const proxy = checkedProxy(io.environment());
  if (proxy !== undefined) {
    log.info("outbound requests go through an HTTP proxy", { proxy: proxyName(proxy) });
  }
  applyProxySettings();
  trustMachineAuthorities();
  // Load the agent's code only now, after the configuration has been validated.
  const { runAgent } = await import("../../../agent/agent.ts");
  const stopping = new AbortController();
  const stops = (["SIGINT", "SIGTERM"] as const).map((name) =>
    io.onSignal(name, () => {
      if (stopping.signal.aborted) Deno.exit(exitCode.failed);
      log.info("stopping", { signal: name });
      stopping.abort();
    })
  );
  // Register the SIGHUP handler before the agent starts, because an unhandled SIGHUP kills the process.
  const reloads = new Set<() => void>();
  stops.push(io.onSignal("SIGHUP", () => {
    for (const reload of reloads) reload();
  }));
  let notifying = Promise.resolve();
  let warning: string | undefined;
  const setStatus = (text: string | undefined) =>
    notifying = notifying.then(() => notifyStatus(notifySocket, text))
      .catch((error) => log.warn("cannot notify systemd", { error: reasonOf(error) }));
  try {
    const absence = missingDisk(options);
    if (absence !== undefined) {
      log.warn("waiting for the disk of the data directory", { mountPoint: options.dataMount });
      await setStatus(`waiting, because ${absence}`);
      if (!await awaitDisk(options, stopping.signal)) return exitCode.ok;
      await setStatus(undefined);
    }
    checkNewDataDirectory(config.dataDir, { lines, given: flags.given });
    await runAgent(config, {
      signal: stopping.signal,
      log,
      version: versionInfo().version,
      onJoinWarnings: (texts) => warning = `${WARNING}while joining the cluster, ${texts.join("; and ")}`,
      onRuntimeResult: (failure) => void setStatus(failure ?? warning),
      async onReady() {
        await notifying; // Wait until the status has reached systemd, because `hypercore install` reads it as soon as the service has started.
        await notifyReady(notifySocket);
        // Restart the cleanup processes, which roll back a deployment if its command dies. A reboot kills
        // both the deploying command and its cleanup process.
        for (const path of openJournals(`${config.dataDir}/${JOURNALS}`)) {
          await startCleanupProcess(path, io).catch((error) =>
            log.warn("cannot undo an interrupted deployment", { path, error: reasonOf(error) })
          );
        }
      },
      isService: notifySocket !== undefined,
      async isMachineStopping() {
        if (notifySocket === undefined || !await isSystemStopping()) return false;
        await extendTimeout(notifySocket, SHUTDOWN_TIMEOUT_SECONDS);
        return true;
      },
      onReload(listener) {
        reloads.add(listener);
        return () => reloads.delete(listener);
      },
    });
    return exitCode.ok;
  } catch (error) {
    log.error("the agent failed", { error: reasonOf(error) });
    await setStatus(reasonOf(error));
    return error instanceof FormerMemberError ? exitCode.formerMember : exitCode.failed;
  } finally {
    for (const stop of stops) stop();
  }
}

/**
 * Removes keys and tokens from this process's environment. Otherwise child processes, such as containerd and
 * its shims, would inherit them, and could write them to a core dump.
 */
export function removeSecretVariables(): void {
  for (const flag of ["encrypt", "join", "token"]) Deno.env.delete(envName(flag));
  Deno.env.delete(JOIN_TOKEN_VARIABLE);
}

/** Runs `hypercore agent --stop-workloads`. Stops the workloads that a stopped agent has left running. */
export async function stopWorkloads(options: AgentOptions, io: Io): Promise<number> {
  const config = agentConfig(undefined, options, Deno.hostname(), io.readTextFile);
  const log = stderrLog(config);
  const { stopLeftWorkloads } = await import("../../../agent/agent.ts");
  try {
    if (missingDisk(options) === undefined) await stopLeftWorkloads(config, log);
    return exitCode.ok;
  } catch (error) {
    log.error("cannot stop the workloads", { error: reasonOf(error) });
    return exitCode.failed;
  }
}

/**
 * Runs `hypercore agent --guard-folders`, which systemd calls at boot and at shutdown. At boot, blocks access
 * to the managed directories until their volumes are mounted.
 */
export async function guardDirectories({ dataDir }: AgentOptions, io: Io): Promise<number> {
  const { blockAtBoot, endLeftJobs } = await import(
    "../../../agent/storage/managed_directories/whole_node.ts"
  );
  if (await isSystemStopping()) {
    await endLeftJobs(managedDirectoriesRoot(dataDir));
    return exitCode.ok;
  }
  const command = unitCommand([
    io.env("HYPERCORE_EXECUTABLE") ?? executablePath(),
    "agent",
    "--guard-folders",
  ]);
  const problems = await blockAtBoot(
    managedDirectoriesRoot(dataDir),
    `EnvironmentFile=-${SETTINGS_PATH}\nExecStart=${command}`,
  );
  for (const problem of problems) {
    await io.err(`cannot block access to a managed directory until its volume is mounted: ${problem}\n`);
  }
  return problems.length === 0 ? exitCode.ok : exitCode.failed;
}

/**
 * Runs `hypercore agent --release-folders`, which releases all managed directories on this node. Throws
 * {@linkcode CommandError}.
 */
export async function releaseDirectories({ dataDir }: AgentOptions, io: Io): Promise<number> {
  const { releaseManagedDirectories } = await import(
    "../../../agent/storage/managed_directories/whole_node.ts"
  );
  try {
    await checkDataFormat(dataDir);
    for await (const line of releaseManagedDirectories(managedDirectoriesRoot(dataDir))) {
      await io.out(`${line}\n`);
    }
  } catch (cause) {
    throw new CommandError(`Cannot release the managed directories: ${reasonOf(cause)}`, exitCode.failed, {
      cause,
    });
  }
  await io.out("this node has no managed directories\n");
  return exitCode.ok;
}

/** Runs `hypercore agent --self-test`. Prints a line for each part of the executable. */
export async function selfTest(io: Io): Promise<number> {
  const { BUILD_CHECKS } = await import("../../../agent/agent.ts");
  let code: number = exitCode.ok;
  for (const [part, check] of Object.entries(BUILD_CHECKS)) {
    try {
      await check();
      await io.out(`${part}: ok\n`);
    } catch (error) {
      await io.out(`${part}: failed: ${reasonOf(error)}\n`);
      code = exitCode.failed;
    }
  }
  return code;
}

function stderrLog({ logLevel, logFormat }: AgentConfig) {
  return agentLog({ level: logLevel, format: logFormat, write: (line) => Deno.stderr.writeSync(line) });
}

const LEVELS = ["debug", "info", "warn", "error"] as const;

export interface AgentLogOptions {
  level: typeof LEVELS[number];
  format: "text" | "json";
  /** Writes an encoded line. */
  write(line: Uint8Array): void;
}

/** Creates the agent's log: one line per message, as text or JSON. Line breaks in values are escaped. */
export function agentLog(options: AgentLogOptions): Log {
  const encoder = new TextEncoder();
  const at = (level: typeof LEVELS[number]) => {
    if (LEVELS.indexOf(level) < LEVELS.indexOf(options.level)) return () => {};
    return (message: string, fields: Record<string, unknown> = {}) => {
      const time = new Date().toISOString();
      const line = options.format === "json"
        ? JSON.stringify({ time, level, message, ...plain(fields) })
        : `${time} ${level.padEnd(5)} ${message}${text(plain(fields))}`;
      options.write(encoder.encode(`${line}\n`));
    };
  };
  return { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error") };
}

function plain(fields: Record<string, unknown>): Record<string, unknown> {
  return Object.fromEntries(
    Object.entries(fields).map(([key, value]) => {
      if (value instanceof Error) return [key, value.message];
      return [key, typeof value === "bigint" ? String(value) : value];
    }),
  );
}

function text(fields: Record<string, unknown>): string {
  return Object.entries(fields).filter(([, value]) => value !== undefined).map(([key, value]) => {
    const shown = typeof value === "string" && /^[\x21-\x7e]+$/.test(value) && !value.includes('"')
      ? value
      : JSON.stringify(value);
    return ` ${key}=${shown}`;
  }).join("");
}

const PR_SET_DUMPABLE = 4;
const CAP_SYS_PTRACE = 19n;

/**
 * Prevents core dumps of this process, whose memory contains keys and tokens. Throws an Error if that is not
 * possible.
 *
 * Clears the process attribute "dumpable", which the kernel resets on exec, so child programs are not
 * affected. RLIMIT_CORE and `coredump_filter` would be inherited by containerd and all workloads. RLIMIT_CORE
 * is also ignored if `core_pattern` is a pipe, as with systemd-coredump.
 */
function disableCoreDumps(): void {
  // If the agent is not dumpable, tar needs CAP_SYS_PTRACE to open the agent's /proc/PID/fd.
  if (!hasCapability(CAP_SYS_PTRACE)) {
    throw new Error("Cannot disable core dumps: this process lacks CAP_SYS_PTRACE");
  }
  const result = libc.prctl(PR_SET_DUMPABLE, 0n, 0n, 0n, 0n);
  if (result !== 0) throw new Error("Cannot disable core dumps: the kernel rejects the request");
}

/**
 * Notifies systemd that the service is ready, as in sd_notify(3). `notifySocket` is the value of `NOTIFY_SOCKET`: the path of a
 * datagram socket, or the name of an abstract socket after an `@`. Does nothing if `notifySocket` is undefined.
 */
export async function notifyReady(notifySocket: string | undefined): Promise<void> {
  if (notifySocket !== undefined) await notify(notifySocket, "READY=1");
}

/**
 * Sets the line that `systemctl status` shows for the service: why the node has failed or takes no workloads, a warning, or nothing. Does nothing if
 * `notifySocket` is undefined.
 */
async function notifyStatus(notifySocket: string | undefined, text = ""): Promise<void> {
  if (notifySocket !== undefined) await notify(notifySocket, `STATUS=${text.replaceAll("\n", " ")}`);
}

/** Asks systemd to allow `seconds` from now for the service to stop, overriding `TimeoutStopSec`. */
function extendTimeout(notifySocket: string, seconds: number): Promise<void> {
  return notify(notifySocket, `EXTEND_TIMEOUT_USEC=${seconds * 1_000_000}`);
}

/** Reports whether systemd is shutting the machine down or rebooting it. False on a machine without systemctl. */
async function isSystemStopping(): Promise<boolean> {
  try {
    // Ignore the exit code, which is nonzero in every state but "running".
    const { stdout } = await new Deno.Command("systemctl", { args: ["is-system-running"] }).output();
    return new TextDecoder().decode(stdout).trim() === "stopping";
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}

async function notify(notifySocket: string, message: string): Promise<void> {
  const path = notifySocket.replace(/^@/, "\0");
  const socket = Deno.listenDatagram({ transport: "unixpacket", path: "" });
  try {
    await socket.send(new TextEncoder().encode(message), { transport: "unixpacket", path });
  } finally {
    socket.close();
  }
}
