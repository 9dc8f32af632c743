import { hostPathsOf } from "../container/record.ts";
import type { FileAccess, FilePart, FileUpload } from "../contract/file_access.ts";
import type { NetworkRules } from "../contract/network_rules.ts";
import type { Accelerator } from "../contract/runtimes.ts";
import {
  type AttachOptions,
  type ContainerEngine,
  type ContainerEvent,
  type ContainerInfo,
  type ContainerLog,
  type ContainerMetrics,
  type ContainerMount,
  type ContainerSpec,
  type CreateOptions,
  type ExecOptions,
  type Footprint,
  type FoundLog,
  type GarbageReport,
  type LogOptions,
  type LogPart,
  type OomCause,
  type ProcessSession,
  type RemoveOptions,
  type RestartOptions,
} from "../engine.ts";
import type { ImageHealthcheck } from "../image/mod.ts";
import { ExecStartError, EXIT_NOT_FOUND } from "../io/exec_error.ts";
import { LOG_OWNER_LABEL, parseLogOwner } from "../contract/logs.ts";
import { cannot, type RuntimeErrorCode } from "../lib/errors.ts";
import { KeyedLock } from "../lib/locks.ts";
import { mergeEnv } from "../oci/spec.ts";
import { chooseAccelerator, parseVmSelection, VM_RUNTIME, vmError } from "../vm/selection.ts";
import { lazyHelper } from "../sandbox/testing.ts";
import { MemoryMeasures } from "./memory_measures.ts";

export interface MemoryEngineOptions {
  /** Returns the current time, milliseconds since the epoch; `Date.now` by default. */
  nowMs?: () => number;
}

/** Exit codes of a process that was terminated by SIGKILL and by SIGTERM. */
const [EXIT_KILLED, EXIT_TERMINATED] = [137, 143];
/** Maximum length of an id, as in {@linkcode ContainerEngine}'s implementation for containerd. */
const MAX_ID_LENGTH = 76;
const ID = /^[A-Za-z0-9]+(?:[._-][A-Za-z0-9]+)*$/;

interface Entry {
  spec: ContainerSpec;
  info: ContainerInfo;
  log: MemoryLog;
  startedAtMs: number;
  waitedMs?: number;
  /** Pid of the latest task that the watchdog has killed. */
  fencedPid?: number;
  removedAtMs?: number;
}

/**
 * A {@linkcode ContainerEngine} for the agent's tests, which keeps its state in memory and runs no processes. It satisfies the same
 * contract as the real one (see `engine_contract.ts`). The methods from {@linkcode exit} on simulate events that otherwise need
 * a real container.
 *
 * @example
 * ```ts
 * import { MemoryEngine } from "./memory_engine.ts";
 * await using engine = new MemoryEngine();
 * engine.failNext("create", new Error("disk full"));
 * ```
 */
