import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type GrantUser, NodeGrantService } from "../../../proto/gen/hypercore/v1/grant_pb.ts";
import {
  type AllowedPath,
  allowedPath,
  isClusterGrant,
  pathEntry,
  splitEntry,
  subjectOf,
} from "../../../runtime/access/allowlist.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { releasing } from "../../cluster/state/locks.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import { baseOf, currentOf, required } from "../../apps/changes/current.ts";
import { rollbackTarget } from "../../apps/changes/rollback_target.ts";
import { checkAppName } from "../../apps/validation/check_application.ts";
import { changesTemplate } from "../../apps/core/releases.ts";
import type { Apps } from "../../apps/mod.ts";
import { namedNode } from "../../spec/directories.ts";
import { clusterGrants, type Grant, groupGrants } from "../../spec/grants.ts";
import { isOfProject, projectMounts } from "../../spec/home/project_home.ts";
import { nodeGrants } from "../../spec/host/host_privileges.ts";
import type { LocalGrants } from "./local_grants.ts";
import { neededPaths } from "./path_grants.ts";

/** Time in which a node must list or withdraw its grants, in milliseconds. */
const ANSWER_MS = 10_000;

export interface ApplicationGrantsOptions {
  nodeId: string;
  nodeName: string;
  local: LocalGrants;
  core: ClusterCore;
  store: Apps["store"];
  locks: Apps["locks"];
  network: Pick<PeerNetwork, "client">;
  /** Returns the cluster's nodes, including those that are unreachable or revoked. */
  nodes: () => Iterable<NodeInfo>;
}

interface NodeInfo {
  id: string;
  name: string;
  isSelf?: boolean;
  life: "live" | "unreachable" | "left" | "revoked";
}

export type Call = OnBehalf & { signal: AbortSignal };

/** See the message `WithdrawnGrants`. */
export interface Withdrawal {
  grants: string[];
  problems: string[];
}

/** Withdraws the grants of applications on all nodes, and finds the workloads and revisions that need them. */
export class ApplicationGrants {
  readonly #options: ApplicationGrantsOptions;

  constructor(options: ApplicationGrantsOptions) {
    this.#options = options;
  }

  /** Withdraws all grants of an application. The caller must hold the application's lock. */
  withdrawAll(application: string, call: Call): Promise<Withdrawal> {
    return this.#withdraw(application, { ...call, needed: [], otherServices: [], isPurge: true });
  }

