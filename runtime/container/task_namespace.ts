import { create, fromBinary } from "@bufbuild/protobuf";
import type { Any } from "@bufbuild/protobuf/wkt";
import { OptionsSchema } from "../../proto/gen/containerd/runc/v1/options_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import type { ResolvedRuntime } from "../catalog/mod.ts";
import { anyMessage } from "../containerd/any.ts";
import type { RamFile } from "../engine.ts";
import { cannot } from "../lib/errors.ts";
import { unlessMissing } from "../lib/files.ts";
import type { ContainerNetwork } from "../network/contract.ts";
import type { RuntimeSpec, SpecMount } from "../oci/spec.ts";
import { checkUserIds, inUserNamespace } from "../userns/oci_spec.ts";
import { planDirectoryMounts, planLayerMounts } from "../userns/id_mapped_mounts.ts";
import type { EngineContext } from "./context.ts";
import { ENGINE_PREFIX } from "./record.ts";
import { isDirectoryMount, mountsOf } from "../volumes/container_mounts.ts";
import { needsOwners } from "../volumes/node_paths.ts";
import { isFilteredRange } from "../userns/id_ranges.ts";
import { applicationByLabels } from "../volumes/application_label.ts";
import { FILTER_LABEL } from "../volumes/setuid_files.ts";

/** Key of the annotation in which {@linkcode TaskNamespace.adapt} stores the original mounts of a spec. */
const MOUNTS = `${ENGINE_PREFIX}mounts`;
/** Key of the OCI annotation that stores a container's original seccomp filter, if the filter was changed. */
const SECCOMP = `${ENGINE_PREFIX}seccomp`;
/** Key of the annotation that stores the whole original spec, for a task that runs a VMM. */
const GUEST = `${ENGINE_PREFIX}guest`;

type TaskNetwork = Pick<ContainerNetwork, "netnsPath" | "firstHostId" | "address" | "gateway" | "hasIpv6">;

/** The fields of an OCI runtime spec that depend on the user namespace. */
interface Spec {
  process?: { user?: { uid?: number }; noNewPrivileges?: boolean };
  mounts?: SpecMount[];
  linux?: { seccomp?: unknown };
  annotations?: Record<string, string>;
}

/**
 * Returns a container's OCI spec without the temporary changes that {@linkcode TaskNamespace.adapt} makes for
 * starting a task. The stored spec still contains these changes if an agent was killed during a restart.
 */
export function originalSpec(stored: Record<string, unknown>): Record<string, unknown> {
  const { [MOUNTS]: mounts, [SECCOMP]: seccomp, ...annotations } = (stored as Spec).annotations ?? {};
  if (GUEST in annotations) return JSON.parse(annotations[GUEST]);
  if (mounts === undefined) return stored;
  const linux = { ...(stored as Spec).linux, ...(seccomp !== undefined && { seccomp: JSON.parse(seccomp) }) };
  return inUserNamespace({ ...stored, linux, mounts: JSON.parse(mounts), annotations }, undefined);
}

/**
 * Returns the changed OCI spec, with the original mounts and seccomp filter saved in annotations. {@linkcode
 * originalSpec} uses them to restore the original spec.
 */
function marked(
  changed: Record<string, unknown>,
  { mounts = [], linux, annotations }: Spec,
): Record<string, unknown> {
  const isFiltered = (changed as Spec).linux?.seccomp !== linux?.seccomp;
  const seccomp = isFiltered ? { [SECCOMP]: JSON.stringify(linux?.seccomp) } : {};
  return { ...changed, annotations: { ...annotations, [MOUNTS]: JSON.stringify(mounts), ...seccomp } };
}

/** Throws `precondition` if a container requires a user namespace but the node does not support them. */
export function checkUserNamespace(
  { userNamespaces }: Pick<EngineContext, "userNamespaces">,
  id: string,
  need: string | undefined,
): void {
  if (need === undefined || userNamespaces.obstacle === undefined) return;
  const reason = `it needs a user namespace, and ${userNamespaces.obstacle}`;
  throw cannot(`start container "${id}" with ${need}`, "precondition", reason);
}

/**
 * Adapts the spec, mounts and pipes of a container's task to its environment: a user namespace, mounted host
 * directories, or a virtual machine. If the container has none of these, only the mount flags of {@linkcode
 * TaskNamespace.rootfs} are added. Do not dispose of this object before the task is created.
 */
