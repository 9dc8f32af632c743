import { create } from "@bufbuild/protobuf";
import {
  type AppRevision,
  type AppRollout,
  type AppState,
  AppStateSchema,
  type RevisionState,
  RevisionStateSchema,
  type ServiceRelease,
  type ServiceState,
  ServiceStateSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { isServing } from "../cluster/core/copies.ts";
import type { ListedCopy } from "../cluster/core/reads.ts";
import { numberOf } from "../cluster/core/revision_key.ts";
import { serviceLabel } from "../cluster/core/service_plan.ts";
import { pinnedFolders } from "../spec/folders.ts";
import { requestedVolumes } from "../spec/mounts.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import { copiesOf, mirrorState } from "../volumes/core/mirroring.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { AppStore, StoredRevision } from "./app_store.ts";
import { specOf } from "./check_application.ts";
import { changesBetween } from "./core/plan.ts";
import { replicaCount } from "./core/releases.ts";

/** Dependencies of {@linkcode AppStates}. */
export interface AppStatesOptions {
  store: AppStore;
  core: Pick<ClusterCore, "replicas" | "unreachable">;
  volumeRecords: Pick<VolumeRecords, "holders" | "get">;
  urls: AppUrls;
}

/** Provides the state of applications for the API, based on this node's records and view of the cluster. */
export class AppStates {
  readonly #options: AppStatesOptions;

  constructor(options: AppStatesOptions) {
    this.#options = options;
  }

  /**
   * Returns the application with this name and its revisions, or an empty list if it does not exist. If `application` is empty,
   * returns all applications without their revisions, ordered by name.
   */
  list(application: string): AppState[] {
    const { store } = this.#options;
    if (application === "") return [...store.names].sort().flatMap((name) => this.#state(name) ?? []);
    const state = this.#state(application);
    if (state === undefined) return [];
    return [{ ...state, revisions: this.#revisions(application) }];
  }

  #state(name: string): AppState | undefined {
    const { store, core, urls } = this.#options;
    const record = store.record(name);
    if (record === undefined) return undefined;
    const rollout = store.rollout(name)?.value;
    const shown = store.revision(name, rollout?.serving || record.revision);
    const copies = new Map(core.replicas(name).map((copy) => [copy.workload.id, copy]));
    const services = (shown?.services ?? []).map((release) =>
      this.#service(release, { copies, completedIds: rollout?.completedIds ?? [] })
    );
    const isDegraded = services.some(({ ready, replicas }) => ready < replicas);
    return create(AppStateSchema, {
      name,
      revision: BigInt(numberOf(rollout?.serving ?? "")),
      status: record.isRemoving ? "removing" : statusOf(rollout, { desired: record.revision, isDegraded }),
      problem: rollout?.phase === "failed" ? rollout.problem : "",
      services,
      urls: urls.of(name),
    });
  }

  #service(
    { service, replicaIds }: ServiceRelease,
    { copies, completedIds }: { copies: ReadonlyMap<string, ListedCopy>; completedIds: readonly string[] },
  ): ServiceState {
    const template = service!.template!;
    // A completed job needs no container, which a later rollout or the loss of its node can remove.
    const isReady = (id: string) => {
      const copy = copies.get(id);
      return completedIds.includes(id) || copy?.workload.status === "completed" ||
        (copy?.isLive === true && isServing(copy.workload));
    };
    // Unlike the template, the spawn requests of running replicas include the volumes that the image declares (see `SlotVolumes`).
    const requests = replicaIds.map((id) => copies.get(id)?.workload.sourceRequest);
    const volumes = new Set([template, ...requests].flatMap((each) => each ? requestedVolumes(each) : []));
    const holders = [...volumes].flatMap((volume) => this.#options.volumeRecords.holders(volume));
    const nodes = [...new Set(replicaIds.flatMap((id) => copies.get(id)?.nodeName ?? []))].join(" and ");
    const folders = nodes === "" ? [] : pinnedFolders(template).map((path) => [path, nodes]);
    return create(ServiceStateSchema, {
      name: service!.name,
      image: template.imageRef,
      replicas: replicaIds.length,
      ready: replicaIds.filter(isReady).length,
      workloadIds: replicaIds,
      volumes: Object.fromEntries([...holders.map(({ name, nodeName }) => [name, nodeName]), ...folders]),
      copies: Object.fromEntries(
        holders.map(({ id, name }) => [name, this.#copiesOf(id)]).filter(([, text]) => text !== ""),
      ),
      restoredAtMs: Object.fromEntries(
        holders.filter(({ restoredAtMs }) => restoredAtMs > 0).map((
          each,
        ) => [each.name, BigInt(each.restoredAtMs)]),
      ),
    });
  }

  /** Describes the copies of a mirrored volume; empty for another one. */
  #copiesOf(volumeId: string): string {
    const { core, volumeRecords } = this.#options;
    return copiesOf(volumeRecords.get(volumeId))
      .map((copy) => `${copy.nodeName} ${mirrorState(copy, core.unreachable([copy.nodeId]).length === 0)}`)
      .join(", ");
  }

  #revisions(name: string): RevisionState[] {
    const { store } = this.#options;
    const revisions = store.revisions(name);
    const rollout = store.rollout(name)?.value;
    const lineage = lineageOf(revisions, store.record(name)?.revision ?? "");
    const byKey = new Map(revisions.map(({ key, value }) => [key, value]));
    return revisions.map(({ key, value }) => {
      const problem = rollout?.failures.find(({ revision }) => revision === key)?.problem ?? "";
      const isReplaced = lineage.has(key) || numberOf(key) < Math.min(...[...lineage].map(numberOf));
      const earlier = problem === "" ? isReplaced ? "replaced" : "lost" : "failed";
      return revisionState(value, {
        before: byKey.get(value.previous),
        status: rollout?.serving === key
          ? "serving"
          : rollout?.revision === key && problem === ""
          ? "rolling out"
          : earlier,
        problem,
      });
    });
  }
}

function statusOf(
  rollout: AppRollout | undefined,
  { desired, isDegraded }: { desired: string; isDegraded: boolean },
): string {
  if (rollout?.revision !== desired || rollout.phase === "rolling") return "rolling out";
  if (rollout.phase === "failed") return "failed";
  return isDegraded ? "degraded" : "running";
}

/**
 * Returns the keys of the desired revision and its predecessors. Revisions outside this lineage were usually deployed on the other
 * side of a network partition.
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
  { number, createdAtMs, createdBy, cause, services, previous }: AppRevision,
  { before, status, problem }: { before: AppRevision | undefined; status: string; problem: string },
): RevisionState {
  // If the previous revision has been garbage-collected, the changes are unknown.
  const changes = before === undefined && previous !== ""
    ? []
    : changesBetween(before?.services ?? [], services).filter(({ action }) => action !== "keep");
  return create(RevisionStateSchema, { number, createdAtMs, createdBy, cause, status, problem, changes });
}

/** Provides the URLs of applications. */
export class AppUrls {
  readonly #options: { store: AppStore; manager: Pick<WorkloadManager, "url" | "domainUrl"> };

  constructor(options: { store: AppStore; manager: Pick<WorkloadManager, "url" | "domainUrl"> }) {
    this.#options = options;
  }

  /**
   * Returns the URLs of an application: one per domain, and one per service with TCP ports. If only one service has TCP ports,
   * its host name is the application's name.
   */
  of(application: string): string[] {
    const { store, manager } = this.#options;
    const revision = store.revision(application, store.record(application)?.revision ?? "");
    const services = (revision?.services ?? []).map(({ service }) => service!).filter((service) =>
      replicaCount(service) > 0 && urlPorts(specOf(service)).ports.length > 0
    );
    return services.flatMap((service) => {
      const spec = specOf(service), { domains } = spec, { ports, ownPorts } = urlPorts(spec);
      const host = services.length === 1 ? application : serviceLabel(application, service.name);
      const url = manager.url({ id: host, spec: { ports, ownPorts } });
      return [...domains.map((domain) => manager.domainUrl(domain, { ports, ownPorts })), url];
    });
  }
}

/** Returns the ports that a service's URL may have. Every host name of the nodes leads to a port that is published on all addresses. */
function urlPorts({ ports, ownPorts, published }: WorkloadSpec): Pick<WorkloadSpec, "ports" | "ownPorts"> {
  const open = published.filter(({ protocol, hostAddress }) =>
    protocol === "tcp" && hostAddress === undefined
  );
  return { ports: [...ports, ...open], ownPorts: [...ownPorts, ...open.map(({ hostPort }) => hostPort)] };
}
