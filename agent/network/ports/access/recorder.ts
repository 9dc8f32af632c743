import { Mutex } from "async-mutex";
import type { VmSpawnRequest } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { Closure, type PortAccess } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import type { ClusterCore } from "../../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../../cluster/core/reads.ts";
import {
  exclusivePorts,
  hostPortsText,
  overlap,
  parseHostPorts,
  type PublishedMapping,
} from "../../../spec/ports.ts";
import { closedByAfter, DOCKER } from "./decision.ts";
import type { Firewalls } from "./firewalls.ts";
import type { PortAccessRecords } from "./records.ts";

export interface PortAccessRecorderOptions {
  nodeId: string;
  records: PortAccessRecords;
  firewalls: Pick<Firewalls, "own" | "of">;
  core: Pick<ClusterCore, "list" | "replicas" | "nodes" | "isMember" | "lifeOf" | "isStopped">;
  nowMs: () => number;
}

/** A deployment of some or all services of an application. */
export interface DeployedPorts {
  services: readonly Service[];
  /** Key of the revision. */
  revision: string;
  /** The ports that are closed to public addresses in Docker, from which the application migrates. */
  closedInDocker?: readonly string[];
  isDryRun?: boolean;
  action: string;
  signal?: AbortSignal;
}

/** Writes the records of port access: at a deployment, at a workload's first start, at a closure, and at the upgrade. */
export class PortAccessRecorder {
  readonly #options: PortAccessRecorderOptions;
  /** Orders this node's additions of its own firewall to the records. */
  readonly #lock = new Mutex();

  constructor(options: PortAccessRecorderOptions) {
    this.#options = options;
  }

  /**
   * Reads the firewalls of the nodes that run the services or have closed their ports, and records the result.
   * This is the only way in which an application's closed port opens. The caller holds the application's lock.
   */
  async deploying(application: string, deployed: DeployedPorts): Promise<void> {
    const { core } = this.#options;
    if (deployed.isDryRun) return;
    await Promise.all(deployed.services.map(({ name, template }) => {
      const replicas = core.replicas(application)
        .filter(({ workload }) => workload.sourceRequest!.replica!.service === name);
      return this.#recordService(template, { ...deployed, application, replicas });
    }));
  }