export class TaskNamespace implements AsyncDisposable {
  readonly #context: Pick<EngineContext, "userNamespaces" | "folders" | "vms" | "log">;
  readonly #id: string;
  readonly #firstHostId: number | undefined;
  readonly #network: TaskNetwork;
  /** User id of the process, as seen in the container. */
  #user = 0;
  #rootfs: Mount[] = [];
  #hasSetuid = false;
  /**
   * User namespace that defines how the ID-mapped mounts translate file owners. It is created concurrently with the caller's other
   * preparations.
   */
  readonly #ids: ReturnType<EngineContext["userNamespaces"]["mapIds"]> | undefined;
  #isAdapted = false;
  /**
   * Resolves when the temporary mounts, which disposal removes, have been created. Absent if there are none.
   */
  #mounted: Promise<void> | undefined;

  constructor(
    context: Pick<EngineContext, "userNamespaces" | "folders" | "vms" | "log">,
    id: string,
    network: TaskNetwork,
  ) {
    const { firstHostId } = network;
    this.#context = context;
    this.#id = id;
    this.#firstHostId = firstHostId;
    this.#network = network;
    if (firstHostId === undefined) return;
    this.#ids = context.userNamespaces.mapIds(firstHostId);
    this.#ids.catch(() => {}); // avoids an unhandled rejection; `rootfs()` awaits the promise and throws the error
  }

  /** Whether {@linkcode adapt} has returned a spec that differs from the original. */
  get isAdapted(): boolean {
    return this.#isAdapted;
  }

