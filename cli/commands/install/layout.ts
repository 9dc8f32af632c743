import { INSTALLED_BASE_URL } from "../../../agent/settings/definitions.ts";
import { FORMAT_FILE } from "../../../agent/node/data_format.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { DEFAULT_DATA_DIR } from "../../options/mod.ts";
import { envName, SETTINGS_PATH } from "../../options/settings.ts";
import { unitCommand } from "../../../runtime/lib/wording/unit_command.ts";
import { SHUTDOWN_TIMEOUT_SECONDS } from "../agent/options.ts";

/** Name of the systemd service. */
export const SERVICE = "hypercore.service";

/** Name of the systemd service that stops the workloads at a shutdown if the agent has not done so. */
export const SHUTDOWN_SERVICE = "hypercore-shutdown.service";

/**
 * Name of the systemd service that keeps other programs from seeing a managed directory as empty before its
 * volume is mounted.
 */
export const DIRECTORIES_SERVICE = "hypercore-folders.service";

/**
 * Environment variable with which `hypercore upgrade` tells the package's scripts not to restart the agent,
 * because it does so itself.
 */
export const NO_RESTART_VARIABLE = "HYPERCORE_NO_RESTART";

/** Directories of the installation. */
export interface Layout {
  /** Installation prefix, such as `/usr/local`: the parent directory of `bin` and `share`. */
  prefix: string;
  /** Directory of the systemd unit. */
  unitDir: string;
}

/** Directories of `hypercore install` by default. */
export const DEFAULT_LAYOUT: Layout = { prefix: "/usr/local", unitDir: "/etc/systemd/system" };
/** Directories of the Debian package. */
export const PACKAGE_LAYOUT: Layout = { prefix: "/usr", unitDir: "/usr/lib/systemd/system" };

/** A text file of the installation. */
export interface InstalledFile {
  path: string;
  text: string;
  /** Whether the file contains the user's settings. Such a file is never replaced or removed. */
  isSettings?: true;
  /** Name of another program's running service that must be reloaded after this file changes. */
  reloads?: string;
}

/** The agent settings that can be given as flags of `install`. */
export interface GivenSettings {
  dataDir?: string;
  dataMount?: string;
  join?: string;
  advertiseAddr?: string;
  /** The floating addresses, separated by commas. */
  floatingAddress?: string;
  entryCommand?: string;
}

/**
 * Maximum length of the data directory's path. The path of a Unix socket inside it must fit into 107 bytes.
 */
const MAX_DATA_DIR_LENGTH = 80;

/**
 * Returns why a path cannot be the data directory, or undefined if it can. The path must be safe to write
 * unquoted into the settings and a systemd unit.
 */
export function dataDirProblem(path: string): string | undefined {
  if (/^\/[\w./+@-]+$/.test(path) && path.length <= MAX_DATA_DIR_LENGTH) return undefined;
  return `"${path}" must be an absolute path of at most ${MAX_DATA_DIR_LENGTH} letters, digits and signs of "_./+@-"`;
}

/**
 * Returns a systemd drop-in that orders the services after the mount of the data directory's disk, so that a
 * shutdown unmounts the disk only after the workloads have stopped. It avoids `RequiresMountsFor`, with which
 * systemd would never start the agent if the disk appears late.
 */
function dataDiskFile(dataMount: string): InstalledFile {
  // Derive the mount unit's name as `systemd-escape --path` does.
  const name = dataMount.slice(1).replace(/^\.|[^\w./]/g, (sign) => `\\x${sign.charCodeAt(0).toString(16)}`)
    .replaceAll("/", "-");
  return {
    // The file is a systemd drop-in for the service that stops the workloads at shutdown. That service starts
    // before the agent and stops after it. The file belongs in /etc, because it is not part of the Debian
    // package.
    path: `${DEFAULT_LAYOUT.unitDir}/${SHUTDOWN_SERVICE}.d/data-disk.conf`,
    text: `[Unit]\nAfter=${name}.mount\n`,
  };
}

