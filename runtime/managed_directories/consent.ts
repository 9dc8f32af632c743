import { cannot, RuntimeError } from "../lib/errors.ts";
import { exists, ignoreMissing } from "../lib/files.ts";
import { isWithin } from "../lib/paths.ts";
import { mountsAt } from "../volumes/mount_table.ts";
import { isSystemPath, isVolumeName } from "../volumes/names.ts";
import { follow } from "../volumes/node_paths.ts";
import { locationOf, type ManagedDirectoryStore, type VolumeAtPath } from "./store.ts";
import { isOnNetwork } from "./systemd.ts";
import { hasDiskAt } from "./layers.ts";
import { ManagedMounts } from "./mod.ts";
import { ManagedDirectoryTransitions } from "./transitions.ts";

const DOCKER_DIR = "/var/lib/docker";

/** Records root's consent to convert host directories to managed directories of one application. */
export class ManagedDirectoryConsent {
  constructor(private readonly store: ManagedDirectoryStore, private readonly application: string) {}

  /**
   * Returns the reason why a host path cannot be converted to a managed directory. Returns undefined if it
   * can be, or already is one. A missing directory can be converted.
   */
  async obstacle(path: string): Promise<string | undefined> {
    const overlaps = (other: string) => isWithin(path, other) || isWithin(other, path);
    const other = (await this.store.list()).filter((each) =>
      each.isTaken || each.application !== this.application
    ).find((each) => overlaps(locationOf(each)));
    if (other?.application === this.application && locationOf(other) === path) return undefined;
    if (other !== undefined) {
      return `${locationOf(other)} is a managed directory of ${other.application}`;
    }
    const reserved = [await Deno.realPath(this.store.dataDir), DOCKER_DIR].find(overlaps);
    if (reserved !== undefined) return `it overlaps ${reserved}`;
    if (isSystemPath(path)) return "it is a system directory";
    if ((await follow(path, [])).path !== path) return "its path has a symbolic link";
    if ((await Deno.lstat(path).catch(ignoreMissing))?.isDirectory === false) return "it is not a directory";
    if (!await exists("/dev/fuse")) return 'the machine lacks /dev/fuse; run "modprobe fuse"';
    if (await isOnNetwork(path)) {
      return "it is on a network file system, so services would see it empty during a shutdown";
    }
    const inner = mountsAt(path).at(1);
    return inner && `a file system is mounted at ${inner.path}`;
  }

  /**
   * Stores root's consent to convert these host directories to managed directories, either for all of them or
   * for none. With `isAsked`, this node also becomes the application's home node again. Returns a function
   * that withdraws the consent for the directories whose conversion has not begun. Throws `precondition`.
   */
  async give(directories: readonly VolumeAtPath[], { isAsked = false } = {}): Promise<() => Promise<void>> {
    const { store, application } = this;
    // A write block that is left over would pass for the owner's own immutable attributes.
    const [problem] = await this.#transitions.completeEnds();
    if (problem !== undefined) throw new RuntimeError("precondition", problem, { isWhole: true });
    const own = (await store.list()).filter((each) => each.application === application);
    const askedAtMs = isAsked || own.length === 0 ? Date.now() : own[0].askedAtMs;
    await using added = new AsyncDisposableStack();
    for (const { path, volume } of directories) {
      const id = own.find((each) => locationOf(each) === path)?.id ?? store.idOf(path);
      using _lock = await store.lock(id);
      const known = await this.#transitions.recover(id);
      const reason = known?.isTaken &&
          (known.volume !== volume || locationOf(known) !== path)
        ? `it shows volume "${known.volume}" at ${
          locationOf(known)
        }; release that first with "hypercore down --to-docker"`
        : isVolumeName(volume)
        ? await this.obstacle(path)
        : "the name of its volume is invalid";
      if (reason !== undefined) throw cannot(`cover "${path}"`, "precondition", reason);
      if (known?.isTaken) continue;
      if (known?.writeBlock !== undefined) await this.#transitions.withdraw(known);
      const oldDirectory = {
        inode: (await Deno.lstat(path).catch(ignoreMissing))?.ino ?? undefined,
        isMountPoint: hasDiskAt(path),
      };
      await store.put({ ...oldDirectory, id, application, path, volume, askedAtMs, isAsked });
      added.defer(() => this.#withdraw(id));
    }
    for (const { id } of isAsked ? own : []) {
      using _lock = await store.lock(id);
      const managed = await store.get(id);
      if (managed !== undefined) await store.put({ ...managed, askedAtMs, isAsked });
    }
    const kept = added.move();
    return () => kept.disposeAsync();
  }

  get #transitions(): ManagedDirectoryTransitions {
    return new ManagedDirectoryTransitions(new ManagedMounts(this.store.dataDir));
  }

  async #withdraw(id: string): Promise<void> {
    using _lock = await this.store.lock(id);
    const managed = await this.#transitions.recover(id);
    if (managed !== undefined && !managed.isTaken) await this.#transitions.withdraw(managed);
  }
}
