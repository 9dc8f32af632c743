import type { Interceptor } from "@connectrpc/connect";
import {
  type NodesStateResponse,
  type VmSpawnRequest,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Application, ListAppsResponse } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { ReadStatsResponse } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { RuntimeError } from "../../runtime/errors.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import { fieldsOf, seeFirst } from "../lib/first_message.ts";
import { ACCESS, callName } from "./access_table.ts";
import { CLIENT, type Principal } from "./principal.ts";
import { type Privileges, weakerContainment } from "./weaker_containment.ts";

/** Matches names that could be mistaken for the prefix of a workload id. */
const LIKE_ID = /^[0-9a-f]+$/;

/**
 * Restricts a client to the workloads in its token's scope. The scope "web" includes the names "web" and "web-…". Without a scope,
 * the client may use all workloads.
 */
export class Scope {
  readonly #scope: string | undefined;
  readonly #view: Pick<ClusterView, "find">;

  constructor(client: Principal | undefined, view: Pick<ClusterView, "find">) {
    this.#scope = client?.scope;
    this.#view = view;
  }

  /**
   * Returns the id of a workload in the scope. The name of a removed workload is returned unchanged, because its log can still be
   * read by name. Throws `not-found` for a workload outside the scope, as if it did not exist.
   */
  workload(idOrName: string): string {
    if (this.#scope === undefined) return idOrName;
    try {
      const { workload } = this.#view.find(idOrName);
      if (this.#covers(nameOf(workload.sourceRequest))) return workload.id;
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "not-found") throw error;
      // The log of a removed workload can still be read by the workload's name.
      if (this.#covers(idOrName) && !LIKE_ID.test(idOrName)) return idOrName;
    }
    throw new RuntimeError(
      "not-found",
      `Cannot find workload "${idOrName}": this token can use none with this id or name`,
    );
  }

  /** Reports whether an id belongs to a workload in the scope. Without a scope, returns true for every id. */
  includes(id: string): boolean {
    try {
      return this.workload(id) === id;
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "not-found") return false;
      throw error;
    }
  }

  /**
   * Checks a spawn request, and prefixes its request id with the scope, so that it cannot collide with request ids of other scopes.
   * Throws `denied` for a name, volume, network or secret outside the scope, for devices, and for weaker containment.
   */
  spawn<R extends Pick<VmSpawnRequest, "name" | "requestId"> & Partial<Resources & Privileges>>(
    request: R,
  ): R {
    if (this.#scope === undefined) return request;
    if (!this.#covers(request.name)) {
      throw denied(`spawn workload "${request.name.slice(0, 64)}"`, `the name ${this.#rule}`);
    }
    this.#checkResources(request);
    checkContainment(request);
    if (request.requestId !== "") request.requestId = `${this.#scope}/${request.requestId}`;
    return request;
  }

  /**
   * Throws `denied` if the name of an application is outside the scope. If `given` is a complete application, also checks the
   * volumes, networks, secrets, devices and containment of its services.
   */
  application(given: string | Application | undefined): void {
    const { name, services } = typeof given === "object" ? given : { name: given, services: [] };
    if (this.#scope === undefined) return;
    if (!this.#covers(name)) {
      throw denied(`use application "${name?.slice(0, 64)}"`, `the name ${this.#rule}`);
    }
    for (const { template = {} } of services) {
      this.#checkResources(template);
      checkContainment(template);
    }
  }

  /** Throws `denied` if a request uses a volume, network, secret or file content outside the scope, or any device. */
  #checkResources(
    { mounts = [], networks = [], devices = [], files = [], secretEnv = {} }: Partial<Resources>,
  ): void {
    const mount = mounts.find(({ type, source }) => type !== "tmpfs" && !this.#owns(source));
    if (mount !== undefined) {
      throw denied(`mount "${mount.source.slice(0, 128)}"`, `a volume ${this.#rule}`);
    }
    const network = networks.find((name) => !this.#owns(name));
    if (network !== undefined) {
      throw denied(`join network "${network.slice(0, 64)}"`, `a network ${this.#rule}`);
    }
    if (devices.length > 0) {
      throw denied(`use device "${devices[0].slice(0, 128)}"`, "no devices can be used");
    }
    const names = [...files.map(({ record }) => record.split("/")[1]), ...Object.values(secretEnv)];
    const secret = names.find((name) => !this.#owns(name));
    if (secret !== undefined) throw denied(`use secret "${secret.slice(0, 128)}"`, `a secret ${this.#rule}`);
  }

  /** Reports whether the scope includes the name of an application, or of a workload that belongs to no application. */
  covers(name: string): boolean {
    return this.#scope === undefined || this.#covers(name);
  }

  /** Filters a list of workloads by the scope. */
  list(all: NodesStateResponse): NodesStateResponse {
    if (this.#scope === undefined) return all;
    const states = all.states.map((state) => ({
      ...state,
      workloads: state.workloads.filter(({ sourceRequest }) => this.#covers(nameOf(sourceRequest))),
    }));
    return { ...all, states };
  }

  /** Filters resource measurements of workloads by the scope. */
  stats(all: ReadStatsResponse): ReadStatsResponse {
    return { ...all, workloads: all.workloads.filter(({ name }) => this.#covers(name)) };
  }

  /** Filters a list of applications by the scope. */
  applications(all: ListAppsResponse): ListAppsResponse {
    return { ...all, applications: all.applications.filter(({ name }) => this.#covers(name)) };
  }

  get #rule(): string {
    return `must be "${this.#scope}", or begin with "${this.#scope}-"`;
  }

  #covers(name = ""): boolean {
    return name === this.#scope || name.startsWith(`${this.#scope}-`);
  }

  /**
   * Reports whether a volume, network or secret is in the scope. The name of an application's resource consists of the
   * application's name, `_` and the name within the application.
   */
  #owns(name = ""): boolean {
    return this.#covers(name.split("_")[0]);
  }
}

/** Fields of a spawn request that give a workload access to volumes, networks, devices and secrets. */
type Resources = Pick<VmSpawnRequest, "mounts" | "networks" | "devices" | "files" | "secretEnv">;

/** Throws `denied` if a request weakens the containment of its workload, from which it could then reach others. */
function checkContainment(request: Partial<Privileges>): void {
  const option = weakerContainment(request);
  if (option === undefined) return;
  throw denied(`use ${option}`, "workloads must keep their containment; use a token without a scope");
}

function denied(action: string, rule: string): RuntimeError {
  return new RuntimeError("denied", `Cannot ${action}: with this token ${rule}`);
}

/**
 * Returns the name that determines whether a workload is in a scope: the name of its application or, if it belongs to none, its own
 * name.
 */
function nameOf(request: VmSpawnRequest | undefined): string | undefined {
  return request?.replica?.application ?? request?.name;
}

/** Returns an interceptor that limits clients to the workloads in their scopes, as defined in the access table. */
export function limitToScopes(view: Pick<ClusterView, "find">): Interceptor {
  return (next) => async (request) => {
    const client = request.contextValues.get(CLIENT)?.principal;
    if (client?.scope === undefined) return await next(request);
    const scope = new Scope(client, view);
    const rule = ACCESS[callName(`${request.service.typeName}/${request.method.name}`)].scope;
    const limit = (message: unknown) => {
      const fields = fieldsOf(message);
      if (rule === "workload") fields.id = scope.workload(String(fields.id));
      if (rule === "stats") fields.ids = (fields.ids as string[]).map((id) => scope.workload(id));
      if (rule === "application") scope.application(fields.application as string | Application);
      if (rule === "spawn") scope.spawn(fields as unknown as VmSpawnRequest);
    };
    if (!request.stream) limit(request.message);
    const response = await next(
      request.stream ? { ...request, message: seeFirst(request.message, limit) } : request,
    );
    if (response.stream) return response;
    const message: unknown = response.message;
    if (rule === "list") return { ...response, message: scope.list(message as NodesStateResponse) as never };
    if (rule === "stats") return { ...response, message: scope.stats(message as ReadStatsResponse) as never };
    if (rule === "applications") {
      return { ...response, message: scope.applications(message as ListAppsResponse) as never };
    }
    return response;
  };
}
