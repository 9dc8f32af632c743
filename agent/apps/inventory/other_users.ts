import { create } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { InventoryVolume, ManagedDirectory } from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { isNamedAfter, isSystemPath, ownerByName, setAsideFrom } from "../../../runtime/volumes/names.ts";
import { requestedSecrets } from "../../cluster/secrets/requested_secrets.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { dataPaths, namedNode, overlaps } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import type { Schedule } from "../../scheduling/cron/schedule_records.ts";
import type { AppStore } from "../store/app_store.ts";
import { variantsOf } from "../volumes/app_volumes.ts";
import type { StoredDirectories } from "../store/directories.ts";

export interface UserSources {
  store: Pick<AppStore, "names" | "releases"> & { directories: Pick<StoredDirectories, "all"> };
  core: Pick<ClusterCore, "list">;
}

/** The volumes, secrets and host paths that one application, workload or schedule uses. */
interface Use {
  /** Describes the application, workload or schedule in messages, such as `application "wiki"`. */
  user: string;
  /** The application that the workload or schedule belongs to, if any. */
  owner?: string;
  /** Names or ids of volumes. */
  volumes: readonly string[];
  secrets: readonly string[];
  /**
   * The sources of bind mounts, and the project directory. `node` is the name or id of the path's node, and
   * is absent if it could be any node.
   */
  hostPaths: readonly { node?: string; path: string; mayHaveData: boolean }[];
}

/**
 * Finds the users of a volume or secret other than a given application. Applications that are down count as
 * users too.
 */
export class OtherUsers {
  readonly #uses: Use[];
  readonly #byVolume = new Map<string, Use[]>();

  constructor({ store, core, schedules }: UserSources & { schedules: readonly Schedule[] }) {
    const deployed = [...store.names].flatMap((name) =>
      store.releases(name).flatMap(variantsOf).map(({ template }) => ({
        ...useOf(`application "${name}"`, template),
        owner: name,
      }))
    );
    const records = store.directories.all();
    const recorded = [...records].map(([name, directories]) => recordedUse(name, directories));
    const ownerOfSchedule = (request: VmSpawnRequest) => {
      const application = ownerByName(namesUsedBy(request).at(0) ?? "");
      const externalVolumes = records.get(application)?.claims?.externalVolumes ?? [];
      return isScheduleOf(request, { application, externalVolumes }) ? application : undefined;
    };
    const workloads = core.list().flatMap(({ nodeName, workload: { id, sourceRequest: request } }) => {
      if (request === undefined) return [];
      const application = owningApplication(request);
      const user = application ? `application "${application}"` : `workload "${request.name || id}"`;
      const owner = request.job?.scheduleId ? application ?? ownerOfSchedule(request) : application;
      return { ...useOf(user, request, nodeName), owner };
    });
    const scheduled = schedules.map(({ id, request }) => ({
      ...useOf(`schedule "${request.name || id}"`, request),
      owner: ownerOfSchedule(request),
    }));
    this.#uses = [...deployed, ...recorded, ...workloads, ...scheduled];
    for (const use of this.#uses) {
      for (const volume of use.volumes) {
        this.#byVolume.getOrInsert(volume, []).push(use);
      }
    }
  }

  /**
   * Returns the other users that mount a volume, either by name or through one of its managed directories.
   * Set-aside data counts as used by the users of the volume that it came from.
   */
  ofVolume(
    { id, name }: Pick<InventoryVolume, "id" | "name">,
    { except, directories }: { except: string; directories: readonly ManagedDirectory[] },
  ): string[] {
    const byName = [id, name, setAsideFrom(name) ?? ""].flatMap((key) => this.#byVolume.get(key) ?? []);
    const byPath = directories.flatMap((directory) =>
      this.#uses.filter(({ hostPaths }) => hostPaths.some((each) => dependsOn(each, directory)))
    );
    return usersOf([...byName, ...byPath], except);
  }

  /** Returns the names and ids of all volumes that are used by anyone other than the application `except`. */
  volumes({ except }: { except: string }): string[] {
    return [...this.#byVolume].filter(([, uses]) => usersOf(uses, except).length > 0).map(([key]) => key);
  }

  ofSecret(name: string, { except }: { except: string }): string[] {
    return usersOf(this.#uses.filter(({ secrets }) => secrets.includes(name)), except);
  }
}

/**
 * Reports whether a schedule, or a job that it has started, belongs to an application: it uses volumes, networks or secrets, all of them
 * are named after the application, and none is an external volume.
 */
export function isScheduleOf(
  request: VmSpawnRequest,
  { application, externalVolumes }: { application: string; externalVolumes: readonly string[] },
): boolean {
  const used = namesUsedBy(request);
  return used.length > 0 &&
    used.every((name) => isNamedAfter(application, name) && !externalVolumes.includes(name));
}

function namesUsedBy(request: VmSpawnRequest): string[] {
  return [...requestedVolumes(request), ...request.networks, ...requestedSecrets(request)];
}

function usersOf(uses: readonly Use[], except: string): string[] {
  return [...new Set(uses.filter(({ owner }) => owner !== except).map(({ user }) => user))].sort();
}

function dependsOn(
  { node, path, mayHaveData }: Use["hostPaths"][number],
  directory: ManagedDirectory,
): boolean {
  if (node !== undefined && node !== directory.node!.name && node !== directory.node!.id) return false;
  // Mounting a parent of the managed directory read-only is not a dependency on it. For example, a monitor
  // that reads all of /srv does not depend on a project in /srv.
  return overlaps(path, directory.path) && (mayHaveData || isWithin(path, directory.path));
}

/**
 * Returns the volumes, secrets and host paths that an application uses according to its record of host
 * directories, which still exists when the application is down.
 */
function recordedUse(name: string, { claims, home, rootMounts, mounts, keptBackup }: AppFolders): Use {
  const all = [...rootMounts, ...mounts].map(({ mount }) => mount!);
  const use = useOf(`application "${name}"`, create(VmSpawnRequestSchema, { mounts: all }), home?.node);
  const project = home === undefined ? [] : [{ node: home.node, path: home.folder, mayHaveData: false }];
  return {
    user: use.user,
    owner: name,
    // Include the ids of the backed-up volumes. For an application that version 0.4.0 took down, they are the
    // only record of which volumes it used.
    volumes: [...use.volumes, ...claims?.volumes ?? [], ...keptBackup?.volumeIds ?? []],
    secrets: claims?.secrets ?? [],
    hostPaths: [...use.hostPaths, ...project],
  };
}

function useOf(user: string, request: VmSpawnRequest, node?: string): Use {
  const data = dataPaths(request);
  const hostPaths = request.mounts.filter(({ type, source }) => type === "bind" && !isSystemPath(source))
    .map(({ source }) => ({
      node: node ?? namedNode(request),
      path: source,
      mayHaveData: data.includes(source),
    }));
  return { user, volumes: requestedVolumes(request), secrets: requestedSecrets(request), hostPaths };
}