export class MemoryEngine extends MemoryMeasures implements ContainerEngine {
  /** Simulated containers make no requests. */
  readonly dockerSockets = { serve() {} };
  /**
   * Simulates the memory of a machine on which only containers use memory. `used` has the bytes that each
   * container uses, by id.
   */
  readonly memory = {
    sizeBytes: 24 * 2 ** 30,
    used: new Map<string, number>(),
    totalBytes: (): number => this.memory.sizeBytes,
    usedBy: (id: string): number => this.memory.used.get(id) ?? 0,
    measure: (): { usedBytes: number; freeBytes: number } => {
      const usedBytes = this.memory.used.values().reduce((sum, bytes) => sum + bytes, 0);
      return { usedBytes, freeBytes: this.memory.sizeBytes - usedBytes };
    },
  };
  /** The images that `create` accepts. If absent, all images are accepted. */
  images?: Set<string>;
  /** The images whose programs listen on no socket. All other programs are servers. */
  readonly workerImages = new Set<string>();
  /** Footprints of containers, by image reference. Those of other images are unknown. */
  readonly footprints = new Map<string, Footprint>();
  readonly #untracked = new Set<string>();
  /** Digests by image reference; may change between calls, as after a push of the same tag. */
  readonly digests = new Map<string, string>();
  /** Health checks of images, by image reference. */
  readonly healthchecks = new Map<string, ImageHealthcheck>();
  /** The lowest port that each image exposes, by image reference. */
  readonly exposedPorts = new Map<string, number>();
  /** Directories that stand in for shares, by the address of the share. */
  readonly sharePaths = new Map<string, string>();
  /** Names of the keys that signed images, by image reference. */
  readonly signers = new Map<string, string>();
  /** Paths that images declare as volumes, by image reference. */
  readonly declared = new Map<string, readonly string[]>();
  /** First three bytes of the containers' addresses. */
  network = "192.168.127";
  /** The accelerator that runs virtual machines; absent if the simulated machine cannot run any. */
  accelerator?: Accelerator;
  runtimes = () => Promise.resolve(["runc", ...this.accelerator ? [VM_RUNTIME, `${VM_RUNTIME}/qemu`] : []]);
  /** Handles `exec`; by default prints the arguments and exits with 0. */
  onExec: ExecHandler = (_id, options) => ({ output: `${options.args.join(" ")}\n`, exitCode: 0 });
  /** Called at each step of `create` and `restart`; the operation waits for the returned promise. */
  onStep?: (id: string, step: string) => Promise<void> | void;
  /** Whether containerd is reachable. While it is not, every call fails with `unavailable`. */
  #reachable = true;
  readonly #entries = new Map<string, Entry>();
  /** Removed containers, whose logs can still be read; oldest first. */
  #removed: Entry[] = [];
  readonly #lock = new KeyedLock();
  readonly #failures = new Map<string, Error[]>();
  readonly #last = new Map<string, ContainerMetrics>();
  readonly #used = new Map<string, Partial<ContainerMetrics>>();
  readonly #events = new MemoryEvents();
  readonly #helpers = new Set<ProcessSession>();
  readonly #changed = new Set<() => void>();
  readonly #nowMs: () => number;
  #nextPid = 1000;
  #nextAddress = 2;

  constructor(options: MemoryEngineOptions = {}) {
    super();
    this.#nowMs = options.nowMs ?? Date.now;
  }

  checkRuntime(selection: ContainerSpec["runtime"]): Promise<void> {
    return Promise.try(() => void this.#vm(selection));
  }

  /** Why virtual machines cannot be suspended; undefined if they can. */
  suspendBlocker: string | undefined = "the node's QEMU is too old to suspend";

  #vm({ name, options }: ContainerSpec["runtime"]): Pick<ContainerInfo, "vm"> {
    if (name !== VM_RUNTIME) return {};
    const selection = parseVmSelection(options);
    const { provider } = selection;
    if (this.accelerator === undefined || provider !== "qemu") {
      throw vmError("precondition", `${provider} is missing; run "hypercore install --vm"`);
    }
    const kvmProblem = this.accelerator === "kvm" ? undefined : "the CPU has no hardware virtualization";
    const accelerator = chooseAccelerator(selection, { kvmProblem, canEmulate: true, allowsEmulation: true });
    return { vm: { provider, accelerator, kernel: "6.1.0" } };
  }