  /** Implements `GrantService.WithdrawUnused`. */
  async withdrawUnused(
    application: string,
    { otherServices, ...call }: Call & { otherServices: string[] },
  ): Promise<Withdrawal> {
    const { store, core, locks, nodeId } = this.#options;
    const action = `withdraw the unused grants of "${application.slice(0, 64)}"`;
    checkAppName(application, action);
    await using _lock = releasing(await locks.take(application, { action, ...call }), nodeId);
    const { revision } = required(currentOf(application, { store, core, action }), application);
    const jobs = core.list().flatMap(({ workload, workload: { sourceRequest: request } }) =>
      request?.job?.application === application && !hasEnded(workload) ? request : []
    );
    // The desired revision counts even if its rollout has failed, because some of its replicas may run.
    const requests = [...templatesOf([...store.releases(application), ...revision.services]), ...jobs];
    const directories = store.directories.get(application);
    const ofNodes = (
      each: VmSpawnRequest,
    ) => [...nodeGrants(each), ...neededPaths(each, directories).map(pathEntry)];
    const needed = [...new Set(requests.flatMap((each) => [...ofNodes(each), ...clusterGrants(each)]))];
    const { grants, problems } = await this.#withdraw(application, {
      ...call,
      needed,
      otherServices,
      isPurge: false,
    });
    // Name an unreachable node only if an earlier revision needed more, and not after every deployment.
    const earlier = store.revisions.list(application).flatMap(({ value }) => templatesOf(value.services));
    const neededMore = earlier.flatMap(ofNodes).some((grant) => !needed.includes(grant));
    return { grants, problems: neededMore ? problems : [] };
  }

  /** Implements `GrantService.ListUsers` and, with `stops`, `GrantService.StopUsers`. */
  async users(
    entries: readonly string[],
    { stops, by, signal }: Call & { stops: boolean },
  ): Promise<{ users: GrantUser[]; problems: string[] }> {
    const { local, network } = this.#options;
    const method = stops ? "stopUsers" : "listUsers";
    const ofCluster = entries.filter((entry) => isClusterGrant(splitEntry(entry).what));
    const callOptions = { signal, timeoutMs: stops ? 0 : ANSWER_MS, headers: onBehalfOf(by) };
    const { answers, failures } = await askNodes(
      this.#members().filter(({ isSelf }) => isSelf || ofCluster.length > 0),
      ({ id, isSelf }) =>
        isSelf
          ? local[method](entries)
          : network.client(NodeGrantService, id)[method]({ entries: ofCluster }, callOptions),
    );
    return {
      users: answers.flatMap(({ users }) => users),
      problems: [
        ...answers.flatMap(({ problems }) => problems),
        ...failures.map(({ node, reason }) => `Workloads on node ${node} may keep their access: ${reason}`),
      ],
    };
  }

  /** Implements `GrantService.PlanRollback`. Throws the errors of {@linkcode rollbackTarget}. */
  async planRollback(name: string, number: number): Promise<{ revision: bigint; missing: Grant[] }> {
    const { store, core, local, nodeId, nodeName } = this.#options;
    const action = `roll back "${name.slice(0, 64)}"`;
    const current = required(currentOf(name, { store, core, action }), name);
    const target = rollbackTarget(current, { store, name, number, action });
    const changed = target.services.filter((each) => changesTemplate(each, baseOf(current)!.services));
    const ofNode = new Map<VmSpawnRequest, string[]>();
    for (const { service } of changed) {
      const template = service.template;
      if (![undefined, nodeName, nodeId].includes(namedNode(template))) continue;
      const paths = restoredPaths(service, store.directories.get(name));
      ofNode.set(template, await local.missing(name, { grants: nodeGrants(template), paths }));
    }
    const missing = groupGrants(changed.map(({ service }) => service), (template) => [
      ...ofNode.get(template) ?? [],
      ...clusterGrants(template).filter((grant) => !store.directories.isGranted(name, grant)),
    ]);
    return { revision: target.number, missing: missing.filter((grant) => !isCoveredBy(missing, grant)) };
  }

  async #withdraw(
    application: string,
    { needed, otherServices, isPurge, by, signal }: Call & {
      needed: string[];
      otherServices: string[];
      isPurge: boolean;
    },
  ): Promise<Withdrawal> {
    const { store, local, network } = this.#options;
    const stored = store.directories.get(application);
    const { kept = [], gone = [] } = Object.groupBy(
      stored.grants,
      (grant) => needed.includes(grant) ? "kept" : "gone",
    );
    if (gone.length > 0) await store.directories.put(application, { ...stored, grants: kept });
    const request = { application, needed, otherServices, isPurge };
    const callOptions = { signal, timeoutMs: ANSWER_MS, headers: onBehalfOf(by) };
    const { answers, failures } = await askNodes(
      this.#members(),
      ({ id, isSelf }): Promise<{ grants: string[] }> =>
        isSelf
          ? local.withdraw(request)
          : network.client(NodeGrantService, id).withdraw(request, callOptions),
    );
    return {
      grants: [...new Set([...gone, ...answers.flatMap(({ grants }) => grants)])].sort(),
      problems: failures.map(({ node, reason }) =>
        `Node ${node} may still have ${isPurge ? "" : "unused "}grants of "${application}": ${reason}. ` +
        'Run this command again afterwards, or "hypercore node disallow" on that node.'
      ),
    };
  }

  #members(): NodeInfo[] {
    return [...this.#options.nodes()].filter(({ life }) => life !== "revoked");
  }
}

/** Asks all live nodes at once. `failures` has the other nodes, and those whose call has failed. */
async function askNodes<T>(
  nodes: readonly NodeInfo[],
  ask: (node: NodeInfo) => Promise<T>,
): Promise<{ answers: T[]; failures: { node: string; reason: string }[] }> {
  const results = await Promise.allSettled(
    nodes.map((node) =>
      node.isSelf || node.life === "live"
        ? ask(node)
        : Promise.reject(new Error("it is unreachable, so bring it back or declare it lost"))
    ),
  );
  return {
    answers: results.flatMap((result) => result.status === "fulfilled" ? [result.value] : []),
    failures: results.flatMap((result, at) =>
      result.status === "rejected" ? { node: nodes[at].name, reason: reasonOf(result.reason) } : []
    ),
  };
}

/**
 * Returns the host paths that a service of an earlier revision would mount after a rollback. Every revision
 * mounts volumes in place of the managed directories, and no rollback takes a mount out of the project.
 */
function restoredPaths({ name, template }: Service, directories: AppFolders): AllowedPath[] {
  const inProject = projectMounts(directories).filter(({ service }) => service === name).map(({ mount }) =>
    mount!.target
  );
  const mounts = template.mounts.filter((mount) =>
    !inProject.includes(mount.target) || isOfProject(mount, directories)
  );
  return neededPaths({ ...template, mounts })
    .filter(({ path }) => !directories.volumes.some((managed) => isWithin(path, managed.path)));
}

/** Whether a grant is a read-only path that another of the grants makes writable. */
function isCoveredBy(grants: readonly Grant[], { name }: Grant): boolean {
  return allowedPath(name)?.access === "ro" &&
    grants.some((other) => other.name !== name && subjectOf(other.name) === subjectOf(name));
}

function templatesOf(releases: readonly ServiceRelease[]): VmSpawnRequest[] {
  return releases.map(({ service }) => service.template);
}
