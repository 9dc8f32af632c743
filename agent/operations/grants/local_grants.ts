import { create } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import {
  type GrantUsers,
  GrantUsersSchema,
  type WithdrawNodeGrantsRequest,
} from "../../../proto/gen/hypercore/v1/grant_pb.ts";
import {
  type AllowedPath,
  allowedPath,
  type Allowlist,
  entryFor,
  isClusterGrant,
  pathEntry,
  pathsFor,
  refusedBy,
  splitEntry,
} from "../../../runtime/access/allowlist.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { allowedDirectory, missingEntries } from "../../../runtime/volumes/node_paths.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { DIRECTORIES } from "../../apps/store/keys.ts";
import { checkAppName } from "../../apps/validation/check_application.ts";
import { clusterGrants } from "../../spec/grants.ts";
import { nodeGrants } from "../../spec/host/host_privileges.ts";
import { listedName, owningApplication } from "../../spec/replica_name.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import { neededPaths, PathGrants } from "./path_grants.ts";

export interface LocalGrantsOptions {
  nodeName: string;
  dataDir: string;
  allowlist: Pick<Allowlist, "list" | "paths" | "add" | "remove" | "refused">;
  manager: Pick<WorkloadManager, "list" | "interrupt" | "fail">;
  store: Pick<AppStore, "directories">;
  recordSync: Pick<RecordSync, "catchUp">;
}

/** A workload, with the grants that it loses. */
interface User {
  workload: Workload;
  grants: string[];
}

/** The grants in this node's allowlist, and this node's workloads that use grants. */
export class LocalGrants {
  readonly #options: LocalGrantsOptions;

  constructor(options: LocalGrantsOptions) {
    this.#options = options;
  }

