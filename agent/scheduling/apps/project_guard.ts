import { existsSync } from "node:fs";
import { create } from "@bufbuild/protobuf";
import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppFolders,
  type Application,
  type Service,
  ServiceMountSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { isPublicPath, isWithin } from "../../../runtime/volumes/names.ts";
import { hasRole, isRoot, type Principal } from "../../rpc/principal.ts";
import { namedNode, overlaps } from "../../spec/folders.ts";
import { mountName } from "../../spec/mount_sources.ts";
import {
  controlsProject,
  homeProblem,
  type HomeRequest,
  isOfProject,
  projectMounts,
  realPathOf,
} from "../../spec/project_home.ts";
import type { AppStore } from "./app_store.ts";
import { refusal } from "./check_application.ts";

export interface ProjectGuardOptions {
  nodeId: string;
  nodeName: string;
  store: Pick<AppStore, "allFolders" | "folders" | "record">;
}

/** A change of an application. */
interface Asking {
  /** Its record, as it counts now. */
  folders: AppFolders;
  /** Absent if the cluster acts by itself. */
  client?: Principal;
  action: string;
}

/**
 * Keeps tokens out of the projects whose files root runs, and out of covered folders. Paths are compared by their text, whatever their
 * node is. See docs/trust.md.
 */
export class ProjectGuard {
  readonly #options: ProjectGuardOptions;

  constructor(options: ProjectGuardOptions) {
    this.#options = options;
  }

  /** Throws `precondition` unless a deployment or job comes from the application's home, or root may leave that. */
  requireHome(
    { name, services, home, sources, trustsTokens }: Application,
    { folders, client, action, only, isJob }: Asking & Pick<HomeRequest, "only" | "isJob">,
  ): void {
    const { store, nodeId } = this.#options;
    const problem = homeProblem(folders, {
      application: name,
      isRoot: isTrusted(client),
      from: home && { ...home, nodeId },
      services,
      only,
      isJob,
      choices: sources?.choices ?? [],
      isDeployed: store.record(name) !== undefined,
      exists: existsSync,
    });
    if (problem !== undefined) throw refusal(action, "precondition", problem);
    if (home !== undefined || trustsTokens !== undefined) requireRoot(client, action);
  }

  /** Returns the record after a deployment. `services` are all that the application then has, with their final mounts. */
  afterDeploy(
    { home: from, trustsTokens }: Application,
    { folders, client, action, services, isChosen }: Asking & {
      services: readonly Service[];
      isChosen: (service: string) => boolean;
    },
  ): AppFolders {
    if (!isTrusted(client)) {
      this.checkMounts(services, { folders, action });
      return folders;
    }
    const { nodeId, nodeName } = this.#options;
    const others = services.filter(({ name }) => !isChosen(name));
    const rootMounts = [
      ...folders.rootMounts.filter(({ service }) => others.some(({ name }) => name === service)),
      ...services.filter(({ name }) => isChosen(name)).flatMap(({ name, template }) =>
        template!.mounts.filter((mount) => isOfNode(mount, folders))
          .map((mount) => create(ServiceMountSchema, { service: name, mount }))
      ),
    ];
    const next = {
      ...folders,
      rootMounts,
      home: from?.folder ? { ...from, node: nodeName, nodeId } : undefined,
      hadRealPaths: folders.hadRealPaths || (from !== undefined && rootMounts.length > 0),
      trustsTokens: trustsTokens ?? folders.trustsTokens,
    };
    const isUsed = projectMounts(next).length > 0 ||
      folders.volumes.some(({ path }) => next.home !== undefined && isWithin(path, next.home.folder));
    const result = isUsed ? next : { ...next, home: undefined };
    // A token may have deployed them before, to wait for the folder.
    this.checkMounts(others, { folders: { ...result, hadRealPaths: false }, action });
    return result;
  }

  /** Returns the record after a job with these final mounts. Root may have allowed the application further paths for it. */
  afterJob(
    { home }: Application,
    { folders, client, action, services }: Asking & { services: readonly Service[] },
  ): AppFolders {
    const { mounts } = services[0].template!;
    if (!isTrusted(client)) this.checkMounts(services, { folders, action });
    this.checkRole({ mounts }, { folders, client });
    const hasRealPaths = home !== undefined && mounts.some((mount) => isOfNode(mount, folders));
    return { ...folders, hadRealPaths: folders.hadRealPaths || hasRealPaths };
  }

  /** Throws if earlier services would leave the data at the home behind, or would give a token more than root's deployment mounts. */
  checkRollback(services: readonly Service[], { folders, client, action }: Asking): void {
    for (const { service, mount } of projectMounts(folders)) {
      const template = services.find(({ name }) => name === service)?.template;
      const earlier = template?.mounts.find(({ target }) => target === mount!.target);
      if (earlier === undefined) continue;
      const { folder, node, nodeId } = folders.home!;
      if (isOfProject(earlier, folders) && [node, nodeId].includes(namedNode(template!) ?? node)) continue;
      const name = mountName({ service, target: earlier.target });
      throw refusal(
        action,
        "precondition",
        `${name} would no longer have its files in ${folder} on ${node}; edit the Compose file there, and run "hypercore up"`,
      );
    }
    if (!isTrusted(client)) this.checkMounts(services, { folders, action });
  }

