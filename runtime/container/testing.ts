import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { STATIC_BUSYBOX } from "../../tests/support/busybox.ts";
import { OptionsSchema } from "../../proto/gen/containerd/runc/v1/options_pb.ts";
import { startContainerd, type TestContainerd } from "../../tests/support/containerd.ts";
import { loopDevices } from "../../tests/support/disk.ts";
import { TestHost, withoutPacketRates } from "../../tests/support/host.ts";
import { anyMessage } from "../containerd/any.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { TimeSlices } from "../deno/time_slices.ts";
import type { ContainerEngine, ContainerSpec } from "../engine.ts";
import { containerNetworks } from "../network/mod.ts";
import { TmpfsVolumes } from "../volumes/tmpfs_volumes.ts";
import { Shares } from "../volumes/shares.ts";
import { DockerSockets } from "../volumes/docker_sockets.ts";
import { RamFiles } from "../volumes/ram_files.ts";
import { ContainerIo } from "../io/mod.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { type Log, silentLog } from "../lib/log.ts";
import { CONTAINER_CAPABILITIES } from "../oci/capabilities.ts";
import { LayerFiles } from "../oci/layer_files.ts";
import { defaultSeccomp } from "../oci/seccomp.ts";
import type { SpecMount } from "../oci/spec.ts";
import { UserNamespaces } from "../userns/mod.ts";
import { MountCalls } from "../userns/mount_calls.ts";
import { VirtualMachines } from "../vm/mod.ts";
import { ContainerMounts } from "../volumes/container_mounts.ts";
import { DirectoryMounts } from "../volumes/directory_mounts.ts";
import { VolumeStore } from "../volumes/mod.ts";
import { type EngineContext, type Images, listContainers } from "./context.ts";
import { shimSocket } from "./orphaned_processes.ts";
import { ContainerdEngine } from "./mod.ts";
import { OwnDisks } from "./own_disks.ts";
import { Allowlist } from "../access/allowlist.ts";

/** Reference of the only image that test engines have. */
export const TEST_IMAGE = "test/busybox:1";

const BASE_SNAPSHOT = "sha256:base";
const APPLETS = [
  "sh",
  "cat",
  "echo",
  "sleep",
  "kill",
  "tail",
  "true",
  "false",
  "touch",
  "test",
  "id",
  "httpd",
];

export interface EngineBenchOptions {
  /** Directory with the containerd to test; by default, containerd is taken from PATH. */
  binDir?: string;
  observe?: EngineContext["observe"];
  /** Timeout for retrying clean-up while containerd is unreachable, in milliseconds. */
  absenceMs?: number;
  log?: Log;
}

/**
 * Test bench for {@linkcode ContainerdEngine} with a real containerd, real networks and real streams. The image is only a base
 * snapshot, and the spec is simplified. A separate network namespace replaces the host's network.
 */
export class EngineBench implements AsyncDisposable {
  readonly client: ContainerdClient;
  /** Whether engines created by {@linkcode newAgent} run new containers in user namespaces. */
  hasUserNamespaces = true;
  /** A directory of the host that is mounted at /host in each container, to simulate a container escape. */
  hostDir?: string;
  /**
   * Host directories that the containers of {@linkcode newAgent} can mount. Defaults to containerd's scratch
   * directory.
   */
  allowedMounts?: string[];
  /** Test hook that is called before each step of a container operation. If it throws, the step fails. */
  observe?: EngineContext["observe"];
  engine!: ContainerdEngine;
  io!: ContainerIo;
  readonly volumes: VolumeStore;
  readonly #layerFiles = new LayerFiles();
  readonly #log: Log;
  readonly #absenceMs: number | undefined;
  /** Identity of the current simulated agent. Commands of previous agents are not run. */
  #agent?: symbol;
  #before = new Map<string, string>();
  #images!: Images;
  readonly #ids: string[] = [];

  private constructor(
    readonly containerd: TestContainerd,
    readonly host: TestHost,
    options: EngineBenchOptions,
  ) {
    this.client = containerd.client();
    this.volumes = new VolumeStore(`${containerd.scratch}/volumes`);
    this.observe = options.observe;
    this.#log = options.log ?? silentLog;
    this.#absenceMs = options.absenceMs;
  }

