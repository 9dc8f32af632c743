import { createHash } from "node:crypto";
import { fileURLToPath } from "node:url";
import { bundle } from "../../../runtime/deno/bundle.ts";
import { libc } from "../../../runtime/deno/c_library.ts";
import { executablePath } from "../../../runtime/deno/executable_path.ts";
import { moduleUrl } from "../../../runtime/deno/modules.ts";
import { helperEnvironment, runCommand } from "../../../runtime/lib/command.ts";
import { PROXY_USER } from "../../../runtime/lib/processes.ts";
import { OWN_DIRECTORY, STAT_FILE } from "./protocol.ts";

/** File in a proxy process's directory that receives the process's error output. */
export const ERRORS_FILE = "errors";
/** The proxy's bundled scripts, each mapped to the source entry point. */
const SCRIPTS = { "proxy.js": "./main.ts", "proxy_worker.js": "../workers/worker.ts" };
/**
 * Deno flags of the proxy process. They equal the flags in tools/deno-flags, except for the heap limits and
 * the delays of V8's optimizers, because the proxy's code is performance-critical. It needs no flags for bulk data.
 */
export const DENO_FLAGS = [
  ...["--allow-all", "--no-config", "--no-lock", "--no-remote", "--no-npm"],
  ...["--unstable-net", "--unstable-no-legacy-abort"],
  "--v8-flags=--initial-heap-size=256,--initial-old-space-size=32",
];
export const PROXY_VARIABLES = { DENO_DIR: "/dev/null", DENO_NO_UPDATE_CHECK: "1", NO_COLOR: "1" };
/** Options of unshare(1). */
const NAMESPACES = ["--mount", "--ipc", "--pid", "--fork"];
const COMMAND_TIMEOUT_MS = 120_000;
/** Constants of fcntl(2), from <fcntl.h>. */
const F_SETFD = 2, FD_CLOEXEC = 1;

/**
 * Shell script that sandboxes the proxy. It builds a root directory with only the system's programs and
 * libraries, enters that directory, and runs the executable as the proxy's user. $1 is the process's
 * directory, $2 the executable, $3 the directory of the scripts or empty, and the rest are arguments. The
 * script must run in new mount and pid namespaces.
 *
 * If the proxy's user may read the executable, the file is mounted rather than copied, so that the proxy
 * shares the memory pages with the agent. Core dumps exclude all memory, because it contains the sites'
 * private keys. The error output is limited to 1 MiB.
 */
const ENTER = /* sh */ `set -e; umask 022
read -r stat </proc/self/stat; echo "$stat" >"$1/${STAT_FILE}"
[ ! -e /proc/self/coredump_filter ] || echo 0 >/proc/self/coredump_filter
mount -nci -t tmpfs -o nosuid,nodev,mode=755 proxy /sys; cd /sys
mkdir -p .${OWN_DIRECTORY} bin dev lib lib64 old proc tmp usr/bin usr/lib usr/lib64; : >dev/null; : >hypercore
show() { mount -nci -o bind,ro,nosuid "$1" "./$2"; }
for path in bin dev/null lib lib64 usr/bin usr/lib usr/lib64; do [ ! -e /$path ] || show /$path $path; done
show "$1" ${OWN_DIRECTORY}
case $(stat -c %A "$2") in -*r?x) show "$2" hypercore ;; *) install -m 555 "$2" hypercore ;; esac
[ -z "$3" ] || install -m 444 "$3/proxy.js" "$3/proxy_worker.js" .
mount -nci -t tmpfs -o nosuid,nodev,noexec,size=1m tmp tmp
mount -nci -t proc -o ro,nosuid,nodev,noexec,subset=pid proc proc
pivot_root . old; umount -ncil /old; cd /; shift 3
ulimit -f 2048
only=-all,+net_bind_service
exec setpriv --reuid=${PROXY_USER} --regid=${PROXY_USER} --clear-groups --no-new-privs \\
  --bounding-set=$only --inh-caps=$only --ambient-caps=$only /hypercore "$@"`;