export function executablePath({ prefix }: Layout): string {
  return `${prefix}/bin/hypercore`;
}

/** Returns the text files of the installation. */
export function installedFiles(layout: Layout, given: GivenSettings = {}): InstalledFile[] {
  return [
    { path: SETTINGS_PATH, text: settings(given), isSettings: true },
    { path: `${layout.unitDir}/${SERVICE}`, text: unit(executablePath(layout)) },
    { path: `${layout.unitDir}/${SHUTDOWN_SERVICE}`, text: shutdownUnit(executablePath(layout)) },
    ...directoriesUnitFiles(layout),
    ...given.dataMount ? [dataDiskFile(given.dataMount)] : [],
    ...completionFiles(layout),
  ];
}

/** Returns the shell completion files. They call the installed executable, so they always match its version. */
export function completionFiles({ prefix }: Layout): InstalledFile[] {
  const share = `${prefix}/share`;
  // Debian's zsh searches site-functions only under /usr/local.
  const zshDirectory = prefix === PACKAGE_LAYOUT.prefix ? "vendor-completions" : "site-functions";
  return [
    { path: `${share}/bash-completion/completions/hypercore`, text: "source <(hypercore completion bash)\n" },
    {
      path: `${share}/zsh/${zshDirectory}/_hypercore`,
      // zsh runs this file at the first TAB press, so the last line performs that first completion.
      text: "#compdef hypercore\nsource <(hypercore completion zsh)\n_bash_complete -F _hypercore\n",
    },
    {
      path: `${share}/fish/vendor_completions.d/hypercore.fish`,
      text: "hypercore completion fish | source\n",
    },
  ];
}

/**
 * Returns the unit files of {@linkcode DIRECTORIES_SERVICE}. The service need not be enabled: sysinit.target
 * wants it, so it runs even if the agent does not.
 */
function directoriesUnitFiles(layout: Layout): InstalledFile[] {
  return [
    { path: `${layout.unitDir}/${DIRECTORIES_SERVICE}`, text: directoriesUnit(executablePath(layout)) },
    {
      path: `${layout.unitDir}/sysinit.target.d/hypercore.conf`,
      text: `[Unit]\nWants=${DIRECTORIES_SERVICE}\n`,
    },
  ];
}

function settings(
  { join, advertiseAddr, floatingAddress, entryCommand, dataDir, dataMount }: GivenSettings,
): string {
  const line = (flag: string, value: string | undefined, example: string) =>
    value === undefined ? `#${envName(flag)}=${example}` : `${envName(flag)}=${value}`;
  return `# Settings of the Hypercore agent, also used by commands on this machine. After a change: systemctl restart hypercore
# "hypercore agent --help" lists all of them; --log-level is HYPERCORE_LOG_LEVEL. Several values are separated by commas.
# "hypercore settings" has those for all nodes, such as HTTPS. A value in this file wins over them.

# DNS zone of the workloads. "localhost" is only for browsers on this machine, and only holds until the cluster has a zone:
# "hypercore settings set cluster-base-url apps.example.org", with *.apps.example.org pointed at the nodes.
# A node that joins takes the zone from the cluster.
${line("cluster-base-url", join === undefined ? INSTALLED_BASE_URL : undefined, "apps.example.org")}

# Where the node keeps its keys, images and volumes, and the mount point for which it waits. "hypercore install --data-dir" sets both.
${line("data-dir", dataDir, DEFAULT_DATA_DIR)}
${line("data-mount", dataMount, "/mnt/large")}

# Cluster to join. "hypercore node join-token create" on one of its nodes prints TOKEN@ADDRESS.
${line("join", join, "TOKEN@10.0.0.1:7946")}

# Address at which the other nodes reach this one. Only needed behind NAT.
${line("advertise-addr", advertiseAddr, "203.0.113.7")}

# How clients find a live node: an unused address of the LAN, or a program that changes DNS records or a cloud's floating address.
${line("floating-address", floatingAddress, "10.0.0.100")}
${line("entry-command", entryCommand, "/etc/hypercore/entry")}
`;
}