  static async start(options: EngineBenchOptions = {}): Promise<EngineBench> {
    await using undo = new AsyncDisposableStack();
    const containerd = undo.use(await startContainerd({ binDir: options.binDir }));
    const host = undo.use(await TestHost.create());
    const bench = new EngineBench(containerd, host, options);
    bench.#images = await testImages(bench.client);
    await bench.newAgent();
    // The first container network creates CNI's base chains, which are never removed. They must exist before the baseline for
    // `leftovers` is recorded.
    const id = bench.id();
    await bench.engine.create(bench.spec(id));
    await bench.engine.remove(id, { graceMs: 0 });
    bench.#before = await bench.#state();
    undo.move();
    return bench;
  }

  /**
   * Simulates a restart of the agent and returns its new engine. The previous engine is abandoned as if its agent had been killed.
   */
  async newAgent(): Promise<ContainerdEngine> {
    await this.io?.[Symbol.asyncDispose]();
    const { scratch } = this.containerd;
    this.io = new ContainerIo({
      client: this.client,
      logDir: `${scratch}/logs`,
      endedLogDir: `${scratch}/ended-logs`,
      stateDir: `${scratch}/io`,
      limits: { maxBytes: 1 << 20, maxFiles: 2 },
      resolveUser: () => Promise.resolve({ uid: 0, gid: 0, groups: [] }),
      log: this.#log,
    });
    await this.io.start();
    const agent = this.#agent = Symbol("agent");
    const mountCalls = new MountCalls();
    const networks = containerNetworks({
      dataDir: scratch,
      subnet: "192.168.127.0/24",
      cniPath: ["/usr/lib/cni"],
      mounts: mountCalls,
      log: this.#log,
      // Once the test has simulated this agent's death, the agent's commands hang instead of running.
      run: (request) => agent === this.#agent ? this.host.runCommand(request) : new Promise(() => {}),
      writeSysctl: this.host.writeSysctl,
    });
    await networks.host.ensureHost();
    const userNamespaces = new UserNamespaces(scratch, mountCalls);
    if (this.hasUserNamespaces) {
      await userNamespaces.enable(`${this.containerd.dir}/root`, { log: this.#log });
      assert.equal(userNamespaces.obstacle, undefined);
    }
    const allowlist = new Allowlist({ dataDir: scratch, allowedMounts: this.allowedMounts ?? [scratch] });
    const folders = new DirectoryMounts({ allowlist, volumesDir: this.volumes.dir, calls: mountCalls });
    this.engine = new ContainerdEngine({
      userNamespaces,
      ownDisks: new OwnDisks(scratch, { reserve: 0.05, log: this.#log }),
      dataDir: scratch,
      shares: new Shares(scratch, this.#layerFiles),
      tmpfsVolumes: new TmpfsVolumes(scratch),
      dockerSockets: new DockerSockets(scratch, mountCalls),
      ramFiles: new RamFiles(scratch, mountCalls),
      timeSlices: new TimeSlices(),
      client: this.client,
      images: this.#images,
      network: networks.attachments,
      specs: this.#specs,
      mounts: new ContainerMounts(this.volumes, { layerFiles: this.#layerFiles, folders }),
      folders,
      runtimes: this.#runtimes,
      vms: new VirtualMachines({ stateDir: scratch, dataDir: scratch, bootTimeoutMs: 0, calls: mountCalls }),
      io: this.io,
      snapshotter: "overlayfs",
      runtimeStateRoot: this.containerd.runcRoot,
      log: this.#log,
      isPrivate: true,
      absenceMs: this.#absenceMs,
      observe: (operation, step, id) => this.observe?.(operation, step, id),
    });
    return this.engine;
  }

  /** Returns a unique container id. */
  id(): string {
    const id = `c${crypto.randomUUID().slice(0, 8)}`;
    this.#ids.push(id);
    return id;
  }

  /** Returns a container's spec. By default, the container runs until it is stopped. */
  spec(id: string, options: Partial<ContainerSpec> = {}): ContainerSpec {
    return testSpec(id, options);
  }

  /**
   * Returns the resources that have changed on this machine since the start: containers, tasks, snapshots, leases, network
   * namespaces, interfaces, rules, CNI leases, cgroups, logs, FIFOs, runc state and shims. Empty if nothing has leaked.
   */
  async leftovers(): Promise<string[]> {
    const now = await this.#state();
    const leaks: string[] = [];
    for (const [what, value] of now) {
      if (value !== this.#before.get(what)) leaks.push(`${what}: ${value} (was: ${this.#before.get(what)})`);
    }
    return leaks;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using stack = new AsyncDisposableStack();
    stack.use(this.containerd);
    stack.use(this.host);
    stack.use(this.io);
    await this.engine[Symbol.asyncDispose]();
  }

  async #state(): Promise<Map<string, string>> {
    const { client } = this;
    const { scratch, namespace, runcRoot } = this.containerd;
    const snapshots: string[] = [];
    for await (const { info } of client.snapshots.list({ snapshotter: "overlayfs" })) {
      snapshots.push(...info.map((snapshot) => snapshot.name));
    }
    const rules = await this.host.run("nft", "list", "ruleset");
    const links = await this.host.run("ip", "-br", "link");
    const netns = await this.host.guestNetns();
    return new Map(Object.entries({
      containers: (await listContainers(this)).map((container) => container.id).sort().join(" "),
      tasks: (await client.tasks.list({})).tasks.map((task) => task.id).sort().join(" "),
      snapshots: snapshots.sort().join(" "),
      leases: (await client.leases.list({})).leases.map((lease) => lease.id).sort().join(" "),
      netns: netns.sort().join(" "),
      links: links.stdout.split("\n").map((line) => line.split(/[\s@]/)[0]).join(" "),
      rules: withoutPacketRates(rules.stdout).replaceAll(/packets \d+ bytes \d+/g, "").split(/^(?=table )/m)
        .sort().join(""),
      guests: names(`${scratch}/network/records`),
      addresses: names(`${scratch}/network/ipam/hypercore`, /^(lock|last_reserved)/),
      logs: names(`${scratch}/logs`),
      layerMounts: names(`${scratch}/layers`),
      ownDisks: names(`${scratch}/disks`),
      loopDevices: loopDevices(this.containerd.dir).join(" "),
      stdin: names(`${scratch}/io/stdin`),
      runc: names(`${runcRoot}/${namespace}`),
      cgroups: cgroups(namespace),
      shims: this.containerd.shims().join(" "),
      shimSockets: this.#ids.filter((id) => isThere(shimSocket(client, id))).join(" "),
    }));
  }

  readonly #runtimes: EngineContext["runtimes"] = {
    working: () => Promise.resolve(["runc"]),
    check: () => Promise.resolve(),
    resolve: () =>
      Promise.resolve({
        name: "io.containerd.runc.v2",
        options: anyMessage(OptionsSchema, create(OptionsSchema, { root: this.containerd.runcRoot })),
        hasUserNamespaces: true,
      }),
  };

  readonly #specs: EngineContext["specs"] = {
    renew: (_id, spec) => Promise.resolve(spec),
    refresh: () => Promise.resolve(),
    renewResolvConf: () => Promise.resolve(),
    files: () => [],
    release: () => Promise.resolve(),
    collectGarbage: () => Promise.resolve(0),
    build: ({ container, netnsPath, ownMounts }) =>
      Promise.resolve({
        spec: runtimeSpec(container, {
          netnsPath,
          cgroupsPath: `/${this.containerd.namespace}/${container.id}`,
          ownMounts,
          hostDir: this.hostDir,
        }),
      }),
  };
}

/** Returns a container's spec. By default, the container runs until it is stopped. */
export function testSpec(id: string, options: Partial<ContainerSpec> = {}): ContainerSpec {
  return {
    id,
    image: TEST_IMAGE,
    milliCpus: 1000,
    memoryBytes: 64 << 20,
    pidsLimit: 64,
    env: [],
    // On SIGUSR1 the container allocates memory indefinitely.
    args: ["sh", "-c", "trap 'exit 7' TERM; trap 'exec tail /dev/zero' USR1; while :; do sleep 0.05; done"],
    tty: false,
    stdin: false,
    hostname: id,
    runtime: { name: "runc", options: {} },
    labels: {},
    ...options,
  };
}

/** Makes a container with the default command of {@linkcode testSpec} exceed its memory limit. */
export async function exhaustMemory(engine: ContainerEngine, id: string): Promise<void> {
  // Wait until the init process has a handler for SIGUSR1, because the kernel ignores signals to PID 1 that
  // have no handler.
  const script = "until grep -q 'SigCgt:.*[2367abef]..$' /proc/1/status; do sleep 0.05; done; kill -USR1 1";
  await using session = await engine.exec(id, { args: ["sh", "-c", script] });
  await session.exitCode;
}

/** Timeout for containerd's asynchronous clean-up after a killed shim, in milliseconds. */
const SETTLE_MS = 60_000;

/** Asserts that {@linkcode EngineBench.leftovers} becomes empty. Allows a minute for containerd's asynchronous clean-up. */
export async function assertClean(bench: EngineBench, when: string): Promise<void> {
  const deadline = AbortSignal.timeout(SETTLE_MS);
  let leftovers = await bench.leftovers();
  while (leftovers.length > 0 && !deadline.aborted) {
    await new Promise((resolve) => setTimeout(resolve, 20));
    leftovers = await bench.leftovers();
  }
  assert.deepEqual(leftovers, [], when);
}

/** Creates an image store with {@linkcode TEST_IMAGE} only: busybox in a manually created snapshot. */
export async function testImages(client: ContainerdClient): Promise<Images> {
  const snapshotter = "overlayfs";
  const labels = { "containerd.io/gc.root": "test" };
  try {
    const { mounts } = await client.snapshots.prepare({ snapshotter, key: "base", labels });
    const root = mounts[0].source;
    for (const dir of ["bin", "dev", "etc", "proc", "sys", "tmp"]) {
      await Deno.mkdir(`${root}/${dir}`, { recursive: true });
    }
    await Deno.writeTextFile(`${root}/etc/passwd`, "root:x:0:0::/:/bin/sh\nweb:x:33:34::/tmp:/bin/sh\n");
    await Deno.copyFile(STATIC_BUSYBOX, `${root}/bin/busybox`);
    for (const applet of APPLETS) await Deno.symlink("busybox", `${root}/bin/${applet}`);
    await client.snapshots.commit({ snapshotter, name: BASE_SNAPSHOT, key: "base", labels });
  } catch (error) {
    // Ignore `already-exists`, which means that an earlier call has created the test image's snapshot.
    if (!(error instanceof RuntimeError && error.code === "already-exists")) throw error;
  }
  return {
    ensure(reference) {
      if (reference !== TEST_IMAGE) {
        return Promise.reject(cannot(`pull image "${reference}"`, "not-found", "not found"));
      }
      const digest = `sha256:${"1".repeat(64)}`;
      return Promise.resolve({
        name: TEST_IMAGE,
        digest,
        chainId: BASE_SNAPSHOT,
        config: { StopSignal: "SIGTERM" },
      });
    },
  };
}

function runtimeSpec(
  container: ContainerSpec,
  options: {
    netnsPath: string;
    cgroupsPath: string;
    ownMounts?: readonly SpecMount[];
    hostDir?: string;
  },
): Record<string, unknown> {
  const namespaces = ["pid", "ipc", "uts", "mount"].map((type): { type: string; path?: string } => ({
    type,
  }));
  return {
    ociVersion: "1.0.2",
    process: {
      terminal: container.tty,
      user: { uid: 0, gid: 0 },
      args: container.args,
      env: ["PATH=/bin", ...container.env],
      cwd: "/",
      capabilities: {
        bounding: CONTAINER_CAPABILITIES,
        effective: CONTAINER_CAPABILITIES,
        permitted: CONTAINER_CAPABILITIES,
      },
      noNewPrivileges: true,
    },
    root: { path: "rootfs" },
    hostname: container.hostname,
    mounts: [
      { destination: "/proc", type: "proc", source: "proc" },
      { destination: "/dev", type: "tmpfs", source: "tmpfs", options: ["nosuid", "mode=755"] },
      ...options.ownMounts ?? [],
      ...options.hostDir ? [{ destination: "/host", source: options.hostDir, options: ["bind"] }] : [],
    ],
    linux: {
      cgroupsPath: options.cgroupsPath,
      // Give a container with bind mounts a seccomp filter. The engine lets a container write to a host
      // directory only if it has such a filter.
      ...container.mounts?.some(({ type }) => type === "bind") && {
        seccomp: defaultSeccomp({
          architecture: Deno.build.arch,
          capabilities: CONTAINER_CAPABILITIES,
          hasAppArmor: false,
        }),
      },
      namespaces: [...namespaces, { type: "network", path: options.netnsPath }],
      resources: { memory: { limit: container.memoryBytes }, pids: { limit: container.pidsLimit } },
    },
  };
}

function isThere(path: string): boolean {
  try {
    Deno.lstatSync(path);
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}

function names(dir: string, except?: RegExp): string {
  try {
    return [...Deno.readDirSync(dir)].map((entry) => entry.name).filter((name) => !except?.test(name)).sort()
      .join(" ");
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "";
    throw error;
  }
}

function cgroups(namespace: string): string {
  const hierarchies = [...Deno.readDirSync("/sys/fs/cgroup")].filter((entry) => entry.isDirectory);
  const dirs = ["/sys/fs/cgroup", ...hierarchies.map((entry) => `/sys/fs/cgroup/${entry.name}`)];
  return dirs.flatMap((dir) => {
    try {
      return [...Deno.readDirSync(`${dir}/${namespace}`)].filter((entry) => entry.isDirectory)
        .map((entry) => `${dir}/${namespace}/${entry.name}`);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return [];
      throw error;
    }
  }).join(" ");
}
