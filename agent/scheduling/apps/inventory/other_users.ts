import { create } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ManagedDirectory } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { isNamedAfter, isSystemPath, isWithin } from "../../../../runtime/volumes/names.ts";
import { requestedSecrets } from "../../../cluster/secrets/requested_secrets.ts";
import type { ClusterCore } from "../../../cluster/state/core/cluster_core.ts";
import { dataPaths, namedNode, overlaps } from "../../../spec/folders.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { owningApplication } from "../../../spec/replica_name.ts";
import type { Schedule } from "../../cron/schedule_records.ts";
import type { AppStore } from "../app_store.ts";
import { variantsOf } from "../app_volumes.ts";

export interface UserSources {
  store: Pick<AppStore, "names" | "allFolders" | "releases">;
  core: Pick<ClusterCore, "list">;
}

/** What one application, workload or schedule uses. */
interface Use {
  /** For messages, such as `application "wiki"`. */
  user: string;
  volumes: readonly string[];
  secrets: readonly string[];
  /** Sources of bind mounts. `node` is the name of their node, and is absent if any node may run the user. */
  hostPaths: readonly { node?: string; path: string; mayHaveData: boolean }[];
}

/** Finds everybody but one application who uses a volume or a secret. Applications count also while they are down. */
export class OtherUsers {
  readonly #uses: Use[];

  /** `schedules` are those that do not belong to the application. */
  constructor(
    application: string,
    { store, core, schedules }: UserSources & { schedules: readonly Schedule[] },
  ) {
    const deployed = [...store.names].filter((name) => name !== application).flatMap((name) =>
      store.releases(name).flatMap(variantsOf).map(({ template }) =>
        useOf(`application "${name}"`, template!)
      )
    );
    const recorded = [...store.allFolders()].filter(([name]) => name !== application).map((
      [name, { claims, home, rootMounts, mounts }],
    ): Use => {
      const all = [...rootMounts, ...mounts].map(({ mount }) => mount!);
      const use = useOf(`application "${name}"`, create(VmSpawnRequestSchema, { mounts: all }), home?.node);
      return { ...use, volumes: [...use.volumes, ...claims?.volumes ?? []], secrets: claims?.secrets ?? [] };
    });
    const workloads = core.list().flatMap(({ nodeName, workload: { id, sourceRequest: request } }) => {
      const owner = request && owningApplication(request);
      if (request === undefined || owner === application || isScheduledRunOf(application, request)) return [];
      return useOf(owner ? `application "${owner}"` : `workload "${request.name || id}"`, request, nodeName);
    });
    const scheduled = schedules.map(({ id, request }) => useOf(`schedule "${request.name || id}"`, request));
    this.#uses = [...deployed, ...recorded, ...workloads, ...scheduled];
  }

  /** Returns who mounts a volume: by its name, or through one of the managed directories at which it is mounted. */
  ofVolume(name: string, directories: readonly ManagedDirectory[]): string[] {
    const bindsIt = ({ node, path, mayHaveData }: Use["hostPaths"][number]) =>
      directories.some((directory) =>
        (node === undefined || node === directory.node!.name) &&
        // A monitor that reads all of /srv does not depend on a project there.
        (mayHaveData ? overlaps(path, directory.path) : isWithin(path, directory.path))
      );
    return this.#users(({ volumes, hostPaths }) => volumes.includes(name) || hostPaths.some(bindsIt));
  }

  ofSecret(name: string): string[] {
    return this.#users(({ secrets }) => secrets.includes(name));
  }

  #users(isUser: (use: Use) => boolean): string[] {
    return [...new Set(this.#uses.filter(isUser).map(({ user }) => user))].sort();
  }
}

/** Reports whether a schedule belongs to an application: it uses volumes, networks or secrets, and all of them are named after that application. */
export function isScheduleOf(application: string, request: VmSpawnRequest): boolean {
  const used = [...requestedVolumes(request), ...request.networks, ...requestedSecrets(request)];
  return used.length > 0 && used.every((name) => isNamedAfter(application, name));
}

/** Reports whether a workload was started by a schedule of an application. The schedule need not exist any more. */
export function isScheduledRunOf(application: string, request: VmSpawnRequest): boolean {
  return Boolean(request.job?.scheduleId) && isScheduleOf(application, request);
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
