import { Code, ConnectError } from "@connectrpc/connect";
import { parseServiceName, replicaName } from "../../agent/spec/replica_name.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppState } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { workloadsJson } from "../output/json.ts";
import { isWorkloadId } from "../parse/values.ts";
import { type Api, apiError } from "./mod.ts";

/**
 * Error codes that are treated as "no such application". They include the errors for a token whose scope
 * excludes the application, and for an agent of the upstream Go implementation, which has no applications.
 */
const WITHOUT_APPLICATIONS = new Set([Code.NotFound, Code.PermissionDenied, Code.Unimplemented]);

/** A workload selected by a command's arguments, directly or as a replica of an application. */
export interface NamedWorkload {
  id: string;
  /** Name to print: the command's argument, or `APP/SERVICE.N` for a replica. */
  name: string;
}

/** Returns the state of an application; undefined if there is none with this name. */
export async function findApplication(
  api: Api,
  name: string,
  signal?: AbortSignal,
): Promise<AppState | undefined> {
  if (isWorkloadId(name)) return undefined;
  // Import the service only now, because decoding its definition takes longer than the call.
  const { AppService } = await import("../../proto/gen/hypercore/v1/app_pb.ts");
  try {
    const { applications } = await api.client(AppService).list({ application: name }, { signal });
    return applications[0];
  } catch (error) {
    if (WITHOUT_APPLICATIONS.has(ConnectError.from(error).code)) return undefined;
    throw apiError(`Cannot find "${name}"`, api, error);
  }
}

/**
 * Resolves the arguments of a command to workloads. The name of an application or service resolves to all its replicas. `isGroup`
 * is true if at least one argument was such a name.
 */
export async function expandNames(
  api: Api,
  given: readonly string[],
  signal?: AbortSignal,
): Promise<{ workloads: NamedWorkload[]; isGroup: boolean }> {
  const found = await Promise.all(given.map(async (text) => {
    const name = parseServiceName(text);
    if (name?.slot !== undefined) return undefined;
    const application = await findApplication(api, name?.application ?? text, signal);
    return application && replicas(application, name?.service);
  }));
  const workloads = found.flatMap((group, i) => group ?? [{ id: given[i], name: given[i] }]);
  const unique = new Map(workloads.map((workload) => [workload.id, workload]));
  return { workloads: [...unique.values()], isGroup: found.some((group) => group !== undefined) };
}

function replicas({ name, services }: AppState, only?: string): NamedWorkload[] {
  return services.filter((service) => only === undefined || service.name === only)
    .flatMap((service) =>
      service.workloadIds.map((id, i) => ({
        id,
        name: replicaName({ application: name, service: service.name, slot: i + 1 }),
      }))
    );
}

/** Cache of workload names, for output that shows names instead of ids. */
export class WorkloadNames {
  readonly #api: Api;
  #names = new Map<string, string>();

  constructor(api: Api) {
    this.#api = api;
  }

  /** Returns the name of a workload, or its id if it has none. Refreshes the cache for an unknown id. */
  async of(id: string): Promise<string> {
    try {
      if (!this.#names.has(id)) await this.read();
    } catch {
      // Ignore a failure to fetch the workloads' names. The workload's id is then returned in place of its
      // name.
    }
    return this.#names.get(id) || id;
  }

  /**
   * Fetches the names of all workloads from the agent, caches them, and returns them by workload id. The name
   * is empty if the workload has none.
   */
  async read(): Promise<ReadonlyMap<string, string>> {
    const { states } = await this.#api.client(ClusterService).list({});
    return this.#names = new Map(workloadsJson(states).map(({ id, name }) => [id, name]));
  }
}
