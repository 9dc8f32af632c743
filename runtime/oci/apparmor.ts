import { cannot, RuntimeError } from "../lib/errors.ts";
import { type RunCommand, runCommand } from "../lib/command.ts";

/** Name of the containers' AppArmor profile. */
const PROFILE_NAME = "hypercore-container";

const PARSER_TIMEOUT_MS = 30_000;

/**
 * AppArmor profile of the containers, for defense in depth in addition to capabilities, seccomp and read-only
 * mounts. Only this profile prevents signals to processes outside of containers, and restricts the socket
 * families of `socketcall`, whose arguments seccomp filters cannot read. The kernel opens a packet socket only
 * for a process with CAP_NET_RAW.
 */
export const APPARMOR_PROFILE = `profile ${PROFILE_NAME} flags=(attach_disconnected, mediate_deleted) {
  capability,
  file,
  network inet,
  network inet6,
  network netlink,
  network packet,
  network unix,
  unix,

  # Runtimes have profiles of their own on some distributions.
  signal receive peer=unconfined,
  signal receive peer=runc,
  signal receive peer=crun,
  signal peer=${PROFILE_NAME},
  ptrace peer=${PROFILE_NAME},
  # The label of a container's processes with kernel.apparmor_restrict_unprivileged_unconfined=1, as on Ubuntu 26.04.
  signal peer=${PROFILE_NAME}//&unconfined,
  ptrace peer=${PROFILE_NAME}//&unconfined,

  deny mount,
  deny pivot_root,
  deny /proc/{kcore,kmem,mem,sysrq-trigger} rwklx,
  deny /proc/sys/** wklx,
  deny /sys/** wklx,
}
`;

/** Options of {@linkcode AppArmor}. By default, the files are those of the Linux kernel. */
export interface AppArmorOptions {
  /** File that begins with Y if AppArmor is enabled. Kernels without AppArmor do not have this file. */
  enabledFile?: string;
  /** File that lists the loaded AppArmor profiles, one `name (mode)` per line. */
  profilesFile?: string;
  run?: RunCommand;
}

/** Loads the containers' AppArmor profile into the kernel. */
export class AppArmor {
  readonly #enabledFile: string;
  readonly #profilesFile: string;
  readonly #run: RunCommand;
  /** Whether this process has loaded the profile. A profile that it finds in the kernel may be another release's. */
  #hasLoaded = false;

  constructor(options: AppArmorOptions = {}) {
    this.#enabledFile = options.enabledFile ?? "/sys/module/apparmor/parameters/enabled";
    this.#profilesFile = options.profilesFile ?? "/sys/kernel/security/apparmor/profiles";
    this.#run = options.run ?? runCommand;
  }

  /**
   * Returns the name of the AppArmor profile for a container. `wanted` is the name of a loaded profile, or `unconfined`. The
   * default is {@linkcode APPARMOR_PROFILE}, which is loaded if necessary. The first call replaces a loaded version of it, also
   * for the containers that are running.
   *
   * Returns undefined if the machine has no AppArmor or no `apparmor_parser`, or if the agent runs in a system container (LXC) without
   * access to AppArmor. Throws `precondition` if `wanted` names a profile that is not loaded (also without AppArmor), and `failed` if
   * the kernel rejects the default profile.
   */
  async profile(wanted?: string): Promise<string | undefined> {
    const profiles = readIfPermitted(this.#profilesFile);
    const isEnabled = readIfPermitted(this.#enabledFile)?.startsWith("Y") === true && profiles !== undefined;
    if (wanted === "unconfined") return isEnabled ? wanted : undefined;
    const loaded = isEnabled ? profiles.split("\n") : [];
    const name = wanted ?? PROFILE_NAME;
    const isLoaded = loaded.some((line) => line.startsWith(`${name} (`));
    if (isLoaded && (wanted !== undefined || this.#hasLoaded)) return name;
    if (wanted !== undefined) {
      throw cannot(`use AppArmor profile "${wanted}"`, "precondition", "this node has not loaded it");
    }
    if (!isEnabled) return undefined;
    try {
      const { code, stderr } = await this.#run({
        program: "apparmor_parser",
        args: ["--replace", "--skip-cache"],
        stdin: APPARMOR_PROFILE,
        timeoutMs: PARSER_TIMEOUT_MS,
      });
      this.#hasLoaded = code === 0;
      if (code === 0) return PROFILE_NAME;
      throw cannot(`load AppArmor profile "${PROFILE_NAME}"`, "failed", stderr.trim() || `exit code ${code}`);
    } catch (error) {
      const lacksParser = error instanceof RuntimeError && error.code === "precondition";
      if (!lacksParser) throw error;
      return isLoaded ? PROFILE_NAME : undefined;
    }
  }

  /** Returns whether {@linkcode APPARMOR_PROFILE} is loaded in the kernel. */
  isLoaded(): boolean {
    return readIfPermitted(this.#profilesFile)?.split("\n").some((line) =>
      line.startsWith(`${PROFILE_NAME} (`)
    ) === true;
  }

  /**
   * Removes {@linkcode APPARMOR_PROFILE} from the kernel, which leaves processes with that profile
   * unconfined. Throws `failed`.
   */
  async unload(): Promise<void> {
    const { code, stderr } = await this.#run({
      program: "apparmor_parser",
      args: ["--remove", "--skip-cache"],
      stdin: APPARMOR_PROFILE,
      timeoutMs: PARSER_TIMEOUT_MS,
    });
    if (code === 0) return;
    const reason = stderr.trim() || `exit code ${code}`;
    throw cannot(`unload AppArmor profile "${PROFILE_NAME}"`, "failed", reason);
  }
}

function readIfPermitted(path: string): string | undefined {
  try {
    return Deno.readTextFileSync(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.PermissionDenied) {
      return undefined;
    }
    throw error;
  }
}
