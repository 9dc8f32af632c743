import type { NodesStateResponse, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ListAppsResponse } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { ReadStatsResponse } from "../../proto/gen/hypercore/v1/stats_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { parseReference } from "../../runtime/image/reference.ts";
import { isOfSlot } from "../../runtime/volumes/names.ts";
import type { ClusterView } from "../cluster/cluster_view.ts";
import { ownerOfImage } from "../images/built_images.ts";
import { publishedDomains } from "../spec/domain.ts";
import { isWebPort } from "../spec/ports.ts";
import { type Grants, grantsDomain, grantsImage, grantsPort } from "./grants.ts";
import type { Principal } from "../rpc/principal.ts";

/** Matches names that could be mistaken for the prefix of a workload id. */
const LIKE_ID = /^[0-9a-f]+$/;

/**
 * Restricts a client to the workloads in its token's scope. The scope "web" includes the names "web" and "web-…". Without a scope,
 * the client may use all workloads. The methods `require…` are for clients with a scope, and throw `denied`.
 */
export class Scope {
  /** Absent if the client has no scope. */
  readonly name: string | undefined;
  readonly #grants: Grants;
  readonly #view: Pick<ClusterView, "find">;

  constructor(client: Principal | undefined, view: Pick<ClusterView, "find">) {
    this.name = client?.scope;
    this.#grants = client?.grants ?? { domains: [], ports: [], images: [] };
    this.#view = view;
  }

  /**
   * Returns the id of a workload in the scope. The name of a removed workload is returned unchanged, because its log can still be
   * read by name. Throws `not-found` for a workload outside the scope, as if it did not exist.
   */
  workload(idOrName: string): string {
    if (this.name === undefined) return idOrName;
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

  /** Checks the name of a workload or application. `action` is a verb phrase for the error, such as "spawn workload". */
  requireName(action: string, name: string): void {
    if (!this.#covers(name)) throw denied(action, name, `the name ${this.#rule}`);
  }

  /** Checks the name of a volume, network or secret. Those of an application begin with its name and `_` or `.`. */
  requireResource(kind: keyof typeof RESOURCE_ACTIONS, name: string): void {
    const [owner] = name.split(/[_.]/);
    // The volumes of all slots, and their copies, have a name that the scope "slot" would include.
    if (this.#covers(owner) && !isOfSlot(owner)) return;
    throw denied(RESOURCE_ACTIONS[kind], name, `a ${kind} ${this.#rule}`);
  }

  /** Checks that an image is granted, or was built by an application in the scope. Throws `invalid` if it is malformed. */
  requireImage(text: string): void {
    const image = parseReference(text);
    if (this.#covers(ownerOfImage(image)) || grantsImage(this.#grants, image)) return;
    throw denied("use image", text, only("images", this.#grants.images, "--image"));
  }

  /** Checks the domains of a request. Ignores malformed ones, with which no workload starts. */
  requireDomains(request: Pick<VmSpawnRequest, "domains">): void {
    const other = publishedDomains(request).find((domain) => !grantsDomain(this.#grants, domain));
    if (other !== undefined) {
      throw denied("use domain", other, only("domains", this.#grants.domains, "--domain"));
    }
  }

  /** Checks a host port. `isShared` is true for an HTTP port that other workloads can have too. */
  requirePort(port: number, { isShared }: { isShared: boolean }): void {
    if (isShared && isWebPort(port) || grantsPort(this.#grants, port)) return;
    const rule = isWebPort(port)
      ? "it can only be shared with other sites; use --ports, or in a Compose file the container's port alone"
      : only("further ports than 80 and 443", this.#grants.ports, "--port");
    throw denied("use host port", String(port), rule);
  }

  /** Reports whether the scope includes the name of an application, or of a workload that belongs to no application. */
  covers(name: string): boolean {
    return this.name === undefined || this.#covers(name);
  }

  /** Filters a list of workloads by the scope. */
  list(all: NodesStateResponse): NodesStateResponse {
    if (this.name === undefined) return all;
    const states = all.states.map((state) => ({
      ...state,
      workloads: state.workloads.filter(({ sourceRequest }) => this.#covers(nameOf(sourceRequest))),
    }));
    return { ...all, states };
  }

  /** Filters resource measurements of workloads by the scope. */
  stats(all: ReadStatsResponse): ReadStatsResponse {
    return { ...all, workloads: all.workloads.filter(({ name }) => this.#covers(name.split("/")[0])) };
  }

  /** Filters a list of applications by the scope. */
  applications(all: ListAppsResponse): ListAppsResponse {
    return { ...all, applications: all.applications.filter(({ name }) => this.#covers(name)) };
  }

  get #rule(): string {
    return `must be "${this.name}", or begin with "${this.name}-"`;
  }

  #covers(name = ""): boolean {
    return name === this.name || name.startsWith(`${this.name}-`);
  }
}

const RESOURCE_ACTIONS = { volume: "mount", network: "join network", secret: "use secret" };

/** Returns the error for a request that exceeds a scope: `Cannot ACTION "OBJECT": with this token RULE`. */
export function denied(action: string, object: string, rule: string): RuntimeError {
  return new RuntimeError("denied", `Cannot ${action} "${object.slice(0, 128)}": with this token ${rule}`);
}

function only(what: string, granted: readonly string[], flag: string): string {
  const rule = granted.length === 0
    ? `no ${what} can be used`
    : `${what} are limited to ${granted.join(", ")}`;
  return `${rule}; see "hypercore token create ${flag}"`;
}

/**
 * Returns the name that determines whether a workload is in a scope: the name of its application or, if it belongs to none, its own
 * name.
 */
function nameOf(request: VmSpawnRequest | undefined): string | undefined {
  return request?.replica?.application ?? request?.name;
}
