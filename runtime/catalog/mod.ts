/**
 * The OCI runtimes that a workload can select: runc, crun, gVisor, microVMs and others.
 * `plans.ts` derives a runtime's shim, options and requirements from the selection, without I/O.
 * {@linkcode RuntimeCatalog} checks these requirements on this machine.
 */

import type { Any } from "@bufbuild/protobuf/wkt";
import { create } from "@bufbuild/protobuf";
import { OptionsSchema as RuncOptionsSchema } from "../../proto/gen/containerd/runc/v1/options_pb.ts";
import { OptionsSchema as FileOptionsSchema } from "../../proto/gen/containerd/runtimeoptions/v1/options_pb.ts";
import { anyMessage } from "../containerd/any.ts";
import type { RuntimeSelection } from "../contract/runtimes.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { type RunCommand, runCommand } from "../lib/command.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import { cgroupMode } from "../oci/cgroup.ts";
import {
  checkOptions,
  CRUN_RUNTIME,
  DEFAULT_RUNTIME,
  GVISOR_RUNTIME,
  parsePlatforms,
  planGvisor,
  planRuntime,
  type Requirement,
  type ShimOptions,
  shimProgram,
} from "./plans.ts";
import { writeAtomically } from "../lib/files.ts";
import { findProgram, isFile } from "../lib/programs.ts";
import { kvmProblem, type ResolvedVm, type VmHost } from "../vm/host.ts";
import { parseVmSelection, VM_RUNTIME } from "../vm/selection.ts";

export { CRUN_RUNTIME, DEFAULT_RUNTIME } from "./plans.ts";

/** An OCI runtime that this machine can use, with its name and options for containerd. */
export interface ResolvedRuntime {
  /** Name of the runtime in containerd, such as `io.containerd.runc.v2`. */
  name: string;
  options?: Any;
  /** The virtual machine that the container runs in; absent unless the runtime is `vm`. */
  vm?: ResolvedVm;
  /** Whether containers can have user namespaces. False for shims with their own kernel, which do not need them. */
  hasUserNamespaces: boolean;
}

export interface RuntimeCatalogOptions {
  /** Directory for generated wrapper scripts and shim configurations. Its file system must not be mounted with `noexec`. */
  dir: string;
  /**
   * State directory of runc and runsc. The shim appends the containerd namespace to it. Default: the program's default directory.
   */
  stateRoot?: string;
  /** Directories searched for programs; containerd's PATH should contain them too. */
  searchPath: readonly string[];
  vmHost: VmHost;
  run?: RunCommand;
}

const RUNC_SHIM = "io.containerd.runc.v2";
/** Mount point of cgroup v2 on machines that also mount v1 (hybrid mode). */
const UNIFIED_CGROUPS = "/sys/fs/cgroup/unified";
const GVISOR_SHIM = "io.containerd.runsc.v1";
const PROGRAM_TIMEOUT_MS = 10_000;

/**
 * Runtimes that {@linkcode RuntimeCatalog.working} checks. They need no options. If `program` is set, the runtime counts as working
 * only if this program succeeds with the argument `--version`.
 */
const KNOWN_RUNTIMES: readonly { name: string; program?: string }[] = [
  { name: DEFAULT_RUNTIME, program: "runc" },
  { name: CRUN_RUNTIME, program: "crun" },
  { name: GVISOR_RUNTIME }, // needs no `program` to test, because `resolve` already runs gVisor's runsc
];

/** Resolves OCI runtimes by name: checks their requirements and writes the files that their shims need. */
export class RuntimeCatalog {
  readonly #options: RuntimeCatalogOptions;
  readonly #run: RunCommand;

  constructor(options: RuntimeCatalogOptions) {
    this.#options = options;
    this.#run = options.run ?? runCommand;
  }