  /** Throws `denied` if services that root has not chosen mount more than the same services of root's latest deployment. */
  checkMounts(services: readonly Service[], { folders, action }: Omit<Asking, "client">): void {
    const all = [folders, ...this.#all()];
    for (const { name, template } of services) {
      const granted = folders.rootMounts.filter(({ service }) => service === name).map(({ mount }) => mount!);
      const excess = template!.mounts.find((mount) =>
        // Any other path could be a link to one that is still allowed.
        (reachesProject(mount, all) || (folders.hadRealPaths && isOfNode(mount, folders))) &&
        !granted.some((each) => isGrantedBy(mount, { granted: each, folders }))
      );
      if (excess === undefined) continue;
      const subject = mountName({ service: name, target: excess.target });
      throw refusal(
        action,
        "denied",
        `${subject} mounts more of a node's files than root's latest deployment; deploy that service as root on the node`,
      );
    }
  }

  /** Throws `denied` if a token's workload or schedule, which belongs to no application, mounts anything of a project. */
  checkSpawn({ mounts }: Pick<VmSpawnRequest, "mounts">, client: Principal | undefined): void {
    const all = isTrusted(client) || mounts.length === 0 ? [] : this.#all();
    const found = mounts.find((mount) => reachesProject(mount, all));
    if (found === undefined) return;
    throw refusal(
      `mount "${found.source.slice(0, 256)}"`,
      "denied",
      "it has files of a project, which no token can mount; run this as root on the node",
    );
  }

  /** Throws `denied` if a client that is no administrator chooses what a service runs whose mounts count as a host privilege. */
  checkRole(
    { mounts }: Pick<VmSpawnRequest, "mounts">,
    { folders, client }: Omit<Asking, "action">,
  ): void {
    if (client === undefined || hasRole(client, "admin") || folders.trustsTokens) return;
    const all = [folders, ...this.#all()];
    const found = mounts.find((mount) => {
      if (mount.readOnly || !isOfNode(mount, folders)) return false;
      if (mount.type === "bind") return folders.hadRealPaths || reachesProject(mount, all);
      return all.some(({ home }) => home !== undefined && controlsProject(realPathOf(mount, folders)!, home));
    });
    if (found === undefined) return;
    throw new RuntimeError(
      "denied",
      `Cannot use a service that writes to its node's files at ${found.target}: that counts as a host privilege; ` +
        'use a token with the role admin, or have root run "hypercore up --trust-tokens"',
    );
  }

  /** Throws `denied` if a client may not reach into an existing workload, or change its image, because of what that mounts. */
  checkEntry(request: VmSpawnRequest, client: Principal | undefined): void {
    if (client === undefined || hasRole(client, "admin")) return;
    const application = request.replica?.application ?? request.job?.application;
    if (!application) return this.checkSpawn(request, client);
    const folders = this.#options.store.folders(application);
    this.checkRole(request, { folders, client });
    const all = this.#all();
    // Root's job can mount anything, and so can a replica that root has rolled back.
    const further = request.mounts.filter((mount) =>
      reachesProject(mount, all) &&
      !folders.rootMounts.some((each) => isGrantedBy(mount, { granted: each.mount!, folders }))
    );
    this.checkSpawn({ mounts: further }, client);
  }

  #all(): AppFolders[] {
    return [...this.#options.store.allFolders().values()];
  }
}

/** Throws `denied` unless a client is root on this node. */
export function requireRoot(client: Principal | undefined, action: string): void {
  if (!isTrusted(client)) throw refusal(action, "denied", "only root on the node can do that, and no token");
}

function isTrusted(client: Principal | undefined): boolean {
  return client === undefined || isRoot(client);
}

/** Reports whether a mount is in one of the covered folders, or is a path of the node that not every workload may mount. */
function isOfNode(mount: Mount, folders: AppFolders): boolean {
  const path = realPathOf(mount, folders);
  return path !== undefined && !isPublicPath(path);
}

/** Reports whether a mount is at, in or around the project or a covered folder of one of these applications. */
function reachesProject(mount: Mount, all: readonly AppFolders[]): boolean {
  return all.some((folders) => {
    const path = realPathOf(mount, folders);
    if (path === undefined) return false;
    const guarded = folders.volumes.map(({ path }) => path).concat(folders.home?.folder ?? []);
    return mount.type === "volume" || guarded.some((each) => overlaps(path, each));
  });
}

/** Reports whether a mount gives no more than another one. A path inside that could be one that the deployment hides. */
function isGrantedBy(mount: Mount, { granted, folders }: { granted: Mount; folders: AppFolders }): boolean {
  const path = realPathOf(mount, folders);
  return path !== undefined && path === realPathOf(granted, folders) && (mount.readOnly || !granted.readOnly);
}