/** Location and hash of the scripts that the proxy process runs. */
export interface ProxyProgram {
  /** Directory with the proxy's bundled scripts. */
  dir: string;
  /** Hash of the proxy's code, which differs between builds. */
  digest: string;
}

/**
 * Returns the proxy program of this build. When running from a source checkout, bundles the proxy into
 * `scratchDir` first, because the sandbox has no sources. Throws if that fails.
 */
export async function proxyProgram(scratchDir: string): Promise<ProxyProgram> {
  const url = moduleUrl(import.meta);
  const isSource = url.endsWith(".ts");
  const here = fileURLToPath(new URL(".", url));
  const dir = isSource ? scratchDir : here;
  const hash = createHash("sha256").update([executablePath(), Deno.version.deno, here, ENTER].join());
  for (const [script, source] of Object.entries(SCRIPTS)) {
    if (isSource) await bundle(`${here}${source}`, `${dir}/${script}`);
    hash.update(Deno.readFileSync(`${dir}/${script}`));
  }
  if (!isSource) hash.update(Deno.readFileSync(`${dir}/build.json`));
  return { dir, digest: hash.digest("hex") };
}

/** Returns the arguments with which this executable runs the proxy whose scripts are in `dir`. */
export function proxyArguments(dir: string): string[] {
  return Deno.build.standalone
    ? ["proxy-process"]
    : ["run", ...DENO_FLAGS, "--no-code-cache", `${dir}/proxy.js`];
}

/** Reports whether this process is allowed to create namespaces and to switch to the proxy's user. */
export async function maySandbox(): Promise<boolean> {
  const args = [...NAMESPACES, "setpriv", `--reuid=${PROXY_USER}`, "true"];
  return Deno.uid() === 0 &&
    (await runCommand({ program: "unshare", args, timeoutMs: COMMAND_TIMEOUT_MS })).code === 0;
}

/**
 * Returns advice to append to an error message if the proxy failed to start because of the sandbox. Otherwise
 * returns an empty string.
 */
export function sandboxAdvice(reason: string): string {
  return /\b(setsid|unshare|u?mount|pivot_root|setpriv)\b/.test(reason)
    ? "; its sandbox needs Linux 5.8, the packages util-linux and mount, and root outside a container or in a privileged one"
    : "";
}

/**
 * Starts the sandboxed proxy in a new session, without inheriting environment variables or open files.
 * Returns the wrapper process, which exits when the proxy exits.
 */
export function spawnSandboxed({ dir }: ProxyProgram, directory: string): Deno.ChildProcess {
  const command = [Deno.build.standalone ? "" : dir, ...proxyArguments("")];
  const unshare = ["setsid", "unshare", ...NAMESPACES];
  const enter = ["sh", "-c", ENTER, "hypercore-proxy", directory, executable()];
  closeFilesOnExec();
  return new Deno.Command("sh", {
    args: ["-c", 'exec "$@" 2>>"$0"', `${directory}/${ERRORS_FILE}`, ...unshare, ...enter, ...command],
    cwd: "/",
    clearEnv: true,
    env: { ...helperEnvironment(), ...PROXY_VARIABLES },
    stdin: "null",
    stdout: "null",
    stderr: "null",
  }).spawn();
}

/** Returns a path to this process's executable that works even after an upgrade has replaced the file. */
function executable(): string {
  const link = `${Deno.realPathSync("/proc/self")}/exe`;
  const path = Deno.readLinkSync(link);
  return path.endsWith(" (deleted)") ? link : path;
}

/**
 * Marks all open file descriptors as close-on-exec, including inherited descriptors, so that child processes
 * do not get them.
 */
function closeFilesOnExec(): void {
  for (const { name } of Deno.readDirSync("/proc/self/fd")) {
    if (Number(name) > 2) libc.fcntl(Number(name), F_SETFD, FD_CLOEXEC);
  }
}
