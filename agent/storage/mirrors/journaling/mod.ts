/**
 * Chooses the journaling of a mirrored volume, and exempts the directories of databases in a managed directory. See
 * "Files after a crash" in docs/explanations/storage.md.
 *
 * @module
 */

import { posix } from "node:path";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { isWithin, overlap } from "../../../../runtime/lib/paths.ts";
import type { DataMode, DataOptions, Primary } from "../../../../runtime/mirror/contract.ts";
import { isOfManagedDirectory } from "../../../../runtime/volumes/generated_names.ts";
import { type WrittenPaths, writtenPaths } from "../../../spec/home/written_paths.ts";
import type { MirrorContext } from "../context.ts";
import { dataModeFor, suffices } from "../core/data_mode.ts";

type JournalingContext = Pick<MirrorContext, "apps" | "manager" | "directories" | "log">;

/** Decides which data of one volume is journaled, from the services that write to the volume. */
export class Journaling {
  readonly #context: JournalingContext;
  readonly #name: string;
  #startCount = 0;
  /** The start count and the paths of the last check that succeeded, as JSON. It spares an idle volume further checks. */
  #checked: string | undefined;

  constructor(context: JournalingContext, name: string) {
    this.#context = context;
    this.#name = name;
  }

  /** Returns the options for the volume's next mount. */
  async options(): Promise<DataOptions> {
    const dataMode = this.#wantedMode;
    return { dataMode, journaledPaths: dataMode === "by-inode" ? (await this.paths()).others : [] };
  }

  /** Returns whether a mount with the mode `present` protects the files of the volume's current writers. */
  async isSufficient(primary: Primary, present: DataMode | undefined): Promise<boolean> {
    if (present !== "by-inode") return suffices(present, this.#wantedMode);
    const { others } = await this.paths();
    const key = JSON.stringify([this.#startCount, others]);
    if (key === this.#checked) return true;
    const isJournaled = await primary.areJournaled(others);
    this.#checked = isJournaled ? key : undefined;
    return isJournaled;
  }

  /**
   * Prepares the mounted volume for the start of a workload: exempts the empty directories of databases, and
   * makes {@linkcode isSufficient} look for renamed ones. A directory that cannot be exempted stays journaled.
   */
  async beforeStart(primary: Primary, signal?: AbortSignal): Promise<void> {
    if (!isOfManagedDirectory(this.#name)) return;
    this.#startCount++;
    for (const path of (await this.paths()).databases) {
      await primary.exemptIfEmpty(path, signal).catch((error) => {
        signal?.throwIfAborted();
        this.#warn(path, error);
      });
    }
  }

  /**
   * Creates exempt directories in a mounted image that is about to be filled, because a copied file inherits the
   * journaling of its directory. A directory that cannot be exempted will be journaled.
   */
  async beforeFilling(primary: Primary, paths: readonly string[]): Promise<void> {
    for (const path of paths) await primary.createExempt(path).catch((error) => this.#warn(path, error));
  }

  /**
   * Returns the paths in the volume to which services can write, by default those of the stored applications.
   * Returns none unless the volume is a managed directory.
   */
  async paths(given?: readonly Service[]): Promise<WrittenPaths> {
    const volume = this.#name;
    if (!isOfManagedDirectory(volume)) return { databases: [], others: [] };
    const services = given ?? this.#context.apps.writersOf(volume).services;
    return writtenPaths(services, { volume, foreign: await this.#boundPaths() });
  }

  get #wantedMode(): DataMode {
    return dataModeFor(this.#name, this.#context.apps.writersOf(this.#name).count);
  }

  /** Returns the paths in the volume to which replicas on this node can write through bind mounts. */
  async #boundPaths(): Promise<string[]> {
    const { manager, directories } = this.#context;
    const sources = manager.list().filter(({ spec }) => spec.replica !== undefined)
      .flatMap(({ spec }) => spec.mounts)
      .flatMap((mount) => mount.type === "bind" && !mount.isReadOnly ? posix.resolve("/", mount.source) : []);
    if (sources.length === 0) return [];
    const managed = await directories.managedDirectories?.pathsOf(this.#name) ?? [];
    return managed.flatMap((top) =>
      sources.filter((source) => overlap(source, top))
        .map((source) => isWithin(top, source) ? "/" : `/${posix.relative(top, source)}`)
    );
  }

  #warn(path: string, error: unknown): void {
    this.#context.log.warn(
      "cannot exempt a database's directory from journaling, so its commits are slower",
      {
        volume: this.#name,
        path,
        reason: reasonOf(error),
      },
    );
  }
}
