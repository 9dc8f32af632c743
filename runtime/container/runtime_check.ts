import { existsSync, statSync } from "node:fs";
import { DEFAULT_RUNTIME } from "../catalog/plans.ts";
import type { ContainerSpec } from "../engine.ts";
import { runCommand } from "../lib/command.ts";
import { isDiskFull, reasonOf } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { HostSpecBuilder, type HostSpecBuilderOptions } from "../oci/mod.ts";
import { inUserNamespace } from "../oci/user_namespace.ts";
import { FIRST_HOST_ID, IDS_PER_CONTAINER } from "../userns/id_ranges.ts";
import type { UserNamespaces } from "../userns/mod.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { endLostProcesses, type ProcessOwner } from "./lost_processes.ts";
import { TASK_TIMEOUT_MS } from "./task.ts";

/** Interval at which a failed check is repeated, and at which the runtime's program is examined for changes, milliseconds. */
const INTERVAL_MS = 5_000;

/** Id of the container that {@linkcode ProbeContainer} runs; not a valid id of a workload. */
export const PROBE_ID = "runtime_probe";

/** Directories of the host that replace an image. The container runs the host's `true`. */
const SYSTEM_DIRS = ["/bin", "/lib", "/lib64", "/usr"];

const PROBE_SPEC: ContainerSpec = {
  id: PROBE_ID,
  image: "",
  args: ["true"],
  env: [],
  milliCpus: 1_000,
  memoryBytes: 64 << 20,
  pidsLimit: 64,
  tty: false,
  stdin: false,
  hostname: "probe",
  runtime: { name: DEFAULT_RUNTIME, options: {} },
  labels: {},
};

export interface RuntimeCheckOptions {
  /** Returns the path of the default runtime. Throws if it or its shim is missing. */
  findProgram(): string;
  /** Throws a sentence with the reason and the remedy if the machine lacks something else that each container needs. */
  checkMachine(signal: AbortSignal): Promise<void>;
  /** Runs a container with this program. Throws the reason if that fails. */
  probe(program: string, signal: AbortSignal): Promise<void>;
  log: Log;
}

/**
 * Finds out whether this node can start containers, by running one. Repeats that while it fails, after the runtime's program has
 * changed, and on request. Until a check ends, the previous result applies, so a slow runtime does not count as broken.
 */
export class RuntimeCheck implements AsyncDisposable {
  /** Why this node cannot start containers, with the way out. Undefined if it can, and before the first result. */
  failure: string | undefined;
  /** Whether the first check has ended. */
  hasResult = false;
  readonly #options: RuntimeCheckOptions;
  readonly #stopped = new AbortController();
  #onResult?: (failure: string | undefined) => void;
  #timer?: ReturnType<typeof setInterval>;
  #running?: Promise<void>;
  /** Identity of the program at the last check. */
  #checked = "";

  constructor(options: RuntimeCheckOptions) {
    this.#options = options;
  }

  /** Starts checking. Calls `onResult` with the first result and with each change. */
  start(onResult?: (failure: string | undefined) => void): void {
    this.#onResult = onResult;
    this.#timer = setInterval(() => {
      if (this.failure !== undefined || this.#identity() !== this.#checked) void this.repeat();
    }, INTERVAL_MS);
    void this.repeat();
  }

  /** Checks again, or joins the check in progress. Does nothing before {@linkcode start}. Never rejects. */
  repeat(): Promise<void> {
    if (this.#timer === undefined) return Promise.resolve();
    return this.#running ??= this.#check().finally(() => this.#running = undefined);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    clearInterval(this.#timer);
    this.#timer = undefined;
    this.#stopped.abort();
    await this.#running;
  }

  async #check(): Promise<void> {
    const { findProgram, checkMachine, probe } = this.#options;
    const { signal } = this.#stopped;
    this.#checked = this.#identity();
    let describe = reasonOf;
    try {
      await checkMachine(signal);
      describe = runtimeFailure;
      await probe(findProgram(), signal);
      this.#record(undefined);
    } catch (error) {
      if (signal.aborted) return;
      // A full disk says nothing about the runtime, and the node must accept the commands that free space.
      this.#record(isDiskFull(error) ? this.failure : describe(error));
    }
  }

  #record(failure: string | undefined): void {
    const { log } = this.#options;
    const { failure: before, hasResult } = this;
    this.failure = failure;
    this.hasResult = true;
    if (hasResult && failure === before) return;
    if (failure === undefined && before !== undefined) log.info("this node can start containers again");
    if (failure !== undefined && before === undefined) {
      log.error("this node accepts no workloads, because it cannot start containers", { reason: failure });
    }
    this.#onResult?.(failure);
  }

  /** Returns a text that changes when the program is replaced or removed. */
  #identity(): string {
    try {
      const { dev, ino, ctimeMs } = statSync(this.#options.findProgram());
      return `${dev} ${ino} ${ctimeMs}`;
    } catch (error) {
      return reasonOf(error);
    }
  }
}

