import { existsSync } from "node:fs";
import { create } from "@bufbuild/protobuf";
import {
  type AppFolders,
  type Application,
  type Service,
  ServiceMountSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { isRoot, type Principal } from "../../rpc/principal.ts";
import { namedNode } from "../../spec/directories.ts";
import { hiddenPaths } from "../../spec/home/hidden_paths.ts";
import { mountName } from "../../spec/home/mount_sources.ts";
import {
  homeProblem,
  type HomeRequest,
  isOfProject,
  limitsTokens,
  projectMounts,
} from "../../spec/home/project_home.ts";
import type { AppStore } from "../store/app_store.ts";
import { requireRoot } from "../validation/token_changes.ts";
import { checkMountRole, checkMounts, isOfNode } from "../validation/token_mounts.ts";
import { identityAfter } from "./project_identity.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface ProjectGuardOptions {
  nodeId: string;
  nodeName: string;
  store: Pick<AppStore, "directories" | "record">;
}

/** The context in which a change of an application is checked. */
interface Asking {
  /** The application's current record of host directories. */
  folders: AppFolders;
  /** The client that requests the change. Absent if the cluster makes the change on its own. */
  client?: Principal;
  action: string;
}

/**
 * Ties an application to the project directory from which root deployed it, and records what root's services
 * mount. Callers must hold the application's lock.
 */
export class ProjectGuard {
  readonly #options: ProjectGuardOptions;

  constructor(options: ProjectGuardOptions) {
    this.#options = options;
  }

  /**
   * Throws `precondition` if root's deployment or job does not come from the application's project directory,
   * unless root may switch directories. Throws `denied` if a token sets a field that only root may set.
   */
  requireHome(
    { name, services, home, sources, trustsTokens, folders: given }: Application,
    { folders, client, action, kept, isJob }: Asking & Pick<HomeRequest, "kept" | "isJob">,
  ): void {
    const { store, nodeId } = this.#options;
    const problem = homeProblem(folders, {
      application: name,
      from: home && { ...home, nodeId },
      services,
      kept,
      isJob,
      choices: sources?.choices ?? [],
      isDeployed: store.record(name) !== undefined,
      exists: existsSync,
    });
    if (problem !== undefined) throw cannot(action, "precondition", problem);
    const readsPaths = services.some(({ sentMounts }) => sentMounts.length > 0);
    if (home !== undefined || trustsTokens !== undefined || given?.volumes.length || readsPaths) {
      requireRoot(client, action);
    }
    // Reject a directory that was checked out for another application. Deploying under the directory's
    // default name would start a second application without the data.
    for (const [owner, other] of folders.home === undefined ? store.directories.all() : []) {
      const isHere = other.home?.nodeId === nodeId && other.home.folder === home?.folder;
      if (isHere && other.rootMounts.some(({ leftAt }) => leftAt !== "")) {
        throw cannot(
          action,
          "precondition",
          `this is the new project directory of "${owner}"; add ${commandLine`-p ${owner}`}`,
        );
      }
    }
  }

