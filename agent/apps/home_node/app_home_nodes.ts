import { create } from "@bufbuild/protobuf";
import {
  type AppHome,
  AppHomeSchema,
  type HomeFolder,
  type HomeGroup,
  type SharedFolder,
  SharedFolderSchema,
  type SharedVolume,
  SharedVolumeSchema,
} from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { namedNode, overlaps } from "../../spec/directories.ts";
import type { Home } from "../../storage/volumes/home_node_records.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { checkoutCommand } from "../../spec/advice.ts";
import { AppDirectories, type AppDirectoriesOptions } from "../managed_directories/app_directories.ts";
import type { AppStore } from "../store/app_store.ts";

export interface AppHomeNodesOptions {
  store: AppDirectoriesOptions["store"] & Pick<AppStore, "groupWith" | "directories" | "servesWith">;
  core: Pick<ClusterCore, "unreachable">;
  volumeRecords: Pick<VolumeRecords, "homes" | "holders">;
  /**
   * Returns whether a managed directory on this node is unavailable, because its volume is not mounted there.
   * Always false unless this node is the application's home node, which has the project directory. This is
   * checked locally, because the cluster's records lag by seconds.
   */
  isCutOff?(path: string, home: Home): boolean;
}

/**
 * Tells users where the files of managed directories are, and when services will fail back to their home
 * node. Also works for applications that have been removed.
 */
export class AppHomeNodes {
  readonly #options: AppHomeNodesOptions;

  constructor(options: AppHomeNodesOptions) {
    this.#options = options;
  }

  /**
   * Returns the node that has an application's managed directories (its home node), and the state of each
   * directory. Returns undefined if the application has no managed directories.
   */
  of(application: string): AppHome | undefined {
    const { volumeRecords } = this.#options;
    const home = volumeRecords.homes.nodeOf(application);
    if (home === undefined) return undefined;
    const { node, nodeId, isLost } = home;
    const folders = home.folders.map((folder) => ({
      folder,
      holder: volumeRecords.holders(folder.volume).at(0)?.nodeName,
      absence: this.#absence(folder, home),
    })).filter(({ holder }) => holder !== undefined || !isLost);
    return folders.length === 0 ? undefined : create(AppHomeSchema, { node, nodeId, isLost, folders });
  }

  /**
   * Returns a message for each group of services that runs away from its reachable home node, saying when the
   * group will fail back. Groups with a managed directory are left out.
   */
  absences(application: string): string[] {
    const { core, volumeRecords: { homes } } = this.#options;
    const home = homes.nodeOf(application);
    if (home === undefined || home.isLost || core.unreachable([home.nodeId]).length > 0) return [];
    return home.groups.filter(({ isAway, isCovered }) => isAway && !isCovered).map((group) => {
      const failbackAdvice =
        `"${commandLine`hypercore move ${application}/${group.name} --to ${home.node}`}"`;
      const time = homes.isMovedAway({ home, group })
        ? `with ${failbackAdvice}`
        : returnText(group, failbackAdvice);
      return `${application}/${group.name} moves back to its home node ${home.node} ${time}`;
    });
  }

  /**
   * Returns the `checkout` command, in quotes, that makes a node the application's home node with the
   * project's current path.
   */
  checkoutCommand(application: string): string {
    return checkoutCommand(application, this.#options.store.directories.get(application).home);
  }

  /** Returns the managed directories of all other applications. */
  sharedWith(application: string): SharedFolder[] {
    const { store, volumeRecords: { homes } } = this.#options;
    const binds = store.releases(application).flatMap(({ service }) =>
      service.template.mounts.filter(({ type, pinned }) => type === "bind" && pinned)
        .map((mount) => ({ service: service.name, mount, node: namedNode(service.template) }))
    );
    return homes.all().filter((home) => home.application !== application && !home.isLost).flatMap(
      ({ application, node, folders }) =>
        folders.map(({ path }) => {
          const mounts = binds.filter((bind) => bind.node !== undefined && overlaps(bind.mount.source, path));
          return create(SharedFolderSchema, { application, node, path, mounts });
        }),
    );
  }

  /**
   * Returns the volumes that were shared between projects in Docker, and that now belong to applications
   * other than `asking`.
   */
  volumesSharedWith(asking: string): SharedVolume[] {
    const { store, volumeRecords: { homes } } = this.#options;
    return [...store.directories.all()].flatMap(([application, stored]) => {
      if (application === asking || !stored.origins.some(({ isShared }) => isShared)) return [];
      const { origins, outdated } = new AppDirectories(this.#options).of(application);
      return origins.filter((each) => each.isShared && !each.isIncomplete).map(({ volume, dockerVolume }) =>
        create(SharedVolumeSchema, {
          application,
          volume,
          dockerVolume,
          path: homes.ofVolumes([volume])?.folders.find((each) => each.volume === volume)?.path,
          isUsed: store.servesWith(application, { volume }),
          isOutdated: Object.hasOwn(outdated, volume),
        })
      );
    });
  }

  /**
   * Returns why a managed directory's files are unavailable on the application's home node, which has the
   * project directory. Returns "" if they are available. See `HomeFolderState.absence`.
   */
  #absence({ path, volume, problem }: HomeFolder, home: Home): string {
    const { core, volumeRecords } = this.#options;
    const primary = volumeRecords.holders(volume).at(0);
    if (primary === undefined) return `its volume ${volume} no longer exists`;
    const place = `its files are on ${primary.nodeName}`;
    if (home.isLost) {
      return `${home.node} is lost, and ${place}; to choose a new home node, run ${
        this.checkoutCommand(home.application)
      } as root on a node`;
    }
    const isDown = core.unreachable([home.nodeId]).length > 0;
    if (primary.nodeId === home.nodeId) {
      if (isDown) return `${home.node} is unreachable`;
      return problem ||
        (this.#options.isCutOff?.(path, home) ? "its volume is not mounted at that path" : "");
    }
    const group = home.groups.find(({ volumes }) => volumes.includes(volume));
    const failbackAdvice = this.#failbackAdvice(volume, home);
    if (group !== undefined && volumeRecords.homes.isMovedAway({ home, group })) {
      return `${place} after a move, and come back with ${failbackAdvice}`;
    }
    if (isDown) return `${place}, where the services can use them, until ${home.node} is back`;
    return `${place}, and come back ${returnText(group, failbackAdvice)}`;
  }

  #failbackAdvice(volume: string, { application, node }: Home): string {
    const service = this.#options.store.groupWith(application, volume)?.services.at(-1);
    return service === undefined
      ? `${this.checkoutCommand(application)} as root on ${node}`
      : `"${commandLine`hypercore move ${application}/${service.name}.1 --to ${node}`}"`;
  }
}

function returnText(group: HomeGroup | undefined, failbackAdvice: string): string {
  const { awaited, returnsAtMs, failure } = group ?? {};
  const minutes = Math.ceil(((returnsAtMs ?? 0) - Date.now()) / 60_000);
  const time = minutes > 0
    ? `in about ${minutes} min, or at once with ${failbackAdvice}`
    : returnsAtMs
    ? "now"
    : "automatically";
  return (awaited ? `after ${awaited}` : time) +
    (failure ? `; the last attempt has failed: ${failure}` : "");
}
