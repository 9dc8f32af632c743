import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Api, CALL_TIMEOUT_MS } from "./mod.ts";
import { workloadsJson } from "../output/json.ts";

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
      // Fall back to the id.
    }
    return this.#names.get(id) || id;
  }

  /** Refreshes the cache. Returns the names of all workloads by id. The name is empty if the workload has none. */
  async read(): Promise<ReadonlyMap<string, string>> {
    const { states } = await this.#api.client(ClusterService).list({}, { timeoutMs: CALL_TIMEOUT_MS });
    return this.#names = new Map(workloadsJson(states).map(({ id, name }) => [id, name]));
  }
}