  /**
   * Determines how to run containers with the selected runtime, such as runc, gVisor or a virtual machine.
   * Throws `invalid` for an invalid selection, and `precondition` if this node lacks something that the
   * runtime requires.
   */
  async resolve(
    selection: RuntimeSelection,
    options: { signal?: AbortSignal; hasPrivilegedGuest?: boolean } = {},
  ): Promise<ResolvedRuntime> {
    if (selection.name === GVISOR_RUNTIME) return await this.#gvisor(selection, options.signal);
    if (selection.name === CRUN_RUNTIME) return await this.#crun(selection);
    if (selection.name === VM_RUNTIME) {
      const vm = await this.#options.vmHost.resolve(parseVmSelection(selection.options), {
        isPrivileged: options.hasPrivilegedGuest,
      });
      return { ...await this.resolve({ name: DEFAULT_RUNTIME, options: {} }), vm };
    }
    const plan = planRuntime(selection);
    for (const requirement of plan.requires) await this.#require(selection.name, requirement);
    return {
      name: plan.name,
      options: this.#any(plan.options),
      hasUserNamespaces: plan.options.kind === "runc",
    };
  }

  /**
   * Checks a runtime's requirements, and throws like {@linkcode resolve}. Does not build the boot files of a
   * virtual machine.
   */
  async check(selection: RuntimeSelection): Promise<void> {
    if (selection.name === VM_RUNTIME) await this.#options.vmHost.check(parseVmSelection(selection.options));
    else await this.resolve(selection);
  }

  /**
   * Returns the path of the default OCI runtime. Throws `precondition` if the runtime or its shim is missing.
   */
  defaultProgram(): string {
    this.#program(DEFAULT_RUNTIME, shimProgram(RUNC_SHIM));
    return this.#program(DEFAULT_RUNTIME, "runc");
  }

  /** Returns the names of the known runtimes that this machine can use: their requirements are met, and their programs run. */
  async working(options: { signal?: AbortSignal } = {}): Promise<string[]> {
    const working = await Promise.all(KNOWN_RUNTIMES.map(async ({ name, program }) => {
      try {
        await this.resolve({ name, options: {} }, options);
        if (program !== undefined) await this.#answers(this.#program(name, program), options.signal);
        return [name];
      } catch (error) {
        if (error instanceof RuntimeError && error.code !== "canceled") return [];
        throw error;
      }
    }));
    const vms = (await this.#options.vmHost.providers()).map((provider) => `${VM_RUNTIME}/${provider}`);
    return [...working.flat(), ...vms.length > 0 ? [VM_RUNTIME, ...vms] : []];
  }

  async #answers(program: string, signal?: AbortSignal): Promise<void> {
    const { code } = await this.#run({ program, args: ["--version"], timeoutMs: PROGRAM_TIMEOUT_MS, signal });
    if (code !== 0) throw cannot(`use "${program}"`, "precondition", "it fails when asked for its version");
  }

  async #crun(selection: RuntimeSelection): Promise<ResolvedRuntime> {
    const { name } = selection;
    checkOptions(selection, []);
    let program = this.#program(name, "crun");
    this.#program(name, shimProgram(RUNC_SHIM));
    if (cgroupMode(await Deno.readTextFile("/proc/self/mountinfo"))?.mode === "hybrid") {
      const wrapper = `${this.#options.dir}/crun`;
      await this.#write(wrapper, hybridCrun(program));
      program = wrapper;
    }
    return { name: RUNC_SHIM, options: this.#runcOptions(program), hasUserNamespaces: true };
  }

  async #gvisor(selection: RuntimeSelection, signal?: AbortSignal): Promise<ResolvedRuntime> {
    const { name } = selection;
    const runsc = this.#program(name, "runsc");
    const hasShim = findProgram(shimProgram(GVISOR_SHIM), this.#options.searchPath) !== undefined;
    const flags = await this.#run({ program: runsc, args: ["flags"], timeoutMs: PROGRAM_TIMEOUT_MS, signal });
    const help = flags.stdout + flags.stderr;
    const plan = planGvisor(selection, { hasShim, platforms: parsePlatforms(help) });
    const settings = Object.entries({
      platform: plan.platform,
      network: plan.network,
      // By default, gVisor keeps a container's changed files in an overlay of its own, which a restart loses.
      ...help.includes("-overlay2") && { overlay2: "none" },
    });
    if (plan.platform === "kvm") await this.#require(name, { kind: "kvm" });
    const stem = `runsc-${plan.platform}-${plan.network}`;
    if (plan.via === "own-shim") {
      const path = `${this.#options.dir}/${stem}.toml`;
      await this.#write(
        path,
        `${
          this.#options.stateRoot ? `root = ${JSON.stringify(this.#options.stateRoot)}\n` : ""
        }[runsc_config]\n` +
          settings.map(([name, value]) => `${name} = "${value}"\n`).join(""),
      );
      const typeUrl = "io.containerd.runsc.v1.options";
      const options = this.#any({ kind: "config-file", typeUrl, path });
      return { name: GVISOR_SHIM, options, hasUserNamespaces: false };
    }
    this.#program(name, shimProgram(RUNC_SHIM));
    const wrapper = `${this.#options.dir}/${stem}`;
    await this.#write(
      wrapper,
      commandLine`#!/bin/sh\nexec ${runsc} ${settings.map(([name, value]) => `--${name}=${value}`)} "$@"\n`,
    );
    return { name: RUNC_SHIM, options: this.#runcOptions(wrapper), hasUserNamespaces: false };
  }

  #any(options: ShimOptions): Any | undefined {
    switch (options.kind) {
      case "none":
        return undefined;
      case "runc":
        return this.#runcOptions();
      case "config-file":
        return anyMessage(
          FileOptionsSchema,
          create(FileOptionsSchema, { typeUrl: options.typeUrl, configPath: options.path }),
        );
    }
  }

  #runcOptions(binaryName = ""): Any {
    return anyMessage(
      RuncOptionsSchema,
      create(RuncOptionsSchema, { binaryName, root: this.#options.stateRoot ?? "" }),
    );
  }

  async #require(runtime: string, requirement: Requirement): Promise<void> {
    switch (requirement.kind) {
      case "program":
        this.#program(runtime, requirement.name);
        return;
      case "file":
        if (isFile(requirement.path)) return;
        throw lacking(runtime, `its ${requirement.what} "${requirement.path}" does not exist`);
      case "kvm": {
        const reason = await kvmProblem();
        if (reason !== undefined) throw lacking(runtime, reason);
      }
    }
  }

  #program(runtime: string, name: string): string {
    const path = findProgram(name, this.#options.searchPath);
    if (path !== undefined) return path;
    throw lacking(runtime, `program "${name}" is not in ${this.#options.searchPath.join(", ")}`);
  }

  /** Writes a file unless it is up to date; atomically, because several containers may be created concurrently. */
  async #write(path: string, text: string): Promise<void> {
    if (isFile(path, { isExecutable: true }) && Deno.readTextFileSync(path) === text) return;
    await Deno.mkdir(this.#options.dir, { recursive: true, mode: 0o755 });
    await writeAtomically(path, text, { mode: 0o755 });
  }
}

/**
 * Returns a wrapper script for crun, which cannot create processes while cgroup v1 and v2 are both mounted.
 * The script unmounts v2 in a private mount namespace before it runs crun.
 *
 * Unmounting takes milliseconds, so the script skips it for `crun start`, which creates no process. The
 * script finds crun's subcommand in the seventh argument, because the shim first passes three options with
 * values.
 */
function hybridCrun(crun: string): string {
  const unmounted = `umount -l ${UNIFIED_CGROUPS} && exec "$0" "$@"`;
  return commandLine`#!/bin/sh
[ $# = 8 ] && [ "$7" = start ] && exec ${crun} "$@"
exec unshare --mount --propagation slave -- sh -c ${unmounted} ${crun} "$@"
`;
}

/** Returns the absolute directories of a PATH, followed by the standard directories for programs. */
export function searchPath(path = ""): string[] {
  const usual = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
  return [...new Set([...path.split(":").filter((dir) => dir.startsWith("/")), ...usual])];
}

function lacking(runtime: string, reason: string): RuntimeError {
  return cannot(`use runtime "${runtime}"`, "precondition", reason);
}
