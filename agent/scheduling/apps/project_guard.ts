import { existsSync } from "node:fs";
import { create } from "@bufbuild/protobuf";
import {
  type AppFolders,
  type Application,
  type Service,
  ServiceMountSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isWithin } from "../../../runtime/volumes/names.ts";
import { isRoot, type Principal } from "../../rpc/principal.ts";
import { namedNode } from "../../spec/folders.ts";
import { mountName } from "../../spec/mount_sources.ts";
import { homeProblem, type HomeRequest, isOfProject, projectMounts } from "../../spec/project_home.ts";
import type { AppStore } from "./app_store.ts";
import { refusal } from "./check_application.ts";
import { checkMountRole, checkMounts, isOfNode } from "./token_mounts.ts";

export interface ProjectGuardOptions {
  nodeId: string;
  nodeName: string;
  store: Pick<AppStore, "allFolders" | "record">;
}

/** A change of an application. */
interface Asking {
  /** Its record, as it counts now. */
  folders: AppFolders;
  /** Absent if the cluster acts by itself. */
  client?: Principal;
  action: string;
}

/** Ties an application to the folder from which root has deployed it, and records what root mounts. Callers hold its lock. */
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
      isRoot: isRoot(client),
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
    { home: from, trustsTokens, wantsCopies }: Application,
    { folders, client, action, services, isChosen }: Asking & {
      services: readonly Service[];
      isChosen: (service: string) => boolean;
    },
  ): AppFolders {
    if (!isRoot(client)) {
      checkMounts(services, { ...this.#options, folders, action });
      return { ...folders, wantsCopies };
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
      wantsCopies,
      home: from?.folder ? { ...from, node: nodeName, nodeId } : undefined,
      hadRealPaths: folders.hadRealPaths || (from !== undefined && rootMounts.length > 0),
      trustsTokens: trustsTokens ?? folders.trustsTokens,
    };
    const isUsed = projectMounts(next).length > 0 ||
      folders.volumes.some(({ path }) => next.home !== undefined && isWithin(path, next.home.folder));
    const result = isUsed ? next : { ...next, home: undefined };
    // A token may have deployed them before, to wait for the folder.
    checkMounts(others, { ...this.#options, folders: { ...result, hadRealPaths: false }, action });
    return result;
  }

  /** Returns the record after a job with these final mounts. Root may have allowed the application further paths for it. */
  afterJob(
    { home }: Application,
    { folders, client, action, services }: Asking & { services: readonly Service[] },
  ): AppFolders {
    const { mounts } = services[0].template!;
    if (!isRoot(client)) checkMounts(services, { ...this.#options, folders, action });
    checkMountRole({ mounts }, { ...this.#options, folders, client });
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
    if (!isRoot(client)) checkMounts(services, { ...this.#options, folders, action });
  }
}

/** Throws `denied` unless a client is root on this node. */
export function requireRoot(client: Principal | undefined, action: string): void {
  if (!isRoot(client)) throw refusal(action, "denied", "only root on the node can do that, and no token");
}
