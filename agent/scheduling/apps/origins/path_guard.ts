import { posix } from "node:path";
import type { VmSpawnRequest } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { realPaths } from "../../../../runtime/volumes/node_paths.ts";
import type { PeerNetwork } from "../../../cluster/peer/network.ts";
import type { ClusterCore } from "../../../cluster/state/core/cluster_core.ts";
import { hasEnded } from "../../../cluster/state/core/instances.ts";
import { askNodes } from "../../../rpc/ask_nodes.ts";
import type { Scope } from "../../../rpc/scope.ts";
import { commonFolder, namedNode } from "../../../spec/folders.ts";
import { isPublicPath, isWithin, requestedVolumes } from "../../../spec/mounts.ts";
import { partName } from "../../../spec/volume_parts.ts";
import type { VolumeRecords } from "../../../storage/volumes/volume_records.ts";
import type { ScheduleRecords } from "../../cron/schedule_records.ts";
import { CALL_WAIT_MS } from "../../placement/offers.ts";
import { AppFolders, type AppFoldersOptions } from "../app_folders.ts";
import type { AppStore } from "../app_store.ts";
import { refusal } from "../check_application.ts";
import { type FolderUse, folderUser } from "../../placement/folder_choice.ts";
import { type Claim, claimsOf, depthIn, type Place } from "./claims.ts";
import type { Proposal } from "./mount_rules.ts";

export interface PathGuardOptions extends AppFoldersOptions {
  store: AppFoldersOptions["store"] & Pick<AppStore, "allFolders">;
  volumeRecords: Pick<VolumeRecords, "holders" | "homes">;
  core: Pick<ClusterCore, "nodes" | "list">;
  schedules: Pick<ScheduleRecords, "list">;
  /** Returns the nodes on which pinned folders were used. */
  folderUses: () => readonly FolderUse[];
  network: Pick<PeerNetwork, "peer">;
}

/** A claim that a place overlaps. See {@linkcode depthIn}. */
export type Overlap = Claim & {
  depth: number;
  /** Name of the node on which the claim's path is in place, so that a bind mount there has the live files. */
  liveOn?: string;
};

/** A path of a node that a workload or schedule mounts. */
export interface PathUser extends Place {
  /** As commands know it. */
  name: string;
  application?: string;
  isWriting: boolean;
}

/** Compares mounted paths with the origins of all applications' volumes. */
export class PathGuard {
  readonly #options: PathGuardOptions;

  constructor(options: PathGuardOptions) {
    this.#options = options;
  }

  /**
   * Checks a new workload or schedule that belongs to no application. Throws `precondition` if it mounts the original of a volume, or an
   * incomplete copy. Returns warnings about paths around originals.
   */
  async check(request: VmSpawnRequest, signal?: AbortSignal): Promise<string[]> {
    this.requireComplete(requestedVolumes(request));
    const places = this.#bindsOf(request, folderUser(request).owner);
    return (await this.overlaps(places, { signal })).flatMap((all, at) => {
      const { path } = places[at];
      const overlaps = all.filter((each) => !this.isLive(places[at], each));
      const claim = overlaps.find(({ depth, isScoped }) => depth >= 0 && !isScoped);
      if (claim === undefined) return outdatedWarning(path, { overlaps });
      throw refusal(
        `mount "${path.slice(0, 256)}"`,
        "precondition",
        claim.liveOn !== undefined
          ? `its live files are in place on ${claim.liveOn}; add --node ${claim.liveOn}`
          : `its current data is in ${ownerText(claim)}; mount it in a service of that application, ` +
            "or name another node with --node if you mean that node's folder",
      );
    });
  }

  /** Reports whether a bind mount of a place gets the current data of a claim, because that is in place on its node. */
  isLive({ node }: Place, { liveOn }: Overlap): boolean {
    if (liveOn === undefined) return false;
    return node ? node === liveOn : this.#options.core.nodes().every(({ name }) => name === liveOn);
  }

