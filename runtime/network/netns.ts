import { ignoreMissing, unlessMissing } from "../lib/files.ts";
import { IDS_PER_CONTAINER } from "../userns/id_ranges.ts";
import type { MountCalls } from "../userns/mount_calls.ts";

/** Directory of named network namespaces, as for `ip netns`. */
export const NETNS_DIR = "/run/netns";

/** Name prefix of the containers' network namespaces. */
export const NETNS_PREFIX = "hc-";

/** Creates and removes named network namespaces in {@linkcode NETNS_DIR}, like `ip netns`. */
export class NetnsDriver {
  constructor(
    readonly options: { mounts: Pick<MountCalls, "bind" | "createNetwork" | "share" | "unmount"> },
  ) {}

  /** Creates {@linkcode NETNS_DIR} as a shared mount, under the same lock as `ip netns`. */
  async prepareDirectory(): Promise<void> {
    await Deno.mkdir(NETNS_DIR, { recursive: true, mode: 0o755 });
    using directory = await Deno.open(NETNS_DIR);
    await directory.lock(true);
    this.options.mounts.share(NETNS_DIR);
  }

  /** Returns the path of a container's network namespace, whether it exists or not. */
  path(id: string): string {
    return `${NETNS_DIR}/${NETNS_PREFIX}${id}`;
  }

  /**
   * Creates a network namespace for a container, with only the interface `lo`. First removes an existing one with the same name. With
   * `firstHostId`, the namespace is owned by a new user namespace, which maps the container's root to this host id.
   */
  async create(id: string, { firstHostId }: { firstHostId?: number } = {}): Promise<string> {
    const { mounts } = this.options;
    if (this.exists(id)) await this.remove(id);
    using network = await mounts.createNetwork(
      firstHostId === undefined ? undefined : [{ inside: 0, outside: firstHostId, size: IDS_PER_CONTAINER }],
    );
    this.#mount(network.path, id);
    return this.path(id);
  }

  /**
   * Removes the name of a container's namespace. The kernel deletes the namespace itself once its last
   * process has exited. Returns false if the name did not exist.
   */
  async remove(id: string): Promise<boolean> {
    if (!this.exists(id)) return false;
    this.options.mounts.unmount(this.path(id));
    // The file is missing if another process has removed the name at the same time.
    await Deno.remove(this.path(id)).catch(ignoreMissing);
    return true;
  }

  /**
   * Transfers a container's network namespace to another container, which must not have one yet. `from` and `to` are the
   * containers' ids.
   */
  async rename(from: string, to: string): Promise<void> {
    const before = this.path(from);
    this.#mount(before, to);
    this.options.mounts.unmount(before);
    await Deno.remove(before);
  }

  /**
   * Reports whether the file for a container's network namespace exists, even if no namespace is mounted on
   * it.
   */
  exists(id: string): boolean {
    return unlessMissing(() => Deno.lstatSync(this.path(id))) !== undefined;
  }

  /** Reports whether a container's namespace is mounted at its path. After a crash or a reboot, the path may be a plain file. */
  isUsable(id: string): boolean {
    return this.exists(id) && Deno.statSync(this.path(id)).dev !== Deno.statSync(NETNS_DIR).dev;
  }

  /**
   * Bind-mounts the network namespace `source` at the namespace file of the container `id`. That file must
   * not exist yet.
   */
  #mount(source: string, id: string): void {
    Deno.writeTextFileSync(this.path(id), "", { createNew: true, mode: 0o444 });
    this.options.mounts.bind(source, this.path(id));
  }
}
