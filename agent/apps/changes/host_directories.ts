import { create } from "@bufbuild/protobuf";
import {
  type AppFolders as Directories,
  type GetFoldersResponse,
  GetFoldersResponseSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { FEATURE_LEVEL } from "../../cluster/core/tags.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { withHome } from "../../spec/home/project_home.ts";
import { AppDirectories } from "../managed_directories/app_directories.ts";
import { withPresentImages } from "../home_node/updated_images.ts";
import { requireRoot } from "../validation/token_changes.ts";
import { homeNodeAt } from "../home_node/home_choice.ts";
import type { AppChangesOptions, ChangeOptions } from "./types.ts";
import { currentOf, servicesOf } from "./current.ts";

/** Reads and changes the record of an application's host directories. Such a change creates no revision. */
export class HostDirectories {
  readonly #options: AppChangesOptions;

  constructor(options: AppChangesOptions) {
    this.#options = options;
  }

  /**
   * Returns an application's record of host directories, and the nodes on which the application has used
   * those directories.
   */
  async folders(name: string, options: ChangeOptions): Promise<GetFoldersResponse> {
    // Take the application's lock even though this only reads. Doing so fetches the records that the previous
    // change has written on another node.
    const lock = await this.#options.locks.take(name, { action: `deploy "${name}"`, ...options });
    await using _lock = releasing(lock);
    const uses = this.#options.folders.uses().filter(({ owner }) => owner === name);
    const directories = new AppDirectories(this.#options).of(name);
    const { store, nodeId, nodeName } = this.#options;
    const isDeployed = store.record(name)?.isRemoving === false;
    const present = isDeployed
      ? servicesOf(currentOf(name, { ...this.#options, action: `deploy "${name}"` })!)
      : [];
    return create(GetFoldersResponseSchema, {
      node: nodeName,
      nodeId,
      isDeployed,
      featureLevel: FEATURE_LEVEL,
      folders: { ...directories, updatedImages: withPresentImages(directories.updatedImages, present) },
      hasHome: this.#options.volumeRecords.homes.assigned(name) !== undefined,
      homes: uses.map(({ nodeName, paths }) => ({ node: nodeName, paths })),
    });
  }

  /**
   * Makes a directory on this node the project directory of an application. If the application has a home
   * node, this node becomes the new one. Throws `denied` if the caller uses a token instead of being root on
   * this node.
   */
  async takeHome(name: string, folder: string, options: ChangeOptions): Promise<void> {
    const { nodeId, nodeName: node, nowMs, volumeRecords: { homes } } = this.#options;
    const action = `check out "${name}"`;
    await this.#recordForRoot(name, { action, ...options }, async (directories) => {
      const before = homes.assigned(name);
      await homes.assign(name, before && homeNodeAt(before, { node, nodeId, nowMs: nowMs() }));
      return withHome(directories, { node, nodeId, folder });
    });
  }

  /**
   * Records whether root is about to grant host paths to the application `name`, so that clients with an API
   * token cannot gain access to them. Implements `AppService.ReservePaths`.
   */
  async reservePaths(
    name: string,
    { isReserved, ...options }: ChangeOptions & { isReserved: boolean },
  ): Promise<void> {
    const action = `deploy "${name}"`;
    await this.#recordForRoot(
      name,
      { action, ...options },
      (directories) => ({ ...directories, hasReservedPaths: isReserved }),
    );
  }

  async #recordForRoot(
    name: string,
    options: ChangeOptions & { action: string },
    next: (directories: Directories) => Directories | Promise<Directories>,
  ): Promise<void> {
    const { store, locks, nodeId } = this.#options;
    requireRoot(options.client, options.action);
    await using _lock = releasing(await locks.take(name, options), nodeId);
    await store.directories.put(name, await next(store.directories.get(name)));
  }
}