function runtimeFailure(error: unknown): string {
  const remedy = "repair or reinstall the packages runc and containerd, and the agent recovers by itself";
  return `runc cannot start a container (${reasonOf(error)}); ${remedy}`;
}

/** Options of {@linkcode ProbeContainer}. `dir` is in the state directory. */
export interface ProbeContainerOptions
  extends ProcessOwner, Pick<HostSpecBuilderOptions, "dir" | "layerFiles"> {
  userNamespaces: Pick<UserNamespaces, "obstacle" | "mountDir" | "mountOwner" | "namespaceFile" | "release">;
  mountCalls: Pick<MountCalls, "bind" | "createNetwork">;
}

/**
 * A container with the spec of a workload that ends at once. It runs without containerd, an image or an address, so it writes nothing
 * to the data directory, and is visible to no client.
 */
export class ProbeContainer {
  readonly #options: ProbeContainerOptions;
  readonly #specs: HostSpecBuilder;

  constructor(options: ProbeContainerOptions) {
    this.#options = options;
    const { dir, layerFiles, client } = options;
    this.#specs = new HostSpecBuilder({ dir, layerFiles, containerdNamespace: client.namespace });
  }

  /** Runs the container with the OCI runtime at the path `program`. Throws the reason if that fails. */
  async run(program: string, signal: AbortSignal): Promise<void> {
    const { dir, runtimeStateRoot, client } = this.#options;
    const bundle = `${dir}/${PROBE_ID}`;
    await this.#clear();
    try {
      await this.#writeBundle(bundle);
      const args = ["--root", `${runtimeStateRoot}/${client.namespace}`, "run", "--bundle", bundle, PROBE_ID];
      const { code, stderr } = await runCommand({ program, args, timeoutMs: TASK_TIMEOUT_MS, signal });
      if (code !== 0) throw new Error(lastMessage(stderr) || `exit code ${code}`);
    } finally {
      await this.#clear();
    }
  }

  /** The bundle is reused and never removed, because it contains mount points of the host's directories. */
  async #writeBundle(bundle: string): Promise<void> {
    const firstHostId = this.#options.userNamespaces.obstacle === undefined ? FIRST_HOST_ID : undefined;
    // The container's root must reach its root file system, so the builder must not create this directory.
    await Deno.mkdir(bundle, { recursive: true, mode: 0o711 });
    const { spec } = await this.#specs.build({
      container: PROBE_SPEC,
      image: { name: PROBE_ID, config: {} },
      netnsPath: await this.#mountNamespaces(firstHostId),
      firstHostId,
      mounts: [],
      ownMounts: SYSTEM_DIRS.filter((path) => existsSync(path))
        .map((path) => ({ type: "bind", source: path, destination: path, options: ["rbind"] })),
    });
    const path = this.#options.userNamespaces.namespaceFile(PROBE_ID);
    const config = inUserNamespace(spec, firstHostId === undefined ? undefined : { path, firstHostId });
    await Deno.writeTextFile(`${bundle}/config.json`, JSON.stringify(config));
    // The runtime creates the mount points as the container's root.
    await Deno.mkdir(`${bundle}/rootfs/etc`, { recursive: true });
    for (const path of ["rootfs", "rootfs/etc"]) {
      await Deno.chown(`${bundle}/${path}`, firstHostId ?? 0, firstHostId ?? 0);
    }
  }

  /** Creates namespaces like those that the container of a workload joins. Returns the path of the network namespace. */
  async #mountNamespaces(firstHostId: number | undefined): Promise<string> {
    const { userNamespaces, mountCalls } = this.#options;
    const dir = userNamespaces.mountDir(PROBE_ID);
    const netnsPath = `${dir}/netns`;
    using network = await mountCalls.createNetwork(
      firstHostId === undefined ? undefined : [{ inside: 0, outside: firstHostId, size: IDS_PER_CONTAINER }],
    );
    await Deno.mkdir(dir, { recursive: true, mode: 0o700 });
    await Deno.writeTextFile(netnsPath, "");
    mountCalls.bind(network.path, netnsPath);
    if (firstHostId !== undefined) userNamespaces.mountOwner(PROBE_ID, netnsPath);
    return netnsPath;
  }

  /** Removes processes, cgroups and mounts of the container, including those that a killed agent has left. */
  async #clear(): Promise<void> {
    this.#options.userNamespaces.release(PROBE_ID);
    await endLostProcesses(this.#options, PROBE_ID, { isOurs: true });
  }
}

/** Returns the last line of a runtime's error output. Of a line in runc's log format, returns only the message. */
function lastMessage(stderr: string): string {
  const line = stderr.trim().split("\n").at(-1)!;
  return (/ msg="(.*)"$/.exec(line)?.[1].replaceAll('\\"', '"') ?? line).slice(0, 500);
}