  create(spec: ContainerSpec, options: CreateOptions = {}): Promise<ContainerInfo> {
    return this.#lock.run(spec.id, async () => {
      await this.#begin("create", spec.id, options.signal);
      if (this.#entries.has(spec.id)) {
        throw cannot(`create container "${spec.id}"`, "already-exists", "it exists already");
      }
      if (this.images !== undefined && !this.images.has(spec.image)) {
        throw cannot(`pull image "${spec.image}"`, "not-found", "not found");
      }
      const imageDigest = spec.imageDigest ?? this.digests.get(spec.image) ?? `sha256:${"0".repeat(64)}`;
      for (const rule of spec.signatures ?? []) {
        const key = this.signers.get(spec.image);
        const missing = { reason: "the registry has none", isUnknown: false };
        const result = key !== undefined && key in rule.keys ? { key } : missing;
        rule.judge({ image: spec.image, digest: imageDigest, ...result });
      }
      const declared = (this.declared.get(spec.image) ?? [])
        .filter((path) => !spec.mounts?.some(({ target }) => target === path));
      if (declared.length > 0) await options.mountDeclared?.(declared);
      await this.#checkShares(spec, options);
      await this.#steps("create", spec.id, options);
      const hostPaths = hostPathsOf(spec);
      const info: ContainerInfo = {
        id: spec.id,
        image: spec.image,
        imageDigest,
        runtime: spec.runtime.name,
        ...this.#vm(spec.runtime),
        labels: { ...spec.labels },
        status: "running",
        pid: this.#nextPid++,
        address: `${this.network}.${this.#nextAddress++}`,
        createdAtMs: this.#nowMs(),
        memoryLimitBytes: spec.memoryBytes,
        tty: spec.tty,
        ...(spec.networkRules !== undefined && { networkRules: spec.networkRules }),
        ...(this.exposedPorts.has(spec.image) && { exposedPort: this.exposedPorts.get(spec.image) }),
        ...(this.healthchecks.has(spec.image) && { healthcheck: this.healthchecks.get(spec.image) }),
        logPath: `/memory/${spec.id}.log`,
        ...(hostPaths.length > 0 && { hostPaths }),
      };
      this.#entries.set(spec.id, { spec, info, log: new MemoryLog(), startedAtMs: this.#nowMs() });
      return copy(info);
    });
  }

  restart(id: string, options: RestartOptions = {}): Promise<ContainerInfo> {
    return this.#restart("restart", id, options);
  }

  prepare(id: string, options: RestartOptions = {}): Promise<ContainerInfo> {
    return this.#restart("prepare", id, options);
  }

  start(id: string, options: { signal?: AbortSignal } = {}): Promise<number> {
    return this.#lock.run(id, async () => {
      await this.#begin("start", id, options.signal);
      const entry = this.#entry("start", id);
      if (entry.info.status !== "created") {
        throw cannot(`start container "${id}"`, "failed", `it is ${entry.info.status}`);
      }
      entry.info.status = "running";
      return entry.waitedMs = this.#nowMs() - entry.startedAtMs;
    });
  }

  async #checkShares({ mounts = [] }: ContainerSpec, { checkShare, signal }: CreateOptions): Promise<void> {
    for (const { source, target } of mounts.filter((mount) => mount.type === "share")) {
      const path = this.sharePaths.get(source);
      if (path !== undefined) await checkShare?.({ target, path }, signal ?? new AbortController().signal);
    }
  }

  #restart(verb: "restart" | "prepare", id: string, options: RestartOptions): Promise<ContainerInfo> {
    return this.#lock.run(id, async () => {
      await this.#begin(verb, id, options.signal);
      const entry = this.#entry(verb, id);
      await this.#checkShares(entry.spec, options);
      const { info } = entry;
      if (info.status === "running" || info.status === "paused") {
        throw cannot(`${verb} container "${id}"`, "precondition", `it is ${info.status}`);
      }
      Object.assign(info.labels, options.labels);
      entry.spec = { ...entry.spec, files: options.files, env: mergeEnv(entry.spec.env, options.env ?? []) };
      await this.#steps(verb, id, options);
      Object.assign(info, { status: verb === "restart" ? "running" : "created", pid: this.#nextPid++ });
      Object.assign(info, this.#vm(entry.spec.runtime));
      info.address ??= `${this.network}.${this.#nextAddress++}`;
      [entry.startedAtMs, entry.waitedMs] = [this.#nowMs(), 0];
      delete info.exitCode;
      delete info.exitedAtMs;
      return copy(info);
    });
  }

  suspend(id: string, options: { signal?: AbortSignal } = {}): Promise<string | undefined> {
    return this.#lock.run(id, async () => {
      await this.#begin("suspend", id, options.signal);
      const { info } = this.#entry("suspend", id);
      if (info.status !== "running" && info.status !== "suspended") return "it is not running";
      if (this.suspendBlocker === undefined) info.status = "suspended";
      return this.suspendBlocker;
    });
  }

  park(id: string, options: { signal: AbortSignal }): Promise<ContainerInfo> {
    return this.#lock.run(id, async () => {
      await this.#begin("park", id, options.signal);
      const { info } = this.#entry("pause", id);
      const isSuspendable = info.vm !== undefined && this.suspendBlocker === undefined;
      if (info.status === "running" && isSuspendable) info.status = "suspended";
      if (info.status === "running") this.paused.add(id);
      return copy(info, this.paused);
    });
  }

  wake(id: string, options: RestartOptions = {}): Promise<string | undefined> {
    return this.#lock.run(id, async () => {
      await this.#begin("wake", id, options.signal);
      const { info } = this.#entry("wake", id);
      if (info.status !== "running" && info.status !== "suspended") return "its virtual machine has exited";
      info.status = "running";
    });
  }

  end(id: string, options: { graceMs: number; signal?: AbortSignal }): Promise<void> {
    return this.#lock.run(id, async () => {
      await this.#begin("end", id, options.signal);
      const { info } = this.#entry("end", id);
      if (info.status === "running" || info.status === "paused") this.exit(id, EXIT_TERMINATED);
      this.#dropTask(id);
    });
  }

  kill({ id, pid }: Pick<ContainerInfo, "id" | "pid">): Promise<boolean> {
    const { info } = this.#entry("kill", id);
    const isRunning = info.status === "running" && info.pid === pid;
    if (isRunning) this.exit(id, 137);
    return Promise.resolve(isRunning);
  }

  retire(id: string, options: { signal?: AbortSignal } = {}): Promise<void> {
    return this.#lock.run(id, async () => {
      await this.#begin("retire", id, options.signal);
      const { info } = this.#entry("retire", id);
      if (info.status === "running" || info.status === "paused") {
        throw cannot(`retire container "${id}"`, "precondition", `it is ${info.status}`);
      }
      this.#dropTask(id);
      delete info.address;
    });
  }

  remove(id: string, options: RemoveOptions = {}): Promise<void> {
    return this.#lock.run(id, async () => {
      await this.#begin("remove", id, options.signal);
      if (this.#entries.get(id)?.info.status === "running") {
        this.exit(id, EXIT_TERMINATED);
        options.onExit?.();
      }
      this.#keepLast(id);
      const entry = this.#entries.get(id);
      if (entry !== undefined) this.#removed.push({ ...entry, removedAtMs: this.#nowMs() });
      this.#entries.delete(id);
      this.#notifyChange();
    });
  }

  async list(): Promise<ContainerInfo[]> {
    await this.#begin("list");
    return [...this.#entries.values()].map((entry) => copy(entry.info, this.paused));
  }

  async get(id: string): Promise<ContainerInfo> {
    await this.#begin("get", id);
    return copy(this.#entry("get", id).info, this.paused);
  }

  async spec(id: string): Promise<Record<string, unknown>> {
    await this.#begin("spec", id);
    const { spec } = this.#entry("get", id);
    return {
      ociVersion: "1.0.2",
      hostname: spec.hostname,
      process: { args: [...spec.args], env: [...spec.env] },
    };
  }

  async metrics(id: string, options: { signal?: AbortSignal } = {}): Promise<ContainerMetrics> {
    await this.#begin("metrics", id, options.signal);
    this.#keepLast(id);
    const metrics = this.#last.get(id);
    if (metrics !== undefined) return { ...metrics };
    throw cannot(`measure container "${id}"`, "not-found", "it is not running");
  }

  haveDifferentNetworks(): Promise<boolean> {
    return Promise.resolve(false);
  }

  isFrozen(id: string): boolean {
    return this.frozen.has(id);
  }

  wasFenced(id: string): Promise<boolean> {
    const entry = this.#entries.get(id);
    return Promise.resolve(entry !== undefined && entry.fencedPid === entry.info.pid);
  }

  isListening({ image }: ContainerInfo): Promise<boolean> {
    return Promise.resolve(!this.workerImages.has(image));
  }

  async footprint(id: string): Promise<Footprint> {
    const known = this.#untracked.has(id) ? undefined : this.footprints.get((await this.get(id)).image);
    return known ?? { areFilesUnchanged: false };
  }

  forgetFootprint(id: string): void {
    this.#untracked.add(id);
  }

  async setNetworkRules(id: string, rules: NetworkRules | undefined): Promise<void> {
    await this.#begin("setNetworkRules", id);
    const { info } = this.#entry("set network rules of", id);
    if (rules === undefined) delete info.networkRules;
    else info.networkRules = rules;
  }

  async changeSources(
    id: string,
    { mounts, labels }: { mounts: readonly ContainerMount[]; labels: Record<string, string> },
  ): Promise<void> {
    await this.setLabels(id, labels);
    const { spec, info } = this.#entry("label", id);
    const changed = spec.mounts?.map((mount) =>
      mounts.find(({ target }) => target === mount.target) ?? mount
    );
    info.hostPaths = hostPathsOf({ mounts: changed });
  }

  async setLabels(id: string, labels: Record<string, string>): Promise<void> {
    await this.#begin("setLabels", id);
    Object.assign(this.#entry("label", id).info.labels, labels);
  }

  findLog(idOrName: string): Promise<FoundLog | undefined> {
    const kept = this.#removed.map(logOf);
    const present = this.#entries.get(idOrName);
    const found = (present && logOf(present)) ?? kept.findLast(({ id }) => id === idOrName) ??
      kept.findLast(({ name }) => ID.test(name) && name === idOrName);
    return Promise.resolve(found && { id: found.id, endedMs: found.removedMs ?? this.#nowMs() });
  }

  listLogs(): ContainerLog[] {
    return [...this.#entries.values(), ...this.#removed].map(logOf);
  }

  /** Does nothing, because the containers have no writable layers. */
  removeKeptDisks(): Promise<void> {
    return Promise.resolve();
  }

  freeKeptDisks: ContainerEngine["freeKeptDisks"] = () => Promise.resolve(false);

  removeLogs(isUnwanted: (log: ContainerLog) => boolean): Promise<void> {
    this.#removed = this.#removed.filter((entry) => !isUnwanted(logOf(entry)));
    return Promise.resolve();
  }

  async *logs(id: string, options: LogOptions = {}): AsyncIterable<LogPart> {
    await this.#begin("logs", id, undefined);
    const { removedMs } = options;
    const entry = (removedMs === undefined ? this.#entries.get(id) : undefined) ??
      this.#removed.findLast(({ info, removedAtMs }) =>
        info.id === id && removedAtMs === (removedMs ?? removedAtMs)
      );
    if (entry === undefined) {
      throw cannot(`read the log of "${id}"`, "not-found", "there is none");
    }
    let next = options.tail === undefined ? 0 : Math.max(0, entry.log.length - options.tail);
    for (;;) {
      for (; next < entry.log.length; next++) yield* entry.log.read(next, options);
      const { signal, writerEnded, untilMs = Infinity } = options;
      const follow = options.follow && untilMs > this.#nowMs();
      if (!follow || signal?.aborted || writerEnded?.aborted || this.#entries.get(id) !== entry) return;
      await this.#change(signal, writerEnded);
    }
  }

  async exec(id: string, options: ExecOptions): Promise<ProcessSession> {
    await this.#begin("exec", id, options.signal);
    const { info } = this.#entry("exec in", id);
    if (info.status !== "running") {
      throw cannot(`exec in container "${id}"`, "precondition", "it is not running");
    }
    return memoryProcess(this.onExec(id, options), { ...options, pid: this.#nextPid++ });
  }

  async openHelper(id: string, signal: AbortSignal): Promise<ProcessSession> {
    await this.#begin("openHelper", id, signal);
    const { info, spec } = this.#entry("exec in", id);
    if (info.status !== "running" || !spec.hasHelper) {
      const reason = spec.hasHelper ? "it is not running" : "it has no helper";
      throw cannot(`exec in container "${id}"`, "precondition", reason);
    }
    const session = lazyHelper(spec.env);
    this.#helpers.add(session);
    void this.#events.exitOf(id).then(async () => {
      await session[Symbol.asyncDispose]();
      this.#helpers.delete(session);
    });
    return session;
  }

  async attach(id: string, options: AttachOptions): Promise<ProcessSession> {
    await this.#begin("attach", id, options.signal);
    const { info, spec } = this.#entry("attach to", id);
    if (info.status !== "running") {
      throw cannot(`attach to container "${id}"`, "precondition", "it is not running");
    }
    const end = new AbortController();
    const exitCode = this.#events.exitOf(id);
    exitCode.then(() => end.abort());
    const lines = this.logs(id, { follow: true, tail: options.tail ?? 0, signal: end.signal });
    return memorySession({
      pid: info.pid,
      tty: spec.tty,
      stdin: (options.stdin ?? false) && spec.stdin,
      output: (async function* () {
        for await (const { data } of lines) yield { stream: "stdout" as const, data };
      })(),
      exitCode,
      kill: (signal) => this.exit(id, 128 + signal),
      detach: () => end.abort(),
    });
  }

  watch(signal: AbortSignal): AsyncIterable<ContainerEvent> {
    return this.#events.watch(signal);
  }

  async collectGarbage(): Promise<GarbageReport> {
    await this.#begin("collectGarbage");
    return { netns: 0, addresses: 0, veths: 0, rules: 0, snapshots: 0, logs: 0 };
  }

  async tryContainer(): Promise<void> {
    await this.#begin("tryContainer");
  }

  async health(): Promise<{ version: string; socket: string; isPrivate: boolean }> {
    await this.#begin("health");
    return { version: "memory", socket: "/memory/containerd.sock", isPrivate: true };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const session of this.#helpers) await session[Symbol.asyncDispose]();
  }

  // ---- Simulated events.

  /** Simulates the exit of a container's init process, and notifies watchers. */
  exit(id: string, exitCode: number): void {
    const { info } = this.#entry("end", id);
    if (info.status !== "running" && info.status !== "paused" && info.status !== "suspended") {
      throw cannot(`end container "${id}"`, "precondition", "it is not running");
    }
    const { pid } = info;
    this.paused.delete(id);
    Object.assign(info, { status: "stopped", exitCode, exitedAtMs: this.#nowMs() });
    this.#emit({ type: "exit", id, pid, exitCode, atMs: info.exitedAtMs! });
  }

  /** Overrides the metrics of a container's task. By default a task uses half of a CPU. */
  use(id: string, metrics: Partial<ContainerMetrics>): void {
    this.#used.set(id, metrics);
  }

  /** Simulates an out-of-memory kill: an `oom` event, then an exit with 137. */
  oom(id: string, cause: OomCause = "limit"): void {
    this.#entry("end", id);
    this.#emit({ type: "oom", id, cause });
    this.exit(id, EXIT_KILLED);
  }

  /** Simulates a kill by the watchdog that enforces the leases on volumes. */
  fence(id: string): void {
    const entry = this.#entry("end", id);
    entry.fencedPid = entry.info.pid;
    this.exit(id, EXIT_KILLED);
  }

  writeLog(id: string, text: string): void {
    this.#entry("write the log of", id).log.write(text, this.#nowMs());
    this.#notifyChange();
  }

  /** Simulates a killed shim: the task disappears, and watchers receive an exit with code 137. */
  loseTask(id: string): void {
    this.exit(id, EXIT_KILLED);
    this.#dropTask(id);
  }

  /** Makes the next call of a method fail with `error`. Further errors for the same method are queued for its later calls. */
  failNext(
    method: Exclude<keyof ContainerEngine, typeof Symbol.asyncDispose | "watch">,
    error: Error,
  ): void {
    const queue = this.#failures.get(method) ?? [];
    queue.push(error);
    this.#failures.set(method, queue);
  }

  /** Sets whether containerd is reachable. Watchers receive `resync` once it is reachable again. */
  setReachable(reachable: boolean): void {
    if (reachable && !this.#reachable) this.#emit({ type: "resync" });
    this.#reachable = reachable;
  }

  #dropTask(id: string): void {
    this.#keepLast(id);
    const { info } = this.#entry("end", id);
    Object.assign(info, { status: "no-task", pid: 0 });
    delete info.exitCode;
    delete info.exitedAtMs;
  }

  #keepLast(id: string): void {
    const entry = this.#entries.get(id);
    if (entry === undefined || ["no-task", "created"].includes(entry.info.status)) return;
    const { info, startedAtMs, waitedMs } = entry;
    this.#last.set(id, {
      ...memoryMetrics(info, { startedAtMs, waitedMs, nowMs: this.#nowMs() }),
      ...this.#used.get(id),
    });
  }

  #begin(method: string, id?: string, signal?: AbortSignal): Promise<void> {
    const what = id === undefined ? method : `${method} container "${id}"`;
    const refuse = (code: RuntimeErrorCode, reason: string, cause?: unknown) =>
      Promise.reject(cannot(what, code, reason, { cause }));
    const isValid = id === undefined || (id.length <= MAX_ID_LENGTH && ID.test(id));
    if (!isValid) return refuse("invalid", "it is not a valid container id");
    if (signal?.aborted) return refuse("canceled", "canceled", signal.reason);
    if (!this.#reachable) return refuse("unavailable", "containerd does not answer");
    const failure = this.#failures.get(method)?.shift();
    return failure === undefined ? Promise.resolve() : Promise.reject(failure);
  }

  async #steps(verb: string, id: string, options: CreateOptions): Promise<void> {
    for (const step of ["unpacking", "network", "starting"]) {
      options.onStep?.(step);
      await this.onStep?.(id, step);
      if (options.signal?.aborted) {
        throw cannot(`${verb} container "${id}"`, "canceled", "canceled", {
          cause: options.signal.reason,
        });
      }
    }
  }

  #entry(verb: string, id: string): Entry {
    const entry = this.#entries.get(id);
    if (entry === undefined) {
      throw cannot(`${verb} container "${id}"`, "not-found", "not found");
    }
    return entry;
  }

  #emit(event: ContainerEvent): void {
    this.#events.emit(event);
    this.#notifyChange();
  }

  #notifyChange(): void {
    for (const wake of this.#changed) wake();
    this.#changed.clear();
  }

  #change(...signals: (AbortSignal | undefined)[]): Promise<void> {
    return new Promise((resolve) => {
      this.#changed.add(resolve);
      for (const signal of signals) signal?.addEventListener("abort", () => resolve(), { once: true });
    });
  }
}

function logOf({ info: { id, labels, createdAtMs }, removedAtMs }: Entry): ContainerLog {
  return { id, ...parseLogOwner(labels[LOG_OWNER_LABEL]), createdMs: createdAtMs, removedMs: removedAtMs };
}

function copy(info: ContainerInfo, paused?: ReadonlySet<string>): ContainerInfo {
  return { ...info, labels: { ...info.labels }, ...(paused?.has(info.id) && { status: "paused" }) };
}

/** Events of the containers of a `MemoryEngine`. */
export class MemoryEvents {
  readonly #watchers = new Set<(event: ContainerEvent) => void>();

  emit(event: ContainerEvent): void {
    for (const push of this.#watchers) push(event);
  }

  /** Yields `resync`, then all events until `signal` aborts. */
  async *watch(signal: AbortSignal): AsyncIterable<ContainerEvent> {
    const queue: ContainerEvent[] = [{ type: "resync" }];
    let wake = () => {};
    const push = (event: ContainerEvent) => {
      queue.push(event);
      wake();
    };
    const onAbort = () => wake();
    this.#watchers.add(push);
    signal.addEventListener("abort", onAbort);
    try {
      while (!signal.aborted) {
        const event = queue.shift();
        if (event !== undefined) yield event;
        else await new Promise<void>((resolve) => wake = resolve);
      }
    } finally {
      this.#watchers.delete(push);
      signal.removeEventListener("abort", onAbort);
    }
  }

  /** Resolves with the exit code of a container once it exits. */
  async exitOf(id: string): Promise<number> {
    const end = new AbortController();
    for await (const event of this.watch(end.signal)) {
      if (event.type === "exit" && event.id === id) return event.exitCode;
    }
    throw cannot(`wait for container "${id}"`, "failed", "the engine is closed");
  }
}

/** Simulates the files of `MemoryEngine`'s containers. Stores archives by container id and path, without unpacking them. */
export class MemoryFiles implements FileAccess {
  readonly archives = new Map<string, string>();

  typeOf(id: string, path: string): Promise<"directory" | undefined> {
    return Promise.resolve(this.archives.has(`${id}${path}`) ? "directory" : undefined);
  }

  async *read(
    id: string,
    path: string,
    _options?: { signal?: AbortSignal },
  ): AsyncGenerator<Uint8Array<ArrayBuffer>> {
    const archive = await Promise.resolve(this.archives.get(`${id}${path}`));
    if (archive === undefined) {
      throw cannot(`read "${path}" of workload "${id}"`, "not-found", "it does not exist");
    }
    yield new TextEncoder().encode(archive);
  }

  async write(id: string, path: string, { archive }: { archive: AsyncIterable<Uint8Array> }): Promise<void> {
    let text = "";
    for await (const data of archive) text += new TextDecoder().decode(data);
    this.archives.set(`${id}${path}`, text);
  }

  async *get(id: string, path: string): AsyncGenerator<FilePart> {
    for await (const data of this.read(id, path)) yield { sizeBytes: data.length, data };
  }

  put(id: string, path: string, { data }: FileUpload): Promise<void> {
    return this.write(id, path, { archive: data });
  }
}

/** The log of a container of `MemoryEngine`. Each part is a line. */
class MemoryLog {
  readonly #lines: (LogPart & { writtenMs: number })[] = [];

  /** Number of lines. */
  get length(): number {
    return this.#lines.length;
  }

  write(text: string, writtenMs: number): void {
    for (const line of text.match(/[^\n]*\n|[^\n]+$/g) ?? []) {
      const data = new TextEncoder().encode(line);
      this.#lines.push({ data, end: (this.#lines.at(-1)?.end ?? 0) + data.length, writtenMs });
    }
  }

  /** Returns the line at `index`, or an empty array if the options exclude it. Ignores the option `tail`. */
  read(index: number, { after = 0, sinceMs = 0, untilMs = Infinity, hasTimes }: LogOptions): LogPart[] {
    const { writtenMs, ...part } = this.#lines[index];
    if (part.end <= after || writtenMs < sinceMs || writtenMs > untilMs) return [];
    return [hasTimes ? { ...part, writtenMs } : part];
  }
}

/** Memory use of a simulated container, in bytes. */
const MEMORY_BYTES = 1 << 20;

/**
 * Returns simulated metrics for a task that uses half of a CPU and writes one byte per millisecond. The task
 * is idle for the first `waitedMs` after its start.
 */
function memoryMetrics(
  { pid, exitCode, exitedAtMs }: ContainerInfo,
  times: { startedAtMs: number; waitedMs?: number; nowMs: number },
): ContainerMetrics {
  const atMs = exitedAtMs ?? times.nowMs;
  const ageMs = atMs - times.startedAtMs;
  const runMs = ageMs - (times.waitedMs ?? 0);
  return {
    atMs,
    pid,
    ...(exitedAtMs === undefined ? { ageMs } : { exitCode }),
    isLast: exitedAtMs !== undefined,
    cpuUs: runMs * 500,
    cpuUserUs: runMs * 400,
    cpuKernelUs: runMs * 100,
    memoryBytes: MEMORY_BYTES,
    memoryPeakBytes: 2 * MEMORY_BYTES,
    ioReadBytes: 0,
    ioWriteBytes: runMs,
    pids: 1,
    oomKills: 0,
  };
}

/** Simulates a process for `exec` of a `MemoryEngine`. */
export type ExecHandler = (id: string, options: ExecOptions) => { output: string; exitCode: number };

const SUCCESS: ExecHandler = () => ({ output: "", exitCode: 0 });

/**
 * Returns a handler that simulates containers without a shell: `/bin/sh` does not exist, and `others` handles all other programs.
 * Health checks of such containers cannot share a shell, so each starts its own exec process.
 */
export function withoutShell(others: ExecHandler = SUCCESS): ExecHandler {
  return (id, options) => {
    if (options.args[0] !== "/bin/sh") return others(id, options);
    throw new ExecStartError("executable file not found", EXIT_NOT_FOUND, { action: "exec" });
  };
}

/** Creates a session of a {@linkcode MemoryEngine} from predefined output and exit code. */
function memorySession(options: {
  pid: number;
  tty: boolean;
  stdin: boolean;
  output: AsyncIterable<{ stream: "stdout" | "stderr"; data: Uint8Array }>;
  exitCode: Promise<number>;
  kill?: (signal: number) => void;
  detach?: () => void;
}): ProcessSession {
  const { pid, tty, output, exitCode } = options;
  return {
    pid,
    tty,
    output,
    exitCode,
    write: () =>
      options.stdin
        ? Promise.resolve()
        : Promise.reject(cannot("write to the process", "precondition", "stdin is not open")),
    closeStdin: () => Promise.resolve(),
    resize: () => Promise.resolve(),
    kill(signal) {
      options.kill?.(signal);
      return Promise.resolve();
    },
    [Symbol.asyncDispose]() {
      options.detach?.();
      return Promise.resolve();
    },
  };
}

/** Creates the session of a process that has printed `output` and exited. */
function memoryProcess(
  { output, exitCode }: { output: string; exitCode: number },
  { pid, tty = false, stdin = false }: Pick<ExecOptions, "tty" | "stdin"> & { pid: number },
): ProcessSession {
  const data = new TextEncoder().encode(output);
  return memorySession({
    pid,
    tty,
    stdin,
    output: (async function* () {
      yield await Promise.resolve({ stream: "stdout" as const, data });
    })(),
    exitCode: Promise.resolve(exitCode),
  });
}