  /**
   * Returns the entries that the application lacks on this node for these devices and privileges (`grants`),
   * and for those of the `paths` that it has had before.
   */
  async missing(
    application: string,
    { grants, paths }: { grants: readonly string[]; paths: readonly AllowedPath[] },
  ): Promise<string[]> {
    return [
      ...this.#options.allowlist.refused(grants, application),
      ...await new PathGrants(application, this.#options).withdrawnFrom(paths),
    ];
  }

  /** Implements `NodeGrantService.Withdraw`. Any member may call it, because removing an entry gives it nothing. */
  async withdraw(
    { application, needed, otherServices, isPurge }: Omit<WithdrawNodeGrantsRequest, "$typeName">,
  ): Promise<{ grants: string[] }> {
    checkAppName(application, "withdraw the grants of an application");
    const { allowlist } = this.#options;
    const paths = new PathGrants(application, this.#options);
    if (isPurge) await paths.forget();
    const isKept = (entry: string) =>
      allowedPath(splitEntry(entry).what) !== undefined ||
      refusedBy([entry], { wanted: needed, application }).length < needed.length;
    const gone = allowlist.list().stored
      .filter((entry) => splitEntry(entry).application === application && (isPurge || !isKept(entry)));
    if (gone.length > 0) await allowlist.remove(gone);
    const needs = needed.flatMap((entry) => allowedPath(entry) ?? []);
    const gonePaths = await paths.withdrawUnused(
      [...needs, ...this.#pathsInUse(application, needs)],
      otherServices,
    );
    return { grants: [...gone.map((entry) => splitEntry(entry).what), ...gonePaths] };
  }

  /** Lists the workloads that need these entries, whether or not the entries have been withdrawn already. */
  async listUsers(entries: readonly string[]): Promise<GrantUsers> {
    return this.#report(await this.#usersOf(entries), []);
  }

  /** Fetches the cluster-wide grants of these applications from the node that has withdrawn some. */
  async catchUp(applications: readonly string[], nodeId: string): Promise<void> {
    const keys = applications.map((application) => `${DIRECTORIES}${application}`);
    await this.#options.recordSync.catchUp(nodeId, [...new Set(keys)]);
  }

  /**
   * Stops the workloads that need these withdrawn entries. A job fails, and keeps its files. Other workloads
   * try to start again, which fails until they have their grants. Throws `unavailable` if this node still knows one of the cluster-wide grants.
   */
  async stopUsers(entries: readonly string[]): Promise<GrantUsers> {
    const { store } = this.#options;
    if (
      entries.map(splitEntry).some(({ application = "", what }) =>
        store.directories.isGranted(application, what)
      )
    ) {
      throw new RuntimeError("unavailable", "it has not learned of the withdrawal");
    }
    const stopped: User[] = [];
    const problems: string[] = [];
    await Promise.all((await this.#usersOf(entries)).map(async (user) => {
      try {
        await this.#stop(user);
        stopped.push(user);
      } catch (error) {
        problems.push(`${nameOf(user.workload)} may still have its access: ${reasonOf(error)}`);
      }
    }));
    return this.#report(stopped, problems);
  }

  async #stop({ workload: { id, spec }, grants }: User): Promise<void> {
    const { manager } = this.#options;
    const reason = `root has withdrawn ${grants.join(" ")}`;
    if (spec.job !== undefined) return await manager.fail(id, { reason, graceMs: spec.stopGraceMs });
    await manager.interrupt(id, { reason, graceMs: spec.stopGraceMs, wakes: true });
  }

  /**
   * Returns the host paths that the containers of the application's running jobs have, and those of the
   * replicas that mount nothing but `needs`. Such a replica keeps the former target of a changed symbolic link.
   */
  #pathsInUse(application: string, needs: readonly AllowedPath[]): AllowedPath[] {
    return this.#options.manager.list().flatMap(({ spec, record, phase, container }) => {
      if (owningApplication(spec) !== application || phase === "stopping") return [];
      const requested = neededPaths(record.request);
      const isWanted = spec.job === undefined
        ? requested.every((each) => needs.some((need) => pathEntry(need) === pathEntry(each)))
        : record.outcome === undefined;
      return isWanted ? [...requested, ...container?.hostPaths ?? []] : [];
    });
  }

  async #usersOf(entries: readonly string[]): Promise<User[]> {
    const { allowlist, manager } = this.#options;
    const { stored, flags } = allowlist.list();
    const after = [...flags, ...stored.filter((entry) => !entries.includes(entry))];
    const before = [...after, ...entries.filter((entry) => !isClusterGrant(splitEntry(entry).what))];
    const users: User[] = [];
    for (const workload of manager.list()) {
      if (workload.record.outcome !== undefined || isOneOf(workload.phase, ["stopped", "stopping"])) continue;
      const lacked = await lackedBy(workload, before);
      const grants = [
        ...(await lackedBy(workload, after)).filter((grant) => !lacked.includes(grant)),
        ...clusterGrants(workload.record.request)
          .filter((grant) => entries.includes(entryFor(owningApplication(workload.spec), grant))),
      ];
      if (grants.length > 0) users.push({ workload, grants });
    }
    return users;
  }

  #report(users: readonly User[], problems: string[]): GrantUsers {
    const node = this.#options.nodeName;
    return create(GrantUsersSchema, {
      users: users.map(({ workload, grants }) => ({ workload: nameOf(workload), node, grants })),
      problems,
    });
  }
}

/** Returns the devices, privileges and host paths that a workload needs, and that `entries` do not allow. */
async function lackedBy(
  { spec, record, container }: Workload,
  entries: readonly string[],
): Promise<string[]> {
  const application = owningApplication(spec);
  const lacked = refusedBy(entries, { wanted: nodeGrants(record.request), application });
  const allowed = pathsFor(application, entries);
  // A container has the paths to which the symbolic links led at its creation, wherever they lead now.
  lacked.push(
    ...(container?.hostPaths ?? []).filter((path) => !allowedDirectory(path, allowed)).map(pathEntry),
  );
  for (const mount of container === undefined ? spec.mounts.filter((each) => each.type === "bind") : []) {
    // A path that the agent cannot follow is not allowed either.
    lacked.push(...await missingEntries([mount], allowed).catch(() => [mount.source]));
  }
  return [...new Set(lacked)];
}

function nameOf({ id, spec }: Workload): string {
  return listedName(spec) ?? id;
}
