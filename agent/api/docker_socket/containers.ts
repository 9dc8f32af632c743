import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded, isRunning } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { Availability } from "../../cluster/core/routing/temporary_unavailability.ts";
import type { SealedLabels } from "../../cluster/state/sealed_labels.ts";
import type { PrivateNetworks } from "../../network/discovery/private_networks.ts";
import { dockerId, replicaDockerId } from "../../spec/docker/docker_id.ts";
import { DOCKER_NAMES, listedLabels } from "../../spec/labels.ts";
import { joinedService } from "../../spec/namespaces.ts";
import { replicaName } from "../../spec/replica_name.ts";
import { copiedVariables, type RoutingVariables } from "../../spec/docker/routing_variables.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { desiredReplicas } from "../../apps/core/situation.ts";

/** The properties of a container in the emulated Docker API that stay the same until the next deployment. */
interface Description {
  /** 64 hexadecimal digits. The first 12 are the default host name of a replica, as in Docker. */
  id: string;
  name: string;
  /** Name with which the container's logs are read: `APP/SERVICE.N`, or the id of a standalone workload. */
  logName: string;
  /**
   * Identifies the service or standalone workload that the container belongs to; see `NetworkMember.owner`.
   */
  owner: string;
  slot: number;
  /** Id of the workload that the revision has assigned to this replica number. */
  workloadId: string;
  labels: Readonly<Record<string, string>>;
  variables: RoutingVariables;
  /** Docker's name of each private network, by the network's name in the cluster. */
  networks: Readonly<Record<string, string>>;
  /** The fields of the spawn request that the emulated Docker socket may reveal. */
  request: Pick<VmSpawnRequest, "imageRef" | "imageDigest" | "tty" | "networkMode" | "publish">;
  /** TCP ports that are not published: from `expose`, from the image, and the targets of Hypercore's proxy. */
  exposedPorts: readonly number[];
  hostname: string;
  /**
   * Id of the container whose network namespace this container shares, as listed by the emulated Docker API.
   * Traefik uses that container's address.
   */
  joinedId?: string;
}

/**
 * What the Docker socket lists as a container: one replica slot of a service, whichever workload currently
 * fills it, or a standalone workload.
 */
export interface Container extends Description {
  state: "created" | "running" | "restarting" | "exited";
  health: WorkloadState["health"];
  /** The workload that currently fills this replica slot. Absent while there is none. */
  workload?: Pick<
    WorkloadState,
    "id" | "createdAtMs" | "startedAtMs" | "changedAtMs" | "exitCode" | "restarts"
  >;
  /** Virtual address at which the client reaches the container; empty if they share no network. */
  address: string;
}

export interface ContainersOptions {
  core: Pick<ClusterCore, "list" | "availabilityOf">;
  labels: Pick<SealedLabels, "open" | "variablesOf">;
  apps: Pick<AppStore, "names" | "record" | "rollout" | "revisions" | "desiredReleases" | "watch">;
  discovery: Pick<PrivateNetworks, "directory">;
}

/**
 * Lists the containers of the whole cluster for the emulated Docker API. Each container represents one
 * numbered replica of a service, so its id, name and address survive restarts, updates and moves. A reverse
 * proxy that reads this API therefore never has to follow such changes.
 */
export class Containers {
  readonly #options: ContainersOptions;
  /**
   * Cache of the container descriptions, by application name. Decoding all revisions for every list would be
   * slow.
   */
  readonly #described = new Map<string, Description[]>();
  /**
   * The port that the image of each service or standalone workload exposes. It is remembered while the
   * container is being replaced.
   */
  #imagePorts = new Map<string, number>();

