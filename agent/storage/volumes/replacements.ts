import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { directories, syncDirectory, writeAtomically } from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { nextCopy, replaceCopy, rewind } from "./core/epochs.ts";
import type { Update } from "./core/register.ts";
import { type Restore, restoreNotice } from "./restores.ts";
import type { VolumeCopies } from "./volume_copies.ts";
import { randomId } from "./vote_store.ts";

/** Prefix of the directory with the new copies of a restore, beside the volumes. No valid name begins with it. */
const PREFIX = ".restore-";

/** A restore of volumes that this node holds. */
export interface Replacement {
  id: string;
  /** Time of the backups, milliseconds since the epoch. */
  atMs: number;
  /** All volumes of the restore, also those of other nodes: the id of each, with that of its holder. */
  holders: Readonly<Record<string, string>>;
  /** This node's volumes, with the ids of the old and the restored copy, and {@linkcode Restore.newestMs}. */
  volumes: readonly { id: string; name: string; oldCopyId: string; copyId: string; newestMs: number }[];
}

export interface ReplacementsOptions {
  store: VolumeStore;
  copies: VolumeCopies;
  /** Throws `exhausted` if the disk has no space for `bytes`. `action` follows "Cannot" in the message. */
  requireFree: (bytes: number, action: string) => Promise<void>;
  nowMs: () => number;
  log: Log;
}

/** Replaces the data of this node's volumes with that of backups, in steps that can be repeated after a crash. */
export class Replacements {
  readonly #options: ReplacementsOptions;

  constructor(options: ReplacementsOptions) {
    this.#options = options;
  }

  /** Returns the restores that an earlier agent has prepared or committed. Deletes the data of all others. */
  async load(): Promise<{ replacement: Replacement; state: "prepared" | "committed" }[]> {
    const found = [];
    for (const name of await directories(this.#options.store.dir)) {
      if (!name.startsWith(PREFIX)) continue;
      const id = name.slice(PREFIX.length);
      const stored = await this.#read(id, "committed") ?? await this.#read(id, "prepared");
      if (stored === undefined) await this.drop(id);
      else found.push(stored);
    }
    return found;
  }

  /**
   * Writes the new copies beside the volumes, which remain in use. Throws `unavailable` if the voters of one cannot store a change, and
   * `precondition` if this node does not hold it.
   */
  async stage(id: string, restores: readonly Restore[]): Promise<Replacement["volumes"]> {
    const { copies, requireFree, nowMs } = this.#options;
    const volumes = [];
    for (
      const { register: known, newestMs = 0, content: { sizeBytes = 0, fill, ...description } } of restores
    ) {
      const register = await copies.cluster.registers.change(known, (current) => current);
      const { name, holder, copyId: oldCopyId } = register;
      const copy = nextCopy(register, randomId());
      if (holder !== copies.holding(copy).holder) throw refusal(name, "it no longer belongs to this node");
      await requireFree(sizeBytes, `restore volume "${name}"`);
      await this.#staged(id).create({ ...description, name, copy, createdAtMs: nowMs() }, fill);
      volumes.push({ id: register.id, name, oldCopyId, copyId: copy.id, newestMs });
    }
    return volumes;
  }

  /** Keeps workloads from starting with the volumes, and moves and backups from taking them, until {@linkcode release}. */
  reserve({ volumes, atMs }: Replacement): void {
    const { reserved } = this.#options.copies;
    const busy = volumes.find(({ name }) => reserved.has(name));
    if (busy !== undefined) throw refusal(busy.name, "an earlier restore of it has not ended");
    for (const { name } of volumes) {
      reserved.set(name, `it is being restored as of ${new Date(atMs).toISOString()}`);
    }
  }

  release({ volumes }: Replacement): void {
    const { copies } = this.#options;
    for (const { name } of volumes) {
      copies.reserved.delete(name);
      copies.settleSoon(name);
    }
  }

  /**
   * Stores that this node will replace the volumes if all holders do. Throws `precondition` if one has left meanwhile, and `unavailable`
   * without a majority of its voters.
   */
  async prepare(replacement: Replacement): Promise<void> {
    const { store, copies: { cluster: { registers } } } = this.#options;
    for (const { id, name, oldCopyId } of replacement.volumes) {
      const { copyId } = await registers.change(registers.records.get(id)!, (current) => current);
      if (copyId !== oldCopyId || (await store.get(name))?.isReleased) {
        throw refusal(name, "it is being moved");
      }
    }
    await syncDirectory(store.dir);
    await writeAtomically(this.#path(replacement.id, "prepared"), JSON.stringify(replacement));
  }

  /** Stores that all holders were prepared. Needs no free space. */
  async commit(id: string): Promise<void> {
    if (await this.#read(id, "prepared")) {
      await Deno.rename(this.#path(id, "prepared"), this.#path(id, "committed"));
    }
    await syncDirectory(this.#staged(id).dir);
  }

  /** Reports whether a committed restore has yet to replace a volume. */
  async isPending(id: string): Promise<boolean> {
    return (await this.#staged(id).list()).length > 0;
  }

  /**
   * Makes each restored copy current, and keeps the old data under another name, which it adds to `keptAs` by volume name. The volumes
   * must not be in use. Skips those that another node has taken over. Throws `unavailable` without a majority of the voters.
   */
  async swap(replacement: Replacement, keptAs: Record<string, string>): Promise<void> {
    const { store, copies, copies: { cluster }, nowMs } = this.#options;
    const staged = this.#staged(replacement.id);
    for (const { id, name, oldCopyId, copyId, newestMs } of replacement.volumes) {
      if (await staged.get(name) === undefined) continue;
      if ((await store.get(name))?.isMirrored) await copies.mirrors?.flatten(name);
      await copies.lock.run(name, async () => {
        const restoredAtMs = replacement.atMs;
        const step: Update = (current) => {
          const times = rewind(current, { atMs: restoredAtMs, untilMs: Math.max(newestMs, nowMs()) });
          return replaceCopy(oldCopyId, { ...copies.holding({ id: copyId }), ...times })(current);
        };
        const known = cluster.registers.records.get(id);
        if ((known && await cluster.registers.change(known, step))?.copyId !== copyId) {
          return await staged.remove(name);
        }
        const old = await store.get(name);
        keptAs[name] = old === undefined ? keptAs[name] ?? "" : await copies.setAside(old, "was replaced");
        await Deno.rename(staged.path(name), store.path(name));
        await syncDirectory(store.dir);
        await syncDirectory(staged.dir);
        cluster.note(restoreNotice({ name, restoredAtMs }));
      });
    }
  }

  /** Forgets a restore. Its unused data is deleted in the background. */
  async drop(id: string): Promise<void> {
    const { store, log } = this.#options;
    const deleteData = await store.hideDirectory(this.#staged(id).dir);
    deleteData().catch((error) =>
      log.error("cannot delete the data of a restore", { reason: reasonOf(error) })
    );
  }

  #staged(id: string): VolumeStore {
    if (/^[0-9a-f]{16}$/.test(id)) return new VolumeStore(`${this.#options.store.dir}/${PREFIX}${id}`);
    throw new RuntimeError("invalid", `Cannot use restore "${id.slice(0, 64)}": the id is malformed`);
  }

  #path(id: string, state: string): string {
    return `${this.#staged(id).dir}/.${state}.json`;
  }

  async #read(id: string, state: "prepared" | "committed") {
    try {
      return {
        replacement: JSON.parse(await Deno.readTextFile(this.#path(id, state))) as Replacement,
        state,
      };
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  }
}

function refusal(name: string, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot restore volume "${name}": ${reason}`);
}
