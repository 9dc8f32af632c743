import { create } from "@bufbuild/protobuf";
import {
  type AppRecord,
  type AppRevision,
  type AppRollout,
  type AppState,
  AppStateSchema,
  type RevisionState,
  RevisionStateSchema,
  type RolloutOutcome,
  type Service,
  type ServiceRelease,
  type ServiceState,
  ServiceStateSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { urlHost } from "../../../runtime/lib/hosts.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isRunning } from "../../cluster/core/instances.ts";
import { reportedInstance } from "../../cluster/core/reported_instance.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import { serviceLabel } from "../../cluster/core/routing/service_plan.ts";
import { DEFAULT_BASE_URL, INSTALLED_BASE_URL } from "../../settings/definitions.ts";
import { pinnedDirectories } from "../../spec/directories.ts";
import { nestedAnonymousTargets } from "../../spec/home/mount_sources.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { privateUrlPort } from "../../spec/routing.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { pendingMoveSentences } from "../../cluster/core/pending_move_text.ts";
import type { PublishedMapping } from "../../spec/ports.ts";
import { copiesOf, isMirrored, mirrorState } from "../../storage/volumes/core/mirroring.ts";
import { type NodeReach, reachOf } from "../../storage/volumes/core/node_reach.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { publishedUrl } from "../../workloads/routes.ts";
import type { AppStore } from "../store/app_store.ts";
import type { StoredRevision } from "../store/revisions.ts";
import { variantsOf } from "../volumes/app_volumes.ts";
import { specOf } from "../core/addresses.ts";
import { Downtimes } from "../core/downtimes.ts";
import { changesBetween } from "../core/plan.ts";
import { replicaCount } from "../core/releases.ts";
import {
  type AppReport,
  INTERRUPTED,
  isStoppedInPlace,
  observe,
  type Observed,
  type Problem,
  PROBLEMS,
  problemsOf,
  unavailableIds,
} from "../core/problems.ts";
import type { ImageChoice } from "../versions/image_choice.ts";
import { keptText, type KeptTextSources } from "./kept_text.ts";

export interface AppStatesOptions extends Pick<KeptTextSources, "hasBackups"> {
  store: AppStore;
  core: Pick<ClusterCore, "replicas" | "nodes">;
  volumeRecords: Pick<VolumeRecords, "holders" | "get">;
  urls: AppUrls;
  imageChoice: Pick<ImageChoice, "newerImage">;
}

/** Provides the state of applications for the API, based on this node's records and view of the cluster. */
export class AppStates {
  readonly #options: AppStatesOptions;
  readonly #downtimes = new Downtimes();

  constructor(options: AppStatesOptions) {
    this.#options = options;
  }

  /**
   * Returns the application with this name and its revisions, or an empty list if it does not exist. If
   * `application` is empty, returns all applications without their revisions, ordered by name. Computing URLs
   * is the slowest part; set `hasUrls` to false to skip it.
   */
  list(application: string, { hasUrls = true } = {}): AppReport[] {
    const { store, core } = this.#options;
    // Which nodes are reachable. Computed lazily, because computing it lists all nodes, and only mirrored
    // volumes need it.
    let known: NodeReach | undefined;
    const reach: NodeReach = (nodeId) => (known ??= reachOf(core.nodes()))(nodeId);
    if (application === "") {
      return [...store.names].sort().flatMap((name) => this.#state(name, { reach, hasUrls }) ?? []);
    }
    const state = this.#state(application, { reach, hasUrls });
    if (state === undefined) return [];
    return [{ ...state, revisions: this.#revisions(application) }];
  }

  /**
   * Returns the services that have been down for longer than an update should take. Must be called after each
   * change of an application.
   */
  trackDowntimes(name: string): Problem[] {
    const { store, core } = this.#options;
    const rollout = store.rollout(name)?.value;
    return this.#downtimes.observe(name, {
      services: store.revisions.get(name, rollout?.serving ?? "")?.services ?? [],
      observed: observe(core.replicas(name).map(reportedInstance), rollout),
      stoppedForUpdate: rollout?.phase === "rolling"
        ? store.revisions.get(name, rollout.revision)?.stoppedServices
        : [],
      nowMs: performance.now(),
    });
  }

  #state(name: string, { reach, hasUrls }: { reach: NodeReach; hasUrls: boolean }): AppReport | undefined {
    const { store, core, urls } = this.#options;
    const record = store.record(name);
    if (record === undefined) return undefined;
    const rollout = store.rollout(name)?.value;
    const shown = store.revisions.get(name, rollout?.serving || record.revision);
    const instances = core.replicas(name).map(reportedInstance);
    const observed = observe(instances, rollout);
    const services = (shown?.services ?? []).map((release) => ({
      ...this.#service(release, { application: name, observed, reach }),
      renewedVolumes: this.#renewedVolumes(name, release),
      newerImage: this.#options.imageChoice.newerImage(name, release.service),
    }));
    // If the revision to show is missing, report the application as "rolling out". Records arrive in any
    // order, so this node may learn that a rollout has finished before it has received the revision.
    const status = statusOf(record, rollout) ?? (shown === undefined ? "rolling out" : undefined);
    const lasting = status === "rolling out" ? this.trackDowntimes(name) : [];
    const problems = status === undefined ? problemsOf(shown?.services ?? [], observed) : lasting;
    const state = create(AppStateSchema, {
      name,
      revision: BigInt(numberOf(rollout?.serving ?? "")),
      status: status ?? PROBLEMS.find((worst) => problems.some(({ status }) => status === worst)) ??
        activityOf(services, observed),
      troubles: problems.map(({ text }) => text),
      problem: rollout?.phase === "failed" ? rollout.problem + keptText(name, this.#options) : "",
      services,
      ...hasUrls && urls.withPrivate(name),
      copies: shown?.copies,
      minCopies: shown?.minCopies,
      pendingMoves: pendingMoveSentences(instances),
    });
    return { ...state, problems };
  }

  #service(
    { service, replicaIds }: ServiceRelease,
    { application, observed, reach }: { application: string; observed: Observed; reach: NodeReach },
  ): ServiceState {
    const template = service.template;
    const { instances } = observed;
    // Also read the volumes from the running replicas' spawn requests. These include the volumes that the
    // image declares, which the service's template lacks (see `SlotVolumes`).
    const requests = replicaIds.map((id) => instances.get(id)?.workload.sourceRequest);
    const volumes = new Set([template, ...requests].flatMap((each) => each ? requestedVolumes(each) : []));
    const primaries = [...volumes].flatMap((volume) => this.#options.volumeRecords.holders(volume));
    const nodes = [...new Set(replicaIds.flatMap((id) => instances.get(id)?.nodeName ?? []))].join(" and ");
    const directories = nodes === "" ? [] : pinnedDirectories(template).map((path) => [path, nodes]);
    const copyStates = primaries.flatMap((volume) => this.#copiesOf(volume, reach));
    // While only replicas of another revision exist, as in an update that stops first, show their image.
    const successor = requests.some(Boolean)
      ? undefined
      : instances.values().map(({ workload }) => workload.sourceRequest).find((each) =>
        each?.replica?.service === service.name
      );
    return create(ServiceStateSchema, {
      name: service.name,
      image: (successor ?? template).imageRef,
      replicas: replicaIds.length,
      ready: replicaIds.length - unavailableIds({ service, replicaIds }, observed).length,
      stopped: replicaIds.filter((id) => isStoppedInPlace(id, observed)).length,
      sleeping: replicaIds.filter((id) => instances.get(id)?.workload.status === "sleeping").length,
      workloadIds: replicaIds,
      schedule: service.schedule?.cron,
      hasPrivateUrl: this.#options.urls.isPrivate(application, service),
      volumes: Object.fromEntries([
        ...primaries.map(({ name, nodeName }) => [name, nodeName]),
        ...directories,
      ]),
      copies: Object.fromEntries(
        Map.groupBy(copyStates, ({ volume }) => volume).entries()
          .map(([name, copies]) => [name, copies.map(({ node, state }) => `${node} ${state}`).join(", ")]),
      ),
      copyStates,
      restoredAtMs: Object.fromEntries(
        primaries.filter(({ restoredAtMs }) => restoredAtMs > 0).map((
          each,
        ) => [each.name, BigInt(each.restoredAtMs)]),
      ),
    });
  }

  /**
   * Returns the names of a service's existing anonymous volumes that are mounted inside its bind mounts, for
   * `ServiceState.renewed_volumes`. A global service has such volumes on each of its nodes.
   */
  #renewedVolumes(application: string, release: ServiceRelease): string[] {
    const targets = nestedAnonymousTargets(release.service, application);
    if (targets.length === 0) return [];
    return variantsOf(release).flatMap(({ template }) => template.mounts)
      .filter(({ target }) => targets.includes(target)).map(({ source }) => source)
      .filter((name) => this.#options.volumeRecords.holders(name).length > 0);
  }

  /** Returns the state of each copy of a volume, or none if the volume is not mirrored. */
  #copiesOf({ id, name }: { id: string; name: string }, reach: NodeReach) {
    const register = this.#options.volumeRecords.get(id);
    if (register === undefined || !isMirrored(register)) return [];
    return copiesOf(register)
      .map((copy) => ({ volume: name, node: copy.nodeName, state: mirrorState(copy, { register, reach }) }));
  }

  #revisions(name: string): RevisionState[] {
    const { store } = this.#options;
    const stored = store.revisions.list(name);
    const revisions = stored.filter(({ key }) => !isPartial(key));
    const partialOf = (of: string) =>
      stored.find(({ key }) => isPartial(key) && numberOf(key) === numberOf(of))?.value;
    const rollout = store.rollout(name)?.value;
    const lineage = lineageOf(revisions, store.record(name)?.revision ?? "");
    const byKey = new Map(revisions.map(({ key, value }) => [key, value]));
    const problems = new Map(rollout?.failures.map(({ revision, problem }) => [revision, problem]));
    return revisions.map(({ key, value }) => {
      const problem = problems.get(key) ?? "";
      // A revision's changes are relative to the last predecessor that was not rolled back completely.
      const previous =
        [...lineageOf(revisions, value.previous)].find((each) =>
          !problems.has(each) || problems.get(each)!.endsWith(INTERRUPTED) || partialOf(each) !== undefined
        ) ?? value.previous;
      const isReplaced = lineage.has(key) || numberOf(key) < Math.min(...[...lineage].map(numberOf));
      const failure = numberOf(key) === numberOf(rollout?.serving ?? "") && isPartial(rollout!.serving)
        ? "partly serving"
        : "failed";
      const earlier = problem === "" ? isReplaced ? "replaced" : "lost" : failure;
      return revisionState(value, {
        before: partialOf(previous) ?? byKey.get(previous),
        status: rollout?.serving === key
          ? rollout.phase === "rolling" && rollout.halted.length > 0 ? "being replaced" : "serving"
          : rollout?.revision === key && problem === ""
          ? "rolling out"
          : earlier,
        problem,
      });
    });
  }
}

/** Returns the status of an application that has no problems: "running", "sleeping", "partly stopped" or "stopped". */
function activityOf(services: readonly ServiceState[], observed: Observed): AppState["status"] {
  const active = services.flatMap(({ workloadIds }) => workloadIds)
    .flatMap((id) => observed.instances.get(id)?.workload ?? []).filter(isRunning);
  if (services.some(({ stopped }) => stopped > 0)) return active.length > 0 ? "partly stopped" : "stopped";
  return active.length > 0 && active.every(({ status }) => status === "sleeping") ? "sleeping" : "running";
}

/**
 * Returns an application's status if its cluster records alone determine it, as for "removing". Returns
 * undefined if the status depends on the state of the replicas.
 */
function statusOf(record: AppRecord, rollout: AppRollout | undefined): AppState["status"] | undefined {
  if (record.isRemoving) return "removing";
  if (rollout?.revision !== record.revision || rollout.phase === "rolling") return "rolling out";
  if (rollout.serving === "") return "failed";
  return rollout.opensWith === "" ? undefined : "rolling out";
}

/**
 * Returns the keys of an application's desired revision and of the chain of revisions that it was based on.
 * Revisions outside this chain were usually deployed on the other side of a network partition.
 */
function lineageOf(revisions: readonly StoredRevision[], desired: string): Set<string> {
  const lineage = new Set<string>();
  for (let key = desired; key !== "" && !lineage.has(key);) {
    lineage.add(key);
    key = revisions.find((revision) => revision.key === key)?.value.previous ?? "";
  }
  return lineage;
}

function revisionState(
  { number, createdAtMs, createdBy, cause, commit, services, previous }: AppRevision,
  { before, status, problem }: {
    before: AppRevision | undefined;
    status: RevisionState["status"];
    problem: string;
  },
): RevisionState {
  // If the previous revision has been garbage-collected, the changes are unknown.
  const changes = before === undefined && previous !== ""
    ? []
    : changesBetween(before?.services ?? [], services).filter(({ action }) => action !== "keep");
  return create(RevisionStateSchema, {
    number,
    createdAtMs,
    createdBy,
    cause,
    commit,
    status,
    problem,
    changes,
  });
}

export interface AppUrlsOptions {
  store: AppStore;
  manager: Pick<WorkloadManager, "url" | "domainUrl">;
  settings: { readonly current: { baseDomain: string; areUrlsPublic?: boolean } };
  /** Returns this node's IP address in the cluster. */
  ownAddress: () => string;
  /**
   * If set, URLs use this floating address instead of the node's own address, because it still works after
   * the node fails.
   */
  floatingAddress?: string;
}

/** Provides the URLs of applications. */
export class AppUrls {
  readonly #options: AppUrlsOptions;

  constructor(options: AppUrlsOptions) {
    this.#options = options;
  }

  /** Whether the owner has set a base URL, so that new URLs of bare ports are public. */
  get arePublic(): boolean {
    return this.#options.settings.current.areUrlsPublic === true;
  }

  /** Reports whether a service's URL answers only clients on a node or in a private network. */
  isPrivate(application: string, { name, template }: Pick<Service, "name" | "template">): boolean {
    if (privateUrlPort(template) === undefined) return false;
    return !this.arePublic || this.#options.store.directories.get(application).privateUrls.includes(name);
  }

  /** Returns the fields of a `RolloutOutcome` that tell the user where to reach the application. */
  outcome(
    application: string,
  ): Pick<RolloutOutcome, "urls" | "privateUrls" | "nodeHost" | "unregisteredDomain"> {
    return { ...this.withPrivate(application), ...this.#hosts() };
  }

  #hosts() {
    const { settings: { current: { baseDomain } }, ownAddress } = this.#options;
    const isDefault = [DEFAULT_BASE_URL, INSTALLED_BASE_URL].includes(baseDomain);
    return { nodeHost: urlHost(ownAddress()), unregisteredDomain: isDefault ? baseDomain : "" };
  }

  /**
   * Returns the URLs of the serving revision, or of the first revision while it is being rolled out. There is
   * one URL per domain or route and, for each service, one for an HTTP port and one for a published TCP port.
   *
   * If only one service has TCP ports, it uses the application's name as its host name. A name under an
   * unregistered base domain is returned only if the service cannot be reached by a domain or an IP address.
   */
  of(application: string): string[] {
    return this.withPrivate(application).urls;
  }

  /** Returns the URLs of {@linkcode of}, and those among them that answer only on a node or in a private network. */
  withPrivate(application: string): Pick<AppState, "urls" | "privateUrls"> {
    const { store, manager, floatingAddress } = this.#options;
    const rollout = store.rollout(application)?.value;
    const key = rollout?.serving || (rollout?.phase === "failed" ? "" : store.record(application)?.revision);
    const services = (store.revisions.get(application, key ?? "")?.services ?? []).map(({ service }) =>
      service
    )
      .filter((service) => replicaCount(service) > 0).map((service) => ({
        ...specOf(service),
        name: service.name,
        isPrivate: this.isPrivate(application, service),
      }));
    const named = services.filter(({ ports, published }) => ports.length > 0 || published.some(isOpenTcp));
    const { nodeHost, unregisteredDomain } = this.#hosts();
    const ingressHost = floatingAddress === undefined ? nodeHost : urlHost(floatingAddress);
    const idOf = (name: string) => named.length === 1 ? application : serviceLabel(application, name);
    const urls = services.flatMap(({ name, domains, rules, ports, ownPorts, published }) => {
      const id = idOf(name);
      const host = unregisteredDomain === ""
        ? `${id}.${this.#options.settings.current.baseDomain}`
        : ingressHost;
      const byHost = Map.groupBy(
        published.filter(({ protocol }) => protocol === "tcp"),
        ({ hostAddress }) =>
          hostAddress === undefined || ["0.0.0.0", "::"].includes(hostAddress) ? host : urlHost(hostAddress),
      );
      const direct = Array.from(byHost, ([host, mappings]) => publishedUrl(host, mappings));
      if (ports.length === 0) return direct;
      const spec = { ports, ownPorts };
      const urlOf = (domain: string) =>
        domain === "" ? manager.url({ id, spec }) : manager.domainUrl(domain, spec);
      if (rules !== undefined) {
        const served = rules.filter(({ isRefused, redirects }) => !isRefused || redirects.length > 0);
        return [
          ...new Set(served.map(({ domain, path }) => urlOf(domain) + (path === "/" ? "" : path))),
          ...direct,
        ];
      }
      if (unregisteredDomain === "") return [...[...domains, ""].map(urlOf), ...direct];
      // A port that is dedicated to the service accepts any Host header, so the URL can use an IP address.
      const own = { ports: ports.filter(({ hostPort }) => ownPorts.includes(hostPort)), ownPorts };
      const proxied = [
        ...domains.map(urlOf),
        ...own.ports.length > 0 ? [manager.domainUrl(ingressHost, own)] : [],
      ];
      return [...proxied.length > 0 ? proxied : [urlOf("")], ...direct];
    });
    const origins = services.filter(({ isPrivate }) => isPrivate)
      .map(({ name, ports, ownPorts }) => manager.url({ id: idOf(name), spec: { ports, ownPorts } }));
    return {
      urls,
      privateUrls: urls.filter((url) => origins.some((each) => `${url}/`.startsWith(`${each}/`))),
    };
  }
}

/**
 * Returns whether a TCP port is published on all addresses, and can therefore be reached through any host
 * name of the nodes.
 */
function isOpenTcp({ protocol, hostAddress }: PublishedMapping): boolean {
  return protocol === "tcp" && hostAddress === undefined;
}
