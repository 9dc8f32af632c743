import { create, fromBinary } from "@bufbuild/protobuf";
import type { Any } from "@bufbuild/protobuf/wkt";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import { OptionsSchema } from "../../proto/gen/containerd/runc/v1/options_pb.ts";
import { anyMessage } from "../containerd/any.ts";
import { RuntimeError } from "../errors.ts";
import type { GuestNetwork } from "../network/mod.ts";
import { inUserNamespace, type SpecMount } from "../oci/mod.ts";
import { planDirectoryMounts, planLayerMounts } from "../userns/second_mounts.ts";
import type { EngineContext } from "./context.ts";
import { ENGINE_PREFIX } from "./record.ts";

/** Key of the annotation in which {@linkcode TaskNamespace.adapt} stores the original mounts of a spec. */
const MOUNTS = `${ENGINE_PREFIX}mounts`;

/** The fields of an OCI runtime spec that depend on the user namespace. */
interface Spec {
  process?: { user?: { uid?: number }; noNewPrivileges?: boolean };
  mounts?: SpecMount[];
  annotations?: Record<string, string>;
}

/**
 * Returns a container's stored spec without the changes by {@linkcode TaskNamespace.adapt}. The stored spec still contains these
 * changes if an agent was killed during a restart.
 */
export function originalSpec(stored: Record<string, unknown>): Record<string, unknown> {
  const { [MOUNTS]: mounts, ...annotations } = (stored as Spec).annotations ?? {};
  if (mounts === undefined) return stored;
  return { ...inUserNamespace(stored, undefined), mounts: JSON.parse(mounts), annotations };
}

/** Throws `precondition` if a container requires a user namespace but the node does not support them. */
export function checkUserNamespace(
  { userNamespaces }: Pick<EngineContext, "userNamespaces">,
  id: string,
  need: string | undefined,
): void {
  if (need === undefined || userNamespaces.obstacle === undefined) return;
  throw new RuntimeError(
    "precondition",
    `Cannot start container "${id}" with ${need}: it needs a user namespace, and ${userNamespaces.obstacle}`,
  );
}

/**
 * Adapts the spec, mounts and pipes of a container's task to the user namespace that owns the container's network. Without a user
 * namespace, only the mount flags of {@linkcode TaskNamespace.rootfs} are added. Must not be disposed before the task is created.
 */
export class TaskNamespace implements AsyncDisposable {
  readonly #context: Pick<EngineContext, "userNamespaces" | "log">;
  readonly #id: string;
  readonly #firstHostId: number | undefined;
  readonly #netnsPath: string;
  /** User id of the process, as seen in the container. */
  #user = 0;
  #rootfs: Mount[] = [];
  #hasSetuid = false;
  /**
   * User namespace that defines how the ID-mapped mounts translate file owners. It is created concurrently with the caller's other
   * preparations.
   */
  readonly #ids: ReturnType<EngineContext["userNamespaces"]["mapIds"]> | undefined;
  #mounted: Promise<Disposable> | undefined;

  constructor(
    context: Pick<EngineContext, "userNamespaces" | "log">,
    id: string,
    { netnsPath, firstHostId }: Pick<GuestNetwork, "netnsPath" | "firstHostId">,
  ) {
    this.#context = context;
    this.#id = id;
    this.#firstHostId = firstHostId;
    this.#netnsPath = netnsPath;
    if (firstHostId === undefined) return;
    this.#ids = context.userNamespaces.mapIds(firstHostId);
    this.#ids.catch(() => {}); // thrown by `rootfs`
  }

  get hasNamespace(): boolean {
    return this.#firstHostId !== undefined;
  }

  /**
   * Returns the spec with which to create the task, and starts creating ID-mapped mounts of the container's directories. `snapshot`
   * contains the mounts of the container's snapshot.
   *
   * The returned spec refers to mounts that disposal removes, so it cannot be used for a later task. The caller must therefore store
   * the original spec again after the task has been created.
   */
  adapt(original: Record<string, unknown>, { snapshot }: { snapshot: Mount[] }): Record<string, unknown> {
    const firstHostId = this.#firstHostId;
    this.#rootfs = snapshot;
    this.#hasSetuid = (original as Spec).process?.noNewPrivileges === false;
    if (firstHostId === undefined) return original;
    const { process, mounts = [], annotations } = original as Spec;
    this.#user = process?.user?.uid ?? 0;
    const { userNamespaces } = this.#context;
    const dir = userNamespaces.mountDir(this.#id);
    const root = planLayerMounts(snapshot[0], dir);
    const own = planDirectoryMounts(mounts, dir);
    this.#rootfs = [root.mount];
    const marked = { ...annotations, [MOUNTS]: JSON.stringify(mounts) };
    const spec = inUserNamespace({ ...original, mounts: own.mounts, annotations: marked }, {
      path: userNamespaces.namespaceFile(this.#id),
      firstHostId,
    });
    const seconds = [...root.layers, ...own.directories];
    this.#mounted = userNamespaces.mount(this.#id, {
      mounts: seconds,
      ids: this.#ids!,
      netnsPath: this.#netnsPath,
    });
    this.#mounted.catch(() => {}); // thrown by `rootfs`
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
      try {
        Deno.chownSync(`/proc/${pid}/fd/${output}`, owner, owner);
      } catch (error) {
        // The process was killed, so the start of the task will fail.
        if (!(error instanceof Deno.errors.NotFound)) throw error;
      }
    }
  }

  /** Removes the ID-mapped mounts. Idempotent; garbage collection removes mounts that remain after a failure. */
  async [Symbol.asyncDispose](): Promise<void> {
    const mounted = await this.#mounted?.catch(() => undefined);
    this.#mounted = undefined;
    (await this.#ids?.catch(() => undefined))?.[Symbol.dispose]();
    try {
      mounted?.[Symbol.dispose]();
    } catch (error) {
      this.#context.log.warn("the mounts of a container's layers remain until the next garbage collection", {
        id: this.#id,
        error: String(error),
      });
    }
  }
}
