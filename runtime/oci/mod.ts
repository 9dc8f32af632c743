/**
 * Builds the OCI runtime spec of a container. `spec.ts` derives the spec from the image and the options,
 * without I/O. The builder in this file adds the parts that depend on this machine: cgroups, devices,
 * AppArmor, the image's users, and the files that are mounted in /etc.
 */

import { isKeptFromLan } from "../contract/network_rules.ts";
import { isDeepStrictEqual } from "node:util";
import type { ContainerSpec } from "../engine.ts";
import { directories, removeAll } from "../lib/files.ts";
import { cannot } from "../lib/errors.ts";
import { compareTexts } from "../lib/text.ts";
import { AppArmor } from "./apparmor.ts";
import { withinBoundingSet } from "./capabilities.ts";
import { type BlockDevice, blockDeviceOf, type CgroupInfo, readCgroupInfo } from "./cgroup.ts";
import { withDeviceRules, withDevices } from "./devices.ts";
import { type HostFileOptions, hostFilePaths, renewResolvConf, writeHostFiles } from "./host_files.ts";
import { parseImageConfig, withProcessOptions } from "./image_config.ts";
import type { LayerAccess } from "./layered_fs.ts";
import { containerResolvConf, type HostResolvers, type ResolvConfOptions } from "./resolv_conf.ts";
import { needsUserFiles, readUserFiles, snapshotLayers, type SnapshotMount } from "./rootfs.ts";
import type { Architecture } from "./seccomp.ts";
import {
  buildSpec,
  OOM_SCORE_ADJ,
  openFilesLimit,
  renewedResources,
  type RuntimeSpec,
  type SpecMount,
} from "./spec.ts";
import { resolveUser, withGroups } from "./user.ts";

/** Paths of statically linked init programs: Debian's packages catatonit and tini, Docker, Podman. */
const INIT_PROGRAMS = [
  "/usr/bin/catatonit",
  "/usr/bin/tini-static",
  "/usr/bin/docker-init",
  "/usr/libexec/docker/docker-init",
  "/usr/libexec/podman/catatonit",
];

/**
 * Fraction of the machine's maximum number of processes and threads that a container may use if it sets no
 * limit.
 */
const PIDS_SHARE = 0.25;

/** Input of {@linkcode HostSpecBuilder.build}. */
export interface SpecInput {
  container: ContainerSpec;
  /** The image's name, and the `config` object from its OCI image configuration. */
  image: { name: string; config: unknown };
  netnsPath: string;
  /** The container's IPv4 address, for /etc/hosts. */
  address?: string;
  /** Address at which the container reaches the host. */
  gateway?: string;
  /** Host uid and gid of the container's root; absent without a user namespace. */
  firstHostId?: number;
  /** Mounts of the container's snapshot. The image's /etc/passwd and /etc/group are read from the snapshot's layers. */
  mounts: readonly SnapshotMount[];
  /** Mounts in addition to the default ones, such as volumes. */
  ownMounts?: readonly SpecMount[];
  /** Directory for the files that are mounted into the container, if the caller provides and removes it. */
  filesDir?: string;
}

/** The OCI runtime spec of a container, as returned by {@linkcode HostSpecBuilder.build}. */
export interface BuiltSpec {
  spec: Record<string, unknown>;
}

export interface HostSpecBuilderOptions {
  /** Absolute path of the directory for files that are mounted into containers, such as resolv.conf. */
  dir: string;
  containerdNamespace: string;
  /** CPU architecture in Deno's notation; this machine's by default. */
  architecture?: string;
  layerFiles: LayerAccess;
  /** Default name servers of containers. If empty or absent, the host's name servers are used. */
  dns?: readonly string[];
  /** Directories of Container Device Interface (CDI) specifications; the standard ones by default. */
  cdiDirs?: readonly string[];
}

/**
 * Builds OCI specs for this machine. Determines the machine's properties, reads the image's users, and writes the files that are
 * mounted into the container. These files remain in `<dir>/<id>` until {@linkcode release}.
 */
export class HostSpecBuilder {
  readonly #dir: string;
  readonly #containerdNamespace: string;
  readonly #architecture: string;
  readonly #layerFiles: LayerAccess;
  readonly #dns: readonly string[] | undefined;
  readonly #cdiDirs: readonly string[] | undefined;
  readonly #appArmor = new AppArmor();
  /**
   * Cgroup features of the machine. Read for the first container and then cached, because they cannot change
   * without a reboot.
   */
  #cgroupInfo: CgroupInfo | undefined;