  /**
   * Returns the spec with which to create the task, and starts creating ID-mapped mounts of the container's
   * directories. `snapshot` contains the mounts of the container's snapshot. Throws `precondition` for a host
   * directory that cannot be mounted.
   *
   * The returned spec refers to mounts that disposal removes, so it cannot be used for a later task. The
   * caller must therefore store the original spec again after the task has been created.
   */
  adapt(
    original: Record<string, unknown>,
    { snapshot, runtime, files, labels }: {
      labels: Readonly<Record<string, string>>;
      snapshot: Mount[];
      runtime: Pick<ResolvedRuntime, "hasUserNamespaces" | "vm">;
      files?: readonly RamFile[];
    },
  ): Record<string, unknown> {
    const firstHostId = this.#firstHostId;
    this.#rootfs = snapshot;
    this.#hasSetuid = !runtime.vm && (original as Spec).process?.noNewPrivileges === false;
    const { userNamespaces, folders, vms } = this.#context;
    // Whether the container's range of host user ids requires the seccomp filter that forbids creating setuid
    // files. All containers that share a range must agree on this. Undefined if there is no such range, or
    // for a virtual machine, which has a range of its own; the mounts then decide.
    const byRange = firstHostId === undefined || runtime.vm ? undefined : isFilteredRange(firstHostId);
    const isFiltered = FILTER_LABEL in labels || byRange;
    const application = applicationByLabels(labels);
    if (firstHostId === undefined && !isFiltered && !folders.isNeeded(original) && !runtime.vm) {
      return original;
    }
    userNamespaces.release(this.#id);
    this.#isAdapted = true;
    this.#mounted = Promise.resolve();
    // `hasUserNamespaces` also tells whether the container runs on the host's kernel, because only runtimes
    // that use the host's kernel support user namespaces.
    const options = { snapshot, application, isFiltered, hasHostKernel: runtime.hasUserNamespaces };
    if (runtime.vm === undefined) return this.#mount(original, options);
    // The user ids must fit into the user namespace even for a virtual machine, because virtiofsd accesses
    // files as the guest's users.
    if (firstHostId !== undefined) checkUserIds(original);
    const { spec, systemMounts } = vms.prepare(this.#id, {
      spec: original as unknown as RuntimeSpec,
      vm: runtime.vm,
      network: this.#network,
      files,
      mountDir: userNamespaces.mountDir(this.#id),
    });
    const mounted: Spec = this.#mount({ ...spec }, options);
    const annotations = { [GUEST]: JSON.stringify(original) };
    return { ...mounted, mounts: [...mounted.mounts!, ...systemMounts], annotations };
  }

  /**
   * Starts mounting a container's image layers and host directories, and returns an OCI spec that uses these
   * mounts.
   */
  #mount(
    original: Record<string, unknown>,
    { snapshot, ...options }: {
      isFiltered?: boolean;
      snapshot: Mount[];
      application?: string;
      hasHostKernel: boolean;
    },
  ): Record<string, unknown> {
    const firstHostId = this.#firstHostId;
    const { userNamespaces, folders } = this.#context;
    const dir = userNamespaces.mountDir(this.#id);
    const hasHostUsers = firstHostId === undefined;
    const opened = marked(
      folders.mount(original, { ...options, dir, hasHostUsers }),
      original,
    );
    if (firstHostId === undefined) return opened;
    const { process, mounts = [] } = opened as Spec;
    this.#user = process?.user?.uid ?? 0;
    const root = planLayerMounts(snapshot[0], dir);
    const own = planDirectoryMounts(mounts, dir);
    this.#rootfs = [root.mount];
    const spec = inUserNamespace(
      { ...opened, mounts: own.mounts },
      { path: userNamespaces.namespaceFile(this.#id), firstHostId },
    );
    const ofNode = folders.of(original);
    // A tmpfs can translate owners only since Linux 6.3.
    const isOptional = mountsOf(original).filter(isDirectoryMount).map((mount) =>
      mount.isTmpfsVolume || ofNode.includes(mount) &&
        !needsOwners({ source: mount.source, isReadOnly: mount.options.includes("ro") })
    );
    const directories = own.directories.map((each, at) => ({ ...each, isMappingOptional: isOptional[at] }));
    const seconds = [...root.layers, ...directories];
    this.#mounted = userNamespaces.mount(this.#id, {
      mounts: seconds,
      ids: this.#ids!,
      netnsPath: this.#network.netnsPath,
    });
    this.#mounted.catch(() => {}); // avoids an unhandled rejection; `rootfs()` awaits the promise and throws the error
    return spec;
  }

  /**
   * Waits until the mounts of the task's root file system are usable, and returns them. Must be called after {@linkcode adapt}. The
   * flags `nodev` and `nosuid` prevent local users of the host from using an image's device files and setuid programs. `nosuid` is
   * omitted if the container permits setuid programs.
   */
  async rootfs(): Promise<Mount[]> {
    await this.#mounted;
    const flags = ["nodev", ...this.#hasSetuid ? [] : ["nosuid"]];
    return this.#rootfs.map((mount) => ({ ...mount, options: [...mount.options, ...flags] }));
  }

  /**
   * Returns shim options that make the container's root user own the pipes of exec processes; undefined if the options in the
   * container's record need no change.
   */
  options(options: Any | undefined): Any | undefined {
    if (this.#firstHostId === undefined || options === undefined) return undefined;
    const original = fromBinary(OptionsSchema, options.value);
    const owner = { ioUid: this.#firstHostId, ioGid: this.#firstHostId };
    return anyMessage(OptionsSchema, create(OptionsSchema, { ...original, ...owner }));
  }

  /**
   * Makes the task's user the owner of the task's output pipes, so that its process can open /dev/stdout. The shim creates these
   * pipes as the host's root if the output goes to a logging program.
   */
  giveOutput(pid: number, { terminal }: { terminal: boolean }): void {
    if (this.#firstHostId === undefined || terminal) return;
    const owner = this.#firstHostId + this.#user;
    for (const output of [1, 2]) {
      // Ignore NotFound. It means that the process was killed, which the start of the task reports later.
      unlessMissing(() => Deno.chownSync(`/proc/${pid}/fd/${output}`, owner, owner));
    }
  }

  /**
   * Unmounts the container's image layers that {@linkcode adapt} mounted for its user namespace. Idempotent.
   * If this fails, garbage collection removes the mounts later.
   */
  async [Symbol.asyncDispose](): Promise<void> {
    const mounted = this.#mounted;
    this.#mounted = undefined;
    await mounted?.catch(() => {}); // wait for the mount to finish; `rootfs()` reports any failure
    (await this.#ids?.catch(() => undefined))?.[Symbol.dispose]();
    try {
      if (mounted !== undefined) this.#context.userNamespaces.release(this.#id);
    } catch (error) {
      this.#context.log.warn("the mounts of a container's layers remain until the next garbage collection", {
        id: this.#id,
        error: String(error),
      });
    }
  }
}