  /**
   * Adds this node's firewall to the records before a new workload starts here. Moves, failovers and replicas
   * that no deployment has asked for change nothing. Throws if the firewall cannot be read.
   */
  async starting(request: VmSpawnRequest, { id, isNew }: { id: string; isNew: boolean }): Promise<void> {
    const ports = exclusivePorts(request);
    if (ports.length === 0) return;
    const { records, core } = this.#options;
    await this.#lock.runExclusive(async () => {
      const own = identityOf(id, request);
      const isAdopted = !isNew && ports.some((each) => {
        const access = records.get(each);
        return access?.owner === own.owner && access.workloadId === "";
      });
      const identity = isAdopted ? { ...own, workloadId: "" } : own;
      const unread = ports.filter((each) => {
        const access = records.get(each);
        if (!belongsTo(access, identity)) return true;
        const isDeployed = isNew && access.revision === request.replica?.revision;
        return isDeployed || access.unreadNodeIds.includes(this.#options.nodeId);
      });
      for (const each of ports) {
        // An application has adopted the standalone workload, and keeps its record.
        const access = records.get(each);
        if (request.replica && belongsTo(access, identity)) {
          await records.put(each, { ...access, ...identity });
        }
      }
      await this.#addOwnFirewall(unread, { ...identity, publicPorts: request.publicPorts });
      if (request.replica === undefined) {
        await records.removeWhere(({ workloadId }) => workloadId !== "" && core.isStopped(workloadId));
      }
    });
  }

  /** Adds this node's firewall to the records of ports that it has closed. Throws if the firewall cannot be read. */
  closing(ports: readonly PublishedMapping[]): Promise<void> {
    return this.#lock.runExclusive(async () => {
      for (const port of ports) {
        const access = this.#options.records.get(port);
        if (access !== undefined) await this.#addOwnFirewall([port], { ...access, publicPorts: [] });
      }
    });
  }

  /** Records the ports of the workloads that an earlier release has started, on whichever node they run. */
  async recordUpgrade(): Promise<void> {
    const { core, records, nowMs } = this.#options;
    const users = core.list().flatMap(({ nodeId, workload: { id, sourceRequest: request } }) =>
      request === undefined
        ? []
        : exclusivePorts(request).map((ports) => ({ ports, nodeId, identity: identityOf(id, request) }))
    ).filter(({ ports }) => records.get(ports) === undefined);
    const hasOthers = core.nodes().some(({ id, isSelf }) => !isSelf && this.#isMember(id));
    for (const group of Map.groupBy(users, ({ ports }) => hostPortsText(ports)).values()) {
      const [{ ports, identity }] = group;
      if (records.get(ports) !== undefined) continue;
      const unreadNodeIds = [...new Set(group.map(({ nodeId }) => nodeId))];
      await records.put(ports, { ...identity, unreadNodeIds, upgradedAtMs: hasOthers ? nowMs() : 0 });
    }
  }

  /** Adds this node's firewall to the records that wait for it. Throws if the firewall cannot be read. */
  completeUnread(): Promise<void> {
    const { nodeId, records, core } = this.#options;
    return this.#lock.runExclusive(async () => {
      for (const access of records.list().filter(({ unreadNodeIds }) => unreadNodeIds.includes(nodeId))) {
        const hostPorts = parseHostPorts(access.hostPorts);
        const mapping = core.list().flatMap(({ workload: { sourceRequest: request } }) =>
          request === undefined ? [] : exclusivePorts(request)
        ).find((each) => hostPortsText(each) === access.hostPorts);
        const ports = mapping ?? { ...hostPorts, containerPort: hostPorts.hostPort };
        await this.#addOwnFirewall([ports], { ...access, publicPorts: [] });
      }
    });
  }

  async #recordService(
    template: VmSpawnRequest,
    { application: owner, replicas, revision, closedInDocker = [], signal }: DeployedPorts & {
      application: string;
      replicas: readonly ListedInstance[];
    },
  ): Promise<void> {
    const { nodeId, records, firewalls, core } = this.#options;
    const ports = exclusivePorts(template);
    if (ports.length === 0) return;
    const isMember = (id: string) => this.#isMember(id);
    const owned = records.list().filter((access) => access.owner === owner);
    const earlierOf = (port: PublishedMapping) => {
      const same = owned.filter(({ hostPorts }) => hostPorts === hostPortsText(port));
      return same.length > 0
        ? same
        : owned.filter(({ hostPorts }) => overlap(parseHostPorts(hostPorts), port));
    };
    const nodesOf = (port: PublishedMapping) =>
      [
        ...new Set([
          ...replicas.map((each) => each.nodeId),
          ...earlierOf(port).flatMap((
            { closedBy, unreadNodeIds },
          ) => [...Object.keys(closedBy), ...unreadNodeIds]),
        ]),
      ].filter(isMember);
    const asked = [...new Set(ports.flatMap(nodesOf))].filter((id) =>
      id === nodeId || core.lifeOf(id) === "live"
    );
    const results = new Map(
      await Promise.all(asked.map(async (id) => [id, await firewalls.of(id, { ports, signal })] as const)),
    );
    for (const [index, port] of ports.entries()) {
      const text = hostPortsText(port);
      if (template.publicPorts.includes(text)) {
        await records.put(port, { owner, isPublic: true });
        continue;
      }
      const readings = new Map(
        nodesOf(port).flatMap((id) => {
          const closure = results.get(id)?.[index];
          return closure === undefined ? [] : [[id, closure] as const];
        }),
      );
      const before = earlierOf(port).map(({ closedBy }) => closedBy);
      if (closedInDocker.includes(text)) before.push({ [DOCKER]: Closure.ALL });
      const closedBy = closedByAfter(before, { readings, isMember });
      const unreadNodeIds = nodesOf(port).filter((id) => !readings.has(id) && closedBy[id] !== Closure.ALL);
      await records.put(port, { owner, revision, closedBy, unreadNodeIds });
    }
  }

  /** Records which of the ports this node's firewall closes. Never opens a port of the same owner. */
  async #addOwnFirewall(
    ports: readonly PublishedMapping[],
    { owner, workloadId, publicPorts }: Identity & { publicPorts: readonly string[] },
  ): Promise<void> {
    if (ports.length === 0) return;
    const { nodeId, records, firewalls } = this.#options;
    const closures = await firewalls.own(ports);
    for (const [index, port] of ports.entries()) {
      const stored = records.get(port);
      const access = belongsTo(stored, { owner, workloadId }) ? stored : undefined;
      const isPublic = access?.isPublic ?? publicPorts.includes(hostPortsText(port));
      const closure = isPublic ? Closure.NONE : Math.max(closures[index], access?.closedBy[nodeId] ?? 0);
      // The record of the replica's deployment may be on its way, and must not be replaced by an open one.
      if (stored === undefined && workloadId === "" && closure === Closure.NONE) continue;
      await records.put(port, {
        ...access ?? { owner, workloadId, isPublic },
        closedBy: { ...access?.closedBy, ...closure !== Closure.NONE && { [nodeId]: closure } },
        unreadNodeIds: access?.unreadNodeIds.filter((id) => id !== nodeId) ?? [],
      });
    }
  }

  /** Reports whether a node belongs to the cluster. A cluster without enrolment knows its nodes only from gossip. */
  #isMember(id: string): boolean {
    const { nodeId, core } = this.#options;
    return id === nodeId || core.isMember(id) || (core.lifeOf(id) ?? "left") !== "left";
  }
}

type Identity = Pick<PortAccess, "owner" | "workloadId">;

function identityOf(id: string, { replica, name }: VmSpawnRequest): Identity {
  return replica ? { owner: replica.application, workloadId: "" } : { owner: name || id, workloadId: id };
}

/** Reports whether a record is about this workload. A new standalone workload does not inherit by its name. */
function belongsTo(access: PortAccess | undefined, { owner, workloadId }: Identity): access is PortAccess {
  return access?.owner === owner && (workloadId === "" || workloadId === access.workloadId);
}
