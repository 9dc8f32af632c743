import { create } from "@bufbuild/protobuf";
import {
  type NodesStateResponse,
  NodeStateResponseSchema,
  type VmSpawnRequest,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { DOCKER_SOCKET, entryFor } from "../../runtime/access/allowlist.ts";
import { parseReference, type Reference } from "../../runtime/image/reference.ts";
import { cannot, RuntimeError } from "../../runtime/lib/errors.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { ownerOfResource } from "../../runtime/volumes/names.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import type { AppStore } from "../apps/store/app_store.ts";
import { isNeighbors, namesakesOf, ownersOfWorkload } from "../apps/inventory/namesakes.ts";
import { ownerOfImage } from "../storage/images/built_images.ts";
import { repositoryPattern } from "../trust/policy/pattern.ts";
import type { MethodRule } from "../rpc/access.ts";
import type { Grants, Principal } from "../rpc/principal.ts";
import { denied, type Scope } from "../rpc/scope.ts";
import { coversDomain, parseDomain, publishedDomains, withoutWww } from "../spec/domain.ts";
import { isWebPort } from "../spec/ports.ts";
import { owningApplication } from "../spec/replica_name.ts";
import { parseImage } from "../spec/mod.ts";
import { hasScopeSyntax, scopeCovers } from "../spec/scope_names.ts";

/** Matches names that could be mistaken for the prefix of a workload id. */
const LIKE_ID = /^[0-9a-f]+$/;

/** The cluster data that is needed to check whether an object is in a token's scope. */
export interface ScopeView extends Pick<ClusterView, "find" | "isSchedule" | "isPool"> {
  apps: Pick<AppStore, "names" | "releases" | "directories" | "shares">;
}

/**
 * Returns the scope of a client's token; undefined if the client may use all workloads. In a call whose `rule`
 * says that it changes or enters something, the scope rejects the applications that have Docker's socket.
 */
export function tokenScope(
  client: Principal | undefined,
  view: ScopeView,
  rule: Pick<MethodRule, "recorded" | "entersWorkload"> = {},
): Scope | undefined {
  if (client?.scope === undefined) return undefined;
  return new TokenScope(client.scope, {
    grants: client.grants ?? { domains: [], ports: [], images: [] },
    view,
    isReadOnly: rule.recorded === undefined && !rule.entersWorkload,
  });
}

class TokenScope implements Scope {
  readonly #patterns: readonly string[];
  readonly #grants: Grants;
  readonly #view: ScopeView;
  readonly #isReadOnly: boolean;

  constructor(
    readonly name: string,
    { grants, view, isReadOnly }: { grants: Grants; view: ScopeView; isReadOnly: boolean },
  ) {
    this.#isReadOnly = isReadOnly;
    this.#patterns = name.split(",");
    this.#grants = grants;
    this.#view = view;
  }

  workload(idOrName: string): string {
    if (this.#view.isSchedule(idOrName) || this.#view.isPool(idOrName)) throw noWorkload(idOrName);
    try {
      const { workload } = this.#view.find(idOrName);
      const owner = nameOf(workload.sourceRequest) ?? "";
      if (this.covers(owner)) {
        this.requireChangeable(owner, { action: "enter or change", name: idOrName });
        return workload.id;
      }
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "not-found") throw error;
      // No such workload exists. Still accept the name if the token's scope includes it, because the log of a
      // removed workload can be read by name.
      if (!idOrName.includes("/") && this.coversWorkload(idOrName) && !LIKE_ID.test(idOrName)) {
        return idOrName;
      }
    }
    throw noWorkload(idOrName);
  }

  includes(id: string): boolean {
    try {
      return this.workload(id) === id;
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "not-found") return false;
      throw error;
    }
  }

  requireName(action: string, name: string): void {
    if (!this.covers(name)) throw denied(action, name, `the name ${this.#rule}`);
    this.requireChangeable(name, { action, name });
  }

  requireChangeable(application: string, { action, name }: { action: string; name: string }): void {
    if (this.#isReadOnly || !this.#view.apps.directories.get(application).grants.includes(DOCKER_SOCKET)) {
      return;
    }
    const rule =
      `"${application}" and its networks and volumes cannot be entered or changed, because root has ` +
      "granted it Docker's socket; use a token without a scope, or move the service with the socket to its own " +
      `project and run "${commandLine`hypercore node disallow ${entryFor(application, DOCKER_SOCKET)}`}"`;
    throw denied(action, name, rule);
  }

  owns(name: string): boolean {
    return this.covers(ownerOfResource(name)) &&
      !isNeighbors(name, { scope: this.name, store: this.#view.apps });
  }

  requireResource(kind: keyof typeof RESOURCE_ACTIONS, name: string): void {
    if (this.owns(name)) {
      for (const application of [ownerOfResource(name), ...namesakesOf(name, this.#view.apps)]) {
        this.requireChangeable(application, { action: RESOURCE_ACTIONS[kind], name });
      }
      return;
    }
    const rule = this.covers(ownerOfResource(name))
      ? `a ${kind} of an application outside the scope cannot be used; choose another name`
      : `a ${kind} ${this.#rule}, in the part before any "_" or "."`;
    throw denied(RESOURCE_ACTIONS[kind], name, rule);
  }

  requireImage(text: string): void {
    const image = parseReference(parseImage(text));
    if (this.covers(ownerOfImage(image)) || grantsImage(this.#grants, image)) return;
    throw denied("use image", text, only("images", this.#grants.images, "--image"));
  }

  requireDomains(request: Pick<VmSpawnRequest, "domains">): void {
    const other = publishedDomains(request).find((domain) => !grantsDomain(this.#grants, domain));
    if (other !== undefined) {
      throw denied("use domain", other, only("domains", this.#grants.domains, "--domain"));
    }
  }

  requirePort(port: number, { isShared }: { isShared: boolean }): void {
    if (isShared && isWebPort(port) || grantsPort(this.#grants, port)) return;
    const rule = isWebPort(port)
      ? "it can only be shared with other sites; use --ports, or in a Compose file the container's port alone"
      : only("ports other than 80 and 443", this.#grants.ports, "--port");
    throw denied("use host port", String(port), rule);
  }

  requireShare(...[group, options]: Parameters<Scope["requireShare"]>): void {
    this.#view.apps.shares.require(group, { ...options, scope: this.name });
  }

  list(all: NodesStateResponse): NodesStateResponse {
    // The rest of a node's state describes other workloads too: the capacity has the sum of their limits, and
    // a tag has hashes of their names.
    const states = all.states.map(({ node, workloads }) =>
      create(NodeStateResponseSchema, {
        node,
        workloads: workloads.filter(({ sourceRequest }) => this.covers(nameOf(sourceRequest))),
      })
    );
    return { ...all, states };
  }

  covers(name = ""): boolean {
    return scopeCovers(this.name, name);
  }

  coversWorkload(name: string): boolean {
    return ownersOfWorkload(name, this.#view.apps).every((each) => this.covers(each));
  }

  get #rule(): string {
    const forms = this.#patterns.map((each) =>
      each.endsWith("*") ? `begin with "${each.slice(0, -1)}"` : `be "${each}"`
    );
    return `must ${forms.join(", or ")}`;
  }
}

const RESOURCE_ACTIONS = { volume: "mount", network: "join network", secret: "use secret" };

function only(what: string, granted: readonly string[], flag: string): string {
  const rule = granted.length === 0
    ? `no ${what} can be used`
    : `${what} are limited to ${granted.join(", ")}`;
  return `${rule}; see "${commandLine`hypercore token create ${flag}`}"`;
}

/**
 * Returns the name that determines whether a workload is in a scope: the name of the owning application, or
 * the workload's name if there is no such application.
 */
function nameOf(request: VmSpawnRequest | undefined): string | undefined {
  return request && (owningApplication(request) ?? request.name);
}

/**
 * Maximum number of entries in each list of a token: scope names, domains, ports or port ranges, and image
 * patterns. A request beyond the limit gets `invalid_argument`.
 */
export const MAX_GRANTS = 64;

/**
 * Reports whether a text is a valid scope: up to {@linkcode MAX_GRANTS} patterns of the form `NAME` or
 * `NAME-*`, separated by commas.
 */
export function isScope(text: string): boolean {
  return text.split(",").length <= MAX_GRANTS && hasScopeSyntax(text);
}

/** Validates the grants of a new token, and returns them normalized. Throws an Error with the reason. */
export function parseGrants({ domains = [], ports = [], images = [] }: Partial<Grants>): Grants {
  const parseAll = (kind: string, texts: readonly string[], parse: (text: string) => string) => {
    if (texts.length > MAX_GRANTS) throw new Error(`it has more than ${MAX_GRANTS} ${kind}s`);
    return texts.map((text) => {
      try {
        return parse(text);
      } catch (cause) {
        throw new Error(`${kind} "${text.slice(0, 64)}": ${(cause as Error).message}`, { cause });
      }
    });
  };
  return {
    domains: parseAll("domain", domains, parseDomain),
    ports: parseAll("port", ports, parsePorts),
    images: parseAll("image", images, parseImagePattern),
  };
}

/**
 * Reports whether a token may use a domain, which must be normalized by `parseDomain`. A grant matches
 * exactly, by wildcard, or if it differs only by the prefix `www.`.
 */
function grantsDomain({ domains }: Grants, domain: string): boolean {
  return domains.some((each) => coversDomain(each, domain) || withoutWww(each) === withoutWww(domain));
}

/**
 * Reports whether a token may use a host port exclusively. Ports 80 and 443 are never granted, even within a
 * range, because all sites share them.
 */
function grantsPort({ ports }: Grants, port: number): boolean {
  return !isWebPort(port) && ports.map(rangeOf).some(([first, last]) => port >= first && port <= last);
}

function grantsImage({ images }: Grants, image: Reference): boolean {
  return images.some((pattern) => repositoryPattern(pattern)(image));
}

function parsePorts(text: string): string {
  const [first, last] = rangeOf(text);
  if (!/^[0-9]{1,5}(-[0-9]{1,5})?$/.test(text) || first < 1 || first > last || last > 65_535) {
    throw new Error("it must be PORT or FIRST-LAST, from 1 to 65535");
  }
  if (first === last && isWebPort(first)) {
    throw new Error(
      "every token can already serve HTTP on it, and a token with a scope cannot have it exclusively",
    );
  }
  return text;
}

function rangeOf(text: string): [first: number, last: number] {
  const [first, last = first] = text.split("-").map(Number);
  return [first, last];
}

/**
 * Validates a pattern of the images that a token may run. The registry part must not contain a wildcard, so
 * that the token's owner cannot make nodes contact arbitrary servers.
 */
function parseImagePattern(text: string): string {
  if (text.startsWith("**") || /^(?=[^/]*\*)[^/]*[.:A-Z[][^/]*\//.test(text)) {
    throw new Error("its registry must be named without *");
  }
  if (/@|:[^/]*$/.test(text)) throw new Error("it must be a repository without a tag or digest");
  try {
    parseReference(text.replace(/\*+/g, "x"));
  } catch (cause) {
    throw new Error(
      "it must be [REGISTRY/]REPOSITORY, in which * is any text without /, and ** is any text",
      {
        cause,
      },
    );
  }
  return text;
}

function noWorkload(idOrName: string): RuntimeError {
  const reason = "this token has access to no workload with this id or name";
  return cannot(`find workload "${idOrName}"`, "not-found", reason);
}