/** Returns the settings file's text with one agent flag set to a new value. */
export function withSetting(settings: string, { flag, value }: { flag: string; value: string }): string {
  const line = `${envName(flag)}=${value}`;
  const present = new RegExp(`^${envName(flag)}=.*`, "gm");
  return present.test(settings) ? settings.replace(present, line) : `${settings.trimEnd()}\n${line}\n`;
}

function unit(executable: string): string {
  return `[Unit]
Description=Hypercore node agent
Wants=network-online.target ${SHUTDOWN_SERVICE} ${DIRECTORIES_SERVICE}
After=network-online.target ${SHUTDOWN_SERVICE}
# Otherwise systemd gives up after five failed starts within ten seconds, for example while the node's address is missing.
StartLimitIntervalSec=0

[Service]
# The agent reports when it is ready.
Type=notify
TimeoutStartSec=300
ExecStart=${unitCommand([executable, "agent"])}
ExecReload=/bin/kill -HUP $MAINPID
EnvironmentFile=-${SETTINGS_PATH}
# Not after "hypercore node leave", which ends the agent successfully.
Restart=on-failure
# Nor on a node that was removed or revoked.
RestartPreventExitStatus=78
RestartSec=1
# When the machine shuts down, the agent extends this time and stops the workloads.
TimeoutStopSec=30
# Otherwise the containers and the proxy keep running. They and the shims are not in this service's cgroup.
KillMode=process
Delegate=yes
OOMScoreAdjust=-999
LimitNOFILE=1048576
TasksMax=infinity

StateDirectory=${DEFAULT_DATA_DIR.replace("/var/lib/", "")}
StateDirectoryMode=0700
RuntimeDirectory=hypercore
RuntimeDirectoryMode=0711
RuntimeDirectoryPreserve=yes
CacheDirectory=hypercore
CacheDirectoryMode=0700

# Most of systemd's sandboxing is not used: containers would inherit its seccomp filters, capability bounds, device rules and
# umask, and mounts would not reach the host.
KeyringMode=private

[Install]
WantedBy=multi-user.target
`;
}

function directoriesUnit(executable: string): string {
  const hasNone = `[ -z "$HYPERCORE_CONFIG" ] && cd "\${HYPERCORE_DATA_DIR:-${DEFAULT_DATA_DIR}}" && ` +
    `[ -e ${FORMAT_FILE} ] && set -- covers/*.json && [ ! -e "$1" ]`;
  const run = commandLine`exec ${executable} agent --guard-folders`;
  const guard = unitCommand(["/bin/sh", "-c", `${hasNone} || ${run}`]);
  return `[Unit]
Description=Hypercore covered folders
# Starts before all ordinary services, such as cron, those of timers, Docker and ssh. Stops after them, and before the unmounting.
DefaultDependencies=no
After=local-fs.target sysinit.target
Before=basic.target shutdown.target
Conflicts=shutdown.target

[Service]
Type=oneshot
RemainAfterExit=yes
EnvironmentFile=-${SETTINGS_PATH}
# The shell suffices to see that no folder is covered. A failed start would prevent the stop.
ExecStart=-${guard}
ExecStop=${guard}
TimeoutSec=300
`;
}

function shutdownUnit(executable: string): string {
  const stop =
    commandLine`[ "$(systemctl is-system-running)" != stopping ] || exec ${executable} agent --stop-workloads`;
  return `[Unit]
Description=Hypercore workloads at shutdown
# Units stop in the reverse order: first the agent, then this one, then what the workloads need.
After=network-online.target remote-fs.target containerd.service

[Service]
Type=oneshot
RemainAfterExit=yes
EnvironmentFile=-${SETTINGS_PATH}
# Finds workloads only if the agent was not running when the shutdown began.
ExecStop=${unitCommand(["/bin/sh", "-c", stop])}
TimeoutStopSec=${SHUTDOWN_TIMEOUT_SECONDS}
`;
}