  constructor(options: HostSpecBuilderOptions) {
    this.#dir = options.dir;
    this.#layerFiles = options.layerFiles;
    this.#dns = options.dns;
    this.#cdiDirs = options.cdiDirs;
    this.#containerdNamespace = options.containerdNamespace;
    this.#architecture = options.architecture ?? Deno.build.arch;
  }

  /**
   * Builds the spec and writes the container's files. Throws `invalid` for an invalid image or request, and `precondition` if the
   * machine does not meet a requirement.
   */
  async build(input: SpecInput): Promise<BuiltSpec> {
    const { container, netnsPath } = input;
    const image = withProcessOptions(
      parseImageConfig(input.image.name, input.image.config),
      container.process,
    );
    const { groups = [] } = container;
    const userFiles = await readUserFiles(input.mounts, {
      isNeeded: [image.user, ...groups].some(needsUserFiles),
      layerFiles: this.#layerFiles,
    });
    const user = withGroups(resolveUser(image.user, userFiles), { groups, files: userFiles });
    const dir = input.filesDir ?? `${this.#dir}/${container.id}`;
    const security = container.hasHostUsers
      ? withinBoundingSet(container.security, Deno.readTextFileSync("/proc/self/status"))
      : container.security;
    const spec = buildSpec(
      image,
      { ...container, security },
      {
        hostFiles: hostFilePaths(dir),
        architecture: this.#checkArchitecture(),
        cgroup: await this.#cgroup(container.id),
        containerdNamespace: this.#containerdNamespace,
        user,
        netnsPath,
        maxOpenFiles: openFilesLimit(Deno.readTextFileSync("/proc/self/limits")),
        pidsShare: pidsShare(),
        // The lowest `oom_score_adj` that a container may request. Setting a negative value needs a privilege,
        // so the limit is derived from the agent's own value, which this machine evidently permits.
        minOomScoreAdj: Math.min(
          0,
          Number(Deno.readTextFileSync("/proc/self/oom_score_adj")) + OOM_SCORE_ADJ,
        ),
        disks: container.diskBytesPerSecond === undefined ? undefined : await disksOf(input.mounts),
        appArmorProfile: await this.#appArmor.profile(container.security?.appArmor),
        kernel: Deno.osRelease(),
        initProgram: container.isIdle || container.process?.hasInit
          ? await findInitProgram(container)
          : undefined,
      },
    );
    const { hostname, dns, dnsSearch, extraHosts, networkMode, networkRules } = container;
    const { address, gateway, firstHostId } = input;
    await this.#writeHostFiles({
      dir,
      hostname,
      address,
      extraHosts,
      gateway,
      dns,
      dnsSearch,
      firstHostId,
      networkMode,
      networkRules,
    });
    const whole = { ...spec, mounts: withMounts(spec.mounts, input.ownMounts) };
    const hasUserNamespace = firstHostId !== undefined;
    return {
      spec: { ...await withDevices(whole, container.devices, { hasUserNamespace, cdiDirs: this.#cdiDirs }) },
    };
  }

  /**
   * Returns a container's spec for a restart, with the current device numbers and cgroup settings, which can
   * change at a reboot. `mounts` are the mounts of the container's snapshot. Throws `precondition` if a
   * device no longer exists.
   */
  async renew(
    id: string,
    stored: Record<string, unknown>,
    mounts: readonly SnapshotMount[],
  ): Promise<Record<string, unknown>> {
    const spec = await withDeviceRules(stored as unknown as RuntimeSpec);
    const { linux } = spec;
    const disks = linux.resources.blockIO === undefined ? undefined : await disksOf(mounts);
    const resources = renewedResources(linux.resources, { cgroup: await this.#cgroup(id), disks });
    return { ...spec, linux: { ...linux, resources } };
  }

  /**
   * Prepares the restart of a container. Rewrites the container's generated files in /etc, in case its
   * address or the host's name servers have changed. Reloads the AppArmor profile if a reboot has removed it.
   * `dir` is {@linkcode SpecInput.filesDir}.
   */
  async refresh(id: string, options: Omit<HostFileOptions, "dir"> & { dir?: string }): Promise<void> {
    await this.#appArmor.profile();
    await this.#writeHostFiles({ dir: `${this.#dir}/${id}`, ...options });
  }

  /**
   * Updates the resolv.conf of a container, which may be running, unless the container has edited the file.
   * `dir` is {@linkcode SpecInput.filesDir}.
   */
  async renewResolvConf(
    id: string,
    { host, dir = `${this.#dir}/${id}`, ...options }: ResolvConfOptions & {
      host: HostResolvers;
      dir?: string;
    },
  ): Promise<void> {
    await renewResolvConf(dir, containerResolvConf(host, this.#withDefaultDns(options)));
  }

  /**
   * Returns the host paths of a container's resolv.conf, hosts and hostname. These files do not exist if the
   * container has a {@linkcode SpecInput.filesDir}.
   */
  files(id: string): string[] {
    return Object.values(hostFilePaths(`${this.#dir}/${id}`));
  }

  #writeHostFiles(options: HostFileOptions): Promise<void> {
    return writeHostFiles(this.#withDefaultDns(options));
  }

  #withDefaultDns<T extends ResolvConfOptions>(options: T): T {
    // Do not give the node's default name servers to a container that may reach only the internet, because
    // they may be in the LAN. The agent's name server queries them on the container's behalf.
    if (isKeptFromLan(options.networkRules)) return options;
    return { ...options, dns: options.dns?.length ? options.dns : this.#dns };
  }

  /** Removes the files of a removed container. Idempotent. */
  async release(id: string): Promise<void> {
    await removeAll(`${this.#dir}/${id}`);
  }

  /**
   * Removes the files of all containers except those in `live`, which must include containers that are being created. Returns the
   * number of containers whose files were removed.
   */
  async collectGarbage(live: ReadonlySet<string>): Promise<number> {
    const stale = (await directories(this.#dir)).filter((id) => !live.has(id));
    for (const id of stale) await this.release(id);
    return stale.length;
  }

  #checkArchitecture(): Architecture {
    if (this.#architecture === "x86_64" || this.#architecture === "aarch64") return this.#architecture;
    const reason = "there is no system call filter for it";
    throw cannot(`build a spec for "${this.#architecture}"`, "precondition", reason);
  }

  async #cgroup(id: string): Promise<CgroupInfo> {
    const cgroup = this.#cgroupInfo ??= await readCgroupInfo();
    if (cgroup) return cgroup;
    throw cannot(`build the spec of "${id}"`, "precondition", "no cgroups are mounted");
  }
}

/**
 * Returns the disks that hold the layers of a root file system. There are two if the container has a file
 * system of its own. Throws `precondition` if the disks cannot be determined.
 */
async function disksOf(mounts: readonly SnapshotMount[]): Promise<BlockDevice[]> {
  const layers = snapshotLayers(mounts);
  if (layers === undefined) {
    const reason = "containerd's snapshotter does not store layers as directories";
    throw cannot("limit I/O", "precondition", reason);
  }
  const [top, bottom] = await Promise.all([layers[0], layers.at(-1)!].map(blockDeviceOf));
  return isDeepStrictEqual(top, bottom) ? [top] : [top, bottom];
}

/**
 * Inserts the container's own mounts before the bind mounts of single files such as /etc/hosts. Otherwise, a volume at /etc would
 * hide these files. A default mount is omitted if the container has its own mount at the same path.
 */
function withMounts(mounts: readonly SpecMount[], own: readonly SpecMount[] = []): SpecMount[] {
  // The mount of a parent directory must come first.
  const ordered = own.toSorted((a, b) => compareTexts(a.destination, b.destination));
  const targets = new Set(own.map(({ destination }) => destination));
  // If the container mounts the host's /dev or /sys, drop the default mounts below that path, because the
  // host's directory brings its own submounts.
  const isKept = ({ destination, type }: SpecMount) =>
    !targets.has(destination) && (type === "bind" || !targets.has(destination.split("/", 2).join("/")));
  const files = mounts.findIndex(({ type }) => type === "bind");
  return [...mounts.slice(0, files).filter(isKept), ...ordered, ...mounts.slice(files).filter(isKept)];
}

function pidsShare(): number {
  const limits = ["pid_max", "threads-max"].map((name) =>
    Number(Deno.readTextFileSync(`/proc/sys/kernel/${name}`))
  );
  return Math.floor(Math.min(...limits) * PIDS_SHARE);
}

/** Returns the path of this machine's init program for containers. Throws `precondition` if there is none. */
async function findInitProgram({ isIdle }: ContainerSpec): Promise<string> {
  // Only catatonit runs without a command.
  for (const path of INIT_PROGRAMS.filter((each) => !isIdle || each.endsWith("/catatonit"))) {
    const info = await Deno.stat(path).catch(() => undefined); // the program is not installed
    if (info?.isFile) return path;
  }
  const reason = `this node has ${
    isIdle ? "no catatonit" : "neither catatonit nor tini"
  } (apt-get install catatonit)`;
  throw cannot("add an init process", "precondition", reason);
}