  /**
   * Returns the updated record of an application's host directories and bind mounts, as it is stored for a
   * deployment. `services` lists all services that the application will have, with their final mounts.
   */
  afterDeploy(
    application: Application,
    { folders, client, action, services, isChosen }: Asking & {
      services: readonly Service[];
      isChosen: (service: string) => boolean;
    },
  ): AppFolders {
    const { home: from, trustsTokens, wantsCopies } = application;
    const identity = identityAfter(application, { before: folders.identity, services, action });
    if (!isRoot(client)) return { ...folders, wantsCopies, identity };
    const { nodeId, nodeName } = this.#options;
    const rootMounts = nodeMounts(services, { folders, isChosen });
    // `readPaths` lists the host paths that the CLI has read for the deployment. If only some services are
    // deployed, keep the paths from earlier deployments, because the CLI may not have read the files of the
    // other services.
    const earlier = services.every(({ name }) => isChosen(name)) ? [] : folders.home?.readPaths ?? [];
    const readPaths = [...new Set([...earlier, ...from?.readPaths ?? []])].sort();
    const next = {
      ...folders,
      rootMounts,
      wantsCopies,
      identity,
      home: from?.folder ? { ...from, node: nodeName, nodeId, readPaths } : undefined,
      hadRealPaths: folders.hadRealPaths || (from !== undefined && rootMounts.length > 0),
      hasReservedPaths: limitsTokens(folders) || rootMounts.length > 0,
      trustsTokens: trustsTokens ?? folders.trustsTokens,
    };
    const isUsed = projectMounts(next).length > 0 ||
      folders.volumes.some(({ path }) => next.home !== undefined && isWithin(path, next.home.folder));
    const result = isUsed ? next : { ...next, home: undefined };
    // Find the services outside this deployment whose mounts the root user has never approved, and check them
    // too. Before root first bind-mounted a host path, a client with an API token could add a service that
    // mounts the project directory. If such a service has no replicas, it can also outlast root's jobs and
    // failed rollouts.
    const isUnknown = ({ name, isDisabled }: Service) =>
      !folders.hadRealPaths || (isDisabled && folders.rootMounts.every(({ service }) => service !== name));
    const unchecked = services.filter((each) => !isChosen(each.name) && isUnknown(each));
    checkMounts(unchecked, {
      ...this.#options,
      folders: { ...result, rootMounts: folders.rootMounts },
      action,
    });
    return result;
  }

  /**
   * Checks the final mounts of a job, and returns the application's updated record of host directories. Root
   * may have allowed the application additional paths for this job.
   */
  afterJob(
    { home }: Application,
    { folders, client, action, services }: Asking & { services: readonly Service[] },
  ): AppFolders {
    const { mounts } = services[0].template;
    if (!isRoot(client)) checkMounts(services, { ...this.#options, folders, action });
    checkMountRole({ mounts }, { ...this.#options, folders, client });
    const hasBindMounts = home !== undefined && mounts.some((mount) => isOfNode(mount, folders));
    return { ...folders, hadRealPaths: folders.hadRealPaths || hasBindMounts };
  }

  /**
   * Returns the application's record of its host directories as it will be after a rollback. Throws
   * `precondition` if a service that now keeps its files in the project directory would mount them from
   * elsewhere after the rollback.
   */
  afterRollback(services: readonly Service[], { folders, client, action }: Asking): AppFolders {
    for (const { service, mount } of projectMounts(folders)) {
      const template = services.find(({ name }) => name === service)?.template;
      const earlier = template?.mounts.find(({ target }) => target === mount!.target);
      if (earlier === undefined) continue;
      const { folder, node, nodeId } = folders.home!;
      if (isOfProject(earlier, folders) && [node, nodeId].includes(namedNode(template!) ?? node)) continue;
      const name = mountName({ service, target: earlier.target });
      throw cannot(
        action,
        "precondition",
        `${name} would no longer have its files in ${folder} on ${node}; edit the Compose file there, and run "hypercore up"`,
      );
    }
    if (!isRoot(client)) return folders;
    return {
      ...folders,
      rootMounts: nodeMounts(services, { folders, isChosen: () => false }),
      hasReservedPaths: limitsTokens(folders),
    };
  }
}

/**
 * Returns the mounts of host paths that root has deployed for these services, as the new value of
 * `AppFolders.root_mounts`. The mounts that `hypercore checkout` recorded for a service are kept until that
 * service is deployed.
 */
function nodeMounts(
  services: readonly Service[],
  { folders, isChosen }: { folders: AppFolders; isChosen: (service: string) => boolean },
): AppFolders["rootMounts"] {
  return services.flatMap(({ name: service, template }) => {
    const before = folders.rootMounts.filter((each) => each.service === service);
    if (!isChosen(service) && before.some(({ leftAt }) => leftAt !== "")) return before;
    return template.mounts.filter((mount) => isOfNode(mount, folders))
      .map((mount) =>
        create(ServiceMountSchema, {
          service,
          mount,
          hiddenPaths: hiddenPaths(mount, { request: template, folders }),
        })
      );
  });
}
