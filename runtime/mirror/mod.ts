/**
 * The data path of mirrored volumes (`contract.ts`), made of QEMU's block layer. See docs/explanations/storage.md.
 *
 * ```text
 * ext4 → loop device → FUSE file → front end ─ NBD → back end: quorum ─┬─ local image
 *                                                                      └─ NBD with TLS-PSK → export → the mirror's image
 * ```
 *
 * @module
 */

import { untilAborted } from "../lib/async.ts";
import { reasonOf } from "../lib/errors.ts";
import { directories, exists } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import { checkedId, type CopyContext, run } from "./context.ts";
import {
  type BlockCopy,
  type BlockStore,
  type CopyUsage,
  type DeletedSpace,
  FORCED_UNMOUNT,
} from "./contract.ts";
import { MirrorExport } from "./export.ts";
import { ExportSockets } from "./export_socket.ts";
import { PrimaryStack } from "./primary.ts";
import { Hashing, Image } from "./image.ts";
import { installedDaemon } from "./path/daemon_check.ts";
import { missingForCopies, tryDaemon } from "./requirements.ts";
import { checkInterfaces } from "./resync/unstable_interfaces.ts";
import { SystemCalls } from "./system_calls.ts";

/**
 * Default timeout for those calls to a mirror's node during which the workload's writes are blocked, in
 * milliseconds.
 */
export const STEP_MS = 4_000;

export type BlockStoreOptions =
  & Partial<Omit<CopyContext, "dir" | "calls" | "sockets" | "checkedDaemons">>
  & Pick<CopyContext, "log">
  & { stateDir: string };

/**
 * This node's copies of mirrored volumes, served by qemu-storage-daemon. Disposal leaves the daemons and
 * mounts in place.
 */
export class QemuBlockStore implements BlockStore, Disposable {
  readonly #options: BlockStoreOptions;
  readonly #calls = new SystemCalls();
  readonly #sockets = new ExportSockets();
  readonly #hashing = new Hashing();
  readonly #checkedDaemons: CopyContext["checkedDaemons"] = { results: new Map(), turn: new Semaphore(1) };
  readonly #copies = new Map<string, QemuCopy>();
  /**
   * Identifies the version of qemu-storage-daemon that has passed the check for all required features.
   * Undefined until a version has passed.
   */
  #soundDaemon: string | undefined;
  /** Identifies the version of qemu-storage-daemon that has passed {@linkcode tryDaemon}. */
  #triedDaemon: string | undefined;

  constructor(options: BlockStoreOptions) {
    this.#options = options;
  }

  async lacks(): Promise<string | undefined> {
    const missing = await missingForCopies();
    if (missing !== undefined) return missing;
    const { program, key } = await installedDaemon(this.#options);
    if (key === this.#triedDaemon) return undefined;
    // A trial that times out on a busy machine proves nothing, and must not keep the node from storing a copy.
    return await tryDaemon(program).then((lack) => {
      if (lack === undefined) this.#triedDaemon = key;
      return lack;
    }, () => undefined);
  }

  async defect({ hasCopies = true } = {}): Promise<string | undefined> {
    if (!hasCopies && await missingForCopies() !== undefined) return undefined;
    const lack = await this.lacks();
    if (lack !== undefined || !hasCopies) return lack;
    const { program, key } = await installedDaemon(this.#options);
    if (key === this.#soundDaemon) return undefined;
    const defect = await checkInterfaces(program);
    if (defect === undefined) this.#soundDaemon = key;
    return defect;
  }

  copy(id: string, image: string, { skipsZeros = false } = {}): BlockCopy {
    const copy = this.#copy(id);
    copy.image.path = image;
    copy.image.skipsZeros = skipsZeros;
    return copy;
  }

  async active(): Promise<string[]> {
    const dir = `${this.#options.stateDir}/mirrors`;
    const ids = await directories(dir);
    const parts = await Promise.all(ids.map((id) => directories(`${dir}/${id}`)));
    return ids.filter((_, index) => parts[index].length > 0);
  }

  async abort(id: string): Promise<void> {
    const { primary, mirror, dir } = this.#copy(id);
    await primary.abort();
    await mirror.abort();
    if (await exists(dir)) await run(["rmdir", "--ignore-fail-on-non-empty", "--", dir]);
  }

  /**
   * Flushes and unmounts a volume, and then stops the daemons of its copy with {@linkcode abort}. Forces the
   * unmount if the flush makes no progress or `deadline` aborts, and then returns "forced".
   */
  async end(id: string, deadline?: AbortSignal): Promise<"flushed" | "forced"> {
    const { primary } = this.#copy(id);
    try {
      await untilAborted(primary.flush().then(() => primary.unmount()), deadline);
      return "flushed";
    } catch (error) {
      this.#options.log.error(`a volume ${FORCED_UNMOUNT}`, { copy: id, reason: reasonOf(error) });
      return "forced";
    } finally {
      await this.abort(id);
    }
  }

  [Symbol.dispose](): void {
    for (const { primary } of this.#copies.values()) primary[Symbol.dispose]();
  }

  #copy(id: string): QemuCopy {
    if (!this.#copies.has(id)) {
      const parent = `${this.#options.stateDir}/mirrors`;
      Deno.mkdirSync(parent, { recursive: true, mode: 0o711 });
      const dir = `${Deno.realPathSync(parent)}/${checkedId(id)}`;
      this.#copies.set(
        id,
        new QemuCopy({
          stepMs: STEP_MS,
          inNetwork: (create) => create(),
          ...this.#options,
          dir,
          calls: this.#calls,
          sockets: this.#sockets,
          checkedDaemons: this.#checkedDaemons,
        }, this.#hashing),
      );
    }
    return this.#copies.get(id)!;
  }
}

class QemuCopy implements BlockCopy {
  readonly dir: string;
  readonly image: Image;
  readonly primary: PrimaryStack;
  readonly mirror: MirrorExport;

  constructor(context: CopyContext, hashing: Hashing) {
    this.dir = context.dir;
    const image = this.image = new Image("", context.calls, hashing);
    this.mirror = new MirrorExport(context, { image, isHeld: () => this.primary.isActive });
    this.primary = new PrimaryStack(context, { image, mirror: this.mirror });
  }

  create(options: Parameters<BlockCopy["create"]>[0]): Promise<void> {
    return this.image.create(options);
  }

  async usage(): Promise<CopyUsage> {
    const { blocks } = await Deno.stat(this.image.path);
    const sizeBytes = await this.primary.capacityBytes();
    return { sizeBytes, allocatedBytes: 512 * blocks!, level: await this.primary.level() };
  }

  deletedSpace(): Promise<DeletedSpace | undefined> {
    return this.primary.deletedSpace();
  }
}