  /** Throws `precondition` if one of these volumes is an incomplete copy of any application but `own`. */
  requireComplete(volumes: readonly string[], own?: string): void {
    const find = ({ origins }: ReturnType<AppFolders["of"]>) =>
      origins.find(({ volume, isIncomplete }) => isIncomplete && volumes.includes(volume));
    for (const [application, stored] of volumes.length > 0 ? this.#options.store.allFolders() : []) {
      const found = application !== own && find(stored) &&
        find(new AppFolders(this.#options).of(application));
      if (!found) continue;
      const reason =
        "the deployment that fills it has not finished; repeat that deployment if it was interrupted";
      throw refusal(`mount volume "${found.volume}"`, "precondition", reason);
    }
  }

  /** Returns the claims that each place overlaps, the innermost of those that contain it first. `own` is the application that mounts them. */
  async overlaps(
    places: readonly Place[],
    { own, signal }: { own?: Pick<Proposal, "application" | "folders">; signal?: AbortSignal },
  ): Promise<Overlap[][]> {
    if (places.length === 0) return [];
    const folders = new AppFolders(this.#options);
    const stored = this.#options.store.allFolders();
    const application = own?.application;
    if (own !== undefined) stored.set(own.application, own.folders);
    const claims = [...stored].flatMap(([name, each]) => claimsOf(name, each));
    const found = await this.#compare(places.map((place) => ({ ...place, application })), { claims, signal });
    // Only for the owners that matter, because it decodes their revisions.
    const present = [...new Set(found.flat().map(({ application }) => application))]
      .flatMap((name) => folders.of(name).origins.map(partName));
    return found.map((all) => all.filter((claim) => present.includes(partName(claim))));
  }

  /** Returns the workloads and schedules that mount something of these claims from a node. */
  async usersOf(
    claims: readonly Claim[],
    signal?: AbortSignal,
  ): Promise<{ user: PathUser; claim: Overlap }[]> {
    if (claims.length === 0) return [];
    const { core, schedules } = this.#options;
    const running = core.list().filter(({ workload }) => workload.sourceRequest && !hasEnded(workload))
      .flatMap(({ nodeName: node, workload: { id, status, sourceRequest } }) => {
        const { replica, name } = sourceRequest!;
        return this.#bindsOf(sourceRequest!).map(({ path, isWriting }) => ({
          path,
          node,
          name: replica ? `${replica.application}/${replica.service}` : name || id,
          application: replica?.application,
          isWriting: isWriting && status !== "stopped",
        }));
      });
    const scheduled = schedules.list().flatMap(({ id, request }) =>
      this.#bindsOf(request, id).map((bind) => ({ ...bind, name: `the schedule ${request.name || id}` }))
    );
    const users: PathUser[] = [...running, ...scheduled];
    return (await this.#compare(users, { claims, signal }))
      .flatMap((found, at) => found.slice(0, 1).map((claim) => ({ user: users[at], claim })));
  }

  /** Returns the name of the node whose `path` a request means; empty if it can be any. `owner` is that of its `FolderUser`. */
  nodeOf(
    request: VmSpawnRequest,
    { path, owner }: { path: string; owner: string },
  ): string {
    const named = namedNode(request);
    if (named !== undefined) return this.#options.core.nodes().find(({ id }) => id === named)?.name ?? named;
    const homes = owner === "" ? [] : this.#options.folderUses().filter((use) => use.owner === owner);
    const nodes = new Set(
      homes.filter(({ paths }) => commonFolder(paths, [path])).map(({ nodeName }) => nodeName),
    );
    return nodes.size === 1 ? [...nodes][0] : "";
  }

  #bindsOf(request: VmSpawnRequest, owner = "") {
    return request.mounts.filter(({ type, source }) => type === "bind" && !isPublicPath(source)).map(
      (mount) => {
        const path = posix.resolve("/", mount.source);
        return { path, node: this.nodeOf(request, { path, owner }), isWriting: !mount.readOnly };
      },
    );
  }

  /** Compares paths as they are written, and as the claims' nodes resolve their links. A node that does not answer starts nothing either. */
  async #compare(
    places: readonly Place[],
    { claims, signal = new AbortController().signal }: { claims: readonly Claim[]; signal?: AbortSignal },
  ): Promise<Overlap[][]> {
    const { core, network } = this.#options;
    const resolved = new Map<string | undefined, Map<string, string>>();
    // A client has resolved those with a host.
    const pathsOn = (name: string, all: readonly Place[]) =>
      all.filter(({ path, node, host }) => path !== "" && !host && (node || name) === name).map(({ path }) =>
        path
      );
    await askNodes(core, {
      isWanted: ({ name }) => claims.some(({ node }) => node === name) && pathsOn(name, places).length > 0,
      async ask({ id, name, isSelf }) {
        const paths = [...new Set(pathsOn(name, [...places, ...claims]))];
        const real = isSelf
          ? await realPaths(paths)
          : (await network.peer(id).resolvePaths({ paths }, { signal, timeoutMs: CALL_WAIT_MS })).paths;
        resolved.set(name, new Map(paths.map((path, at) => [path, real[at]])));
      },
      signal,
    });
    const rank = ({ depth }: Overlap) => depth < 0 ? Number.MAX_SAFE_INTEGER : depth;
    return places.map((place) =>
      claims.flatMap((claim) => {
        const real = <T extends Place>(each: T) => ({
          ...each,
          path: resolved.get(claim.node)?.get(each.path) ?? each.path,
        });
        const depth = depthIn(real(claim), real(place)) ?? depthIn(claim, place);
        return depth === undefined ? [] : { ...claim, depth, liveOn: this.#homeOf(real(claim)) };
      }).sort((a, b) => rank(a) - rank(b))
    );
  }

  #homeOf({ path, volume }: Claim): string | undefined {
    const home = this.#options.volumeRecords.homes.ofVolumes([volume]);
    return home?.folders.some((each) => each.volume === volume && isWithin(path, each.path))
      ? home.node
      : undefined;
  }
}

/** Names the volume and the application of a claim, unless they are outside the scope. */
export function ownerText({ volume, application }: Claim, scope?: Scope): string {
  return scope?.covers(application) === false
    ? "a volume of another application"
    : `the volume ${volume} of the application "${application}"`;
}

/** Returns one warning that a mount has originals of volumes in it; none without `overlaps`. */
export function outdatedWarning(
  subject: string,
  { overlaps, scope }: { overlaps: readonly Overlap[]; scope?: Scope },
): string[] {
  if (overlaps.length === 0) return [];
  const [first] = overlaps;
  const others = new Set(overlaps.map(({ volume }) => volume)).size - 1;
  const part = scope?.covers(first.application) === false ? "a part of it" : first.path || first.projectPath;
  return [
    `${subject} has outdated files: the current data of ${part} is in ${ownerText(first, scope)}` +
    (others > 0 && scope === undefined ? `, and that of further paths in ${others} more` : ""),
  ];
}