  constructor(options: ContainersOptions) {
    this.#options = options;
    options.apps.watch((name) => this.#described.delete(name));
  }

  /** Returns all containers, with the addresses that a local workload in these networks can use. */
  list(client: { networks: readonly string[] }): Container[] {
    const { core, labels, apps, discovery: { directory } } = this.#options;
    const instances = core.list().filter(({ workload }) => workload.sourceRequest !== undefined);
    const byOwner = Map.groupBy(instances, ({ workload }) => ownerOf(workload));
    const replicas = [...apps.names].flatMap((name) => this.#replicas(name));
    const owners = new Set(replicas.map(({ owner }) => owner));
    const standalone = instances
      .filter(({ workload }) => !workload.sourceRequest!.replica && !owners.has(ownerOf(workload)))
      .map(({ workload }) => labels.open(workload))
      .filter(({ sourceRequest }) => sourceRequest!.isListed)
      .map((workload) => describeStandalone(workload, labels.variablesOf(workload)));
    const awaited = new Set(
      directory.state.members.flatMap(({ owner, isAwaited }) => isAwaited ? owner : []),
    );
    const book = directory.zoneOf(client.networks)?.book;
    const all = [...replicas, ...standalone];
    this.#imagePorts = new Map(all.map(({ owner }) => {
      const started = byOwner.get(owner)?.find(({ workload }) => workload.startedAtMs > 0n);
      return [owner, started?.workload.exposedPort ?? this.#imagePorts.get(owner) ?? 0];
    }));
    return all.map((description) => {
      const { owner, slot, workloadId } = description;
      const siblings = byOwner.get(owner) ?? [];
      const instance = currentInstance(siblings, description);
      // A service is "awaited" if this agent has just restarted and knows it only from a list that the
      // previous agent saved, because the agent on the service's node is down. Report such a service as
      // temporarily unavailable.
      const availability = siblings.length === 0 && awaited.has(owner)
        ? "switching"
        : core.availabilityOf(siblings.at(0)?.workload.id ?? workloadId);
      // Find the networks that the listed container shares with the client of the Docker socket, such as
      // Traefik. If there are any, show only those. Traefik picks any of the listed networks, and it can
      // reach the container only in a shared one.
      const shared = Object.entries(description.networks).filter(([name]) => client.networks.includes(name));
      const ports = new Set([...description.exposedPorts, this.#imagePorts.get(owner)!]);
      const isPublished = (port: number) =>
        description.request.publish.some((each) => each.protocol === "tcp" && each.port === port);
      return {
        ...description,
        exposedPorts: [...ports].filter((port) => port > 0 && port <= 0xffff && !isPublished(port)),
        ...stateOf(instance, availability),
        ...shared.length > 0 && { networks: Object.fromEntries(shared) },
        workload: instance?.workload,
        address: shared.length > 0 && book?.addressOf({ owner, slot, isExclusive: false }) || "",
      };
    });
  }

  /**
   * Describes an application's replicas for the emulated Docker API. Includes the revision that serves
   * requests, and any services that a rollout is adding. All replicas of a service get the labels of the same
   * revision, because Traefik drops a router that two containers define differently.
   */
  #replicas(application: string): Description[] {
    const known = this.#described.get(application);
    if (known !== undefined) return known;
    const { apps } = this.#options;
    const serving = apps.revisions.get(application, apps.rollout(application)?.value.serving ?? "")?.services;
    const releases = [...apps.desiredReleases(application), ...serving ?? []];
    const byService = new Map(releases.map((release) => [release.service.name, release]));
    const described = [...byService.values()].flatMap((release) => describeService(application, release));
    // Do not cache an empty result. It can mean that the revision cannot be decrypted yet, and nothing would
    // invalidate the cache once it can.
    if (releases.length > 0) this.#described.set(application, described);
    return described;
  }
}

function describeService(application: string, release: ServiceRelease): Description[] {
  const { name: service, template } = release.service;
  const labels = listedLabels(release.service);
  if (labels === undefined) return [];
  const replicas = desiredReplicas({ services: [{ ...release, outdated: {} }] });
  const serviceKey = labels[DOCKER_NAMES.service] ?? service;
  const containerName = replicas.length === 1 ? labels[DOCKER_NAMES.container] : undefined;
  const exposed = labels[DOCKER_NAMES.expose]?.split(",").map(Number) ?? [];
  const shown = Object.entries(labels).filter(([name]) => !name.startsWith(DOCKER_NAMES.prefix));
  const joined = joinedService(template);
  return replicas.map(({ id, slot }) => ({
    ...describe(template, replicaDockerId({ application, service, slot })),
    exposedPorts: [...Object.values(template.ports), ...exposed],
    name: containerName ?? `${application}-${serviceKey}-${slot}`,
    networks: Object.fromEntries(
      template.networks.map((name) => [name, labels[DOCKER_NAMES.network + name] ?? name]),
    ),
    logName: replicaName({ application, service, slot }),
    owner: `${application}/${service}`,
    slot,
    workloadId: id,
    joinedId: joined && replicaDockerId({ application, service: joined, slot: 1 }),
    variables: copiedVariables(release.service),
    hostname: release.hostnames[id] ?? template.hostname,
    labels: {
      ...Object.fromEntries(shown),
      "com.docker.compose.project": application,
      "com.docker.compose.service": serviceKey,
      "com.docker.compose.container-number": String(slot),
      "com.docker.compose.oneoff": "False",
    },
  }));
}

function describeStandalone(workload: WorkloadState, variables: RoutingVariables): Description {
  const request = workload.sourceRequest!;
  return {
    ...describe(request, dockerId(workload.id)),
    name: request.name || workload.id,
    logName: workload.id,
    owner: ownerOf(workload),
    slot: 1,
    workloadId: workload.id,
    hostname: request.hostname || request.name || workload.id,
    labels: request.labels,
    variables,
    networks: Object.fromEntries(request.networks.map((name) => [name, name])),
  };
}

function describe(request: VmSpawnRequest, id: string) {
  const { imageRef, imageDigest, tty, networkMode, publish, ports } = request;
  return {
    id,
    request: { imageRef, imageDigest, tty, networkMode, publish },
    exposedPorts: Object.values(ports),
  };
}

function ownerOf({ id, sourceRequest }: WorkloadState): string {
  const { replica, name } = sourceRequest!;
  if (replica !== undefined) return `${replica.application}/${replica.service}`;
  return name === "" ? id : `${name}/${name}`;
}

/**
 * Chooses the instance that represents a replica slot. During an update there are two candidates, the old and
 * the new one.
 */
function currentInstance(
  siblings: readonly ListedInstance[],
  { slot, workloadId }: Description,
): ListedInstance | undefined {
  const own = siblings.filter(({ workload }) => (workload.sourceRequest!.replica?.slot ?? 1) === slot);
  return own.find(({ workload }) => workload.id === workloadId) ?? own.at(0);
}

/**
 * Returns the state that the Docker API reports for a replica. The state stays "running" while the replica's
 * container is being replaced, because its virtual address then leads to another replica, or holds
 * connections until the new container is up.
 */
function stateOf(
  instance: ListedInstance | undefined,
  availability: Availability,
): Pick<Container, "state" | "health"> {
  const { status = "starting", health = "" } = instance?.workload ?? {};
  if (availability === "switching") return { state: "running", health: health && "healthy" };
  if (instance !== undefined && (hasEnded(instance.workload) || status === "stopped")) {
    return { state: "exited", health: "" };
  }
  if (status === "backing-off") return { state: "restarting", health: "" };
  if (availability === "serving") {
    return { state: "running", health: health === "starting" ? "healthy" : health };
  }
  if (instance?.isLive && isRunning(instance.workload)) return { state: "running", health };
  return { state: status === "starting" ? "created" : "exited", health: "" };
}
