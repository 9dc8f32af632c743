import { fromJson, type JsonValue } from "@bufbuild/protobuf";
import { type Service, ServiceSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { requestedVolumes } from "../../agent/spec/mounts.ts";
import { AppNode } from "./app_node.ts";
import { SimRecords } from "./app_records.ts";
import { Violation } from "./checks.ts";
import type { SimAgent } from "./cluster_agent.ts";
import type { ClusterWorld } from "./cluster_world.ts";

/** Deliberate bugs; the checks must detect each. */
export const APP_CANARIES = ["stop-first", "no-admission", "no-stop", "unpinned"] as const;
/** One of {@linkcode APP_CANARIES}. */
export type AppCanary = typeof APP_CANARIES[number];

const REPLICAS = 2;

/** What changes between the revisions of a simulated application. */
export interface ShopVersion {
  /** Images of the services. */
  web: string;
  db: string;
  files: string;
  /** Number of replicas of `web` that are replaced at a time; all by default. */
  parallelism?: number;
  /** Name of the service with a folder of its node. */
  filesName: string;
  /** Path that it mounts, below the application's folder. */
  subfolder: string;
}

/** Returns the services of a simulated application: one with replicas, one with a volume, and one with a folder of its node. */
function shopServices(name: string, version: ShopVersion, canary?: AppCanary): Service[] {
  const service = (init: JsonValue) => fromJson(ServiceSchema, init);
  const volume = { type: "volume", source: `${name}_data`, target: "/data" };
  const source = `/srv/${name}${version.subfolder}`;
  const directory = {
    type: "bind",
    source,
    target: "/data",
    ...(canary === "unpinned" && { pinned: false }),
  };
  return [
    service({
      name: "web",
      replicas: REPLICAS,
      updateParallelism: version.parallelism ?? 0,
      template: { imageRef: version.web, memory: 64 },
    }),
    service({ name: "db", template: { imageRef: version.db, memory: 64, mounts: [volume] } }),
    service({
      name: version.filesName,
      template: { imageRef: version.files, memory: 64, mounts: [directory] },
    }),
  ];
}

/** Applications on a simulated cluster, and the properties that must hold. */
export class AppCluster {
  readonly nodes = new Map<SimAgent, AppNode>();
  readonly names: string[] = [];
  /** Time for which a controller caches its ranking of the live nodes, milliseconds. */
  rankingMs = 0;
  /** Node of each volume. */
  readonly homes = new Map<string, string>();
  /** Node on which each application first wrote to its folder. */
  readonly #directoryNodes = new Map<string, string>();
  readonly #records = new Map<SimAgent, SimRecords>();
  readonly #changedOn = new Map<string, SimAgent>();

  constructor(readonly world: ClusterWorld, readonly canary?: AppCanary) {
    for (const agent of world.agents) {
      const records = new SimRecords(world, agent, (other) => this.#records.get(other)!);
      this.#records.set(agent, records);
      this.nodes.set(agent, new AppNode(this, agent, records));
    }
  }

  /** Deploys through a node that is up. */
  deploy(name: string, version: ShopVersion, through: SimAgent): void {
    if (!this.names.includes(name)) this.names.push(name);
    this.lock(`app/${name}`, through);
    this.nodes.get(through)!.deploy(name, shopServices(name, version, this.canary));
  }

  /** Takes and releases a lock. It names the node that made the last change, from which the next one fetches the records. */
  lock(key: string, through: SimAgent): void {
    const last = this.#changedOn.get(key);
    if (last?.node.up && this.nodes.get(through)!.isLive(last.id)) {
      this.#records.get(through)!.catchUp(this.#records.get(last)!);
    }
    this.#changedOn.set(key, through);
  }

  /** Throws if two running containers use one volume or folder, or one uses the folder of another node than its application did before. */
  always(): void {
    const users = new Map<string, string>();
    for (const { id: nodeId, runtime } of this.world.agents) {
      for (const { id, request, status } of runtime.workloads.values()) {
        if (status !== "running") continue;
        const data = requestedVolumes(request).map((volume) => `volume ${volume}`);
        if (request.mounts.some(({ type }) => type === "bind")) {
          const directory = `the folder of ${request.replica!.application}`;
          const home = this.#directoryNodes.get(directory) ?? nodeId;
          if (home !== nodeId) throw new Violation(`${id} runs on ${nodeId}, but ${directory} is on ${home}`);
          this.#directoryNodes.set(directory, home);
          data.push(directory);
        }
        for (const each of data) {
          const other = users.get(each);
          if (other !== undefined) throw new Violation(`${other} and ${id} both use ${each}`);
          users.set(each, id);
        }
      }
    }
  }

  /** Returns the number of running replicas of a service, whatever their revision. */
  running(name: string, service: string): number {
    return this.#containers(name).filter(({ request }) => request.replica!.service === service).length;
  }

  /**
   * Returns the first application that has not converged: all nodes know one desired revision, and exactly the replicas of the
   * serving one run.
   */
  settled(): string | undefined {
    for (const name of this.names) {
      const views = this.world.up.map((agent) => this.nodes.get(agent)!);
      const [first] = views;
      const desired = first.record(name)?.revision;
      const rollout = first.rollout(name)?.value;
      if (views.some((view) => view.record(name)?.revision !== desired)) return `${name}: the nodes differ`;
      if (rollout?.revision !== desired || rollout?.phase === "rolling") return `${name} is rolled out`;
      const expected = rollout!.servingIds.filter((id) => !rollout!.leftStoppedIds.includes(id)).sort()
        .join();
      const running = this.#containers(name).map(({ id }) => id).sort().join();
      if (running !== expected) return `${name}: ${running} run instead of ${expected} (${rollout!.phase})`;
      if (rollout!.servingIds.length !== REPLICAS + 2) {
        return `${name} has ${rollout!.servingIds.length} replicas`;
      }
    }
  }

  #containers(name: string) {
    return this.world.up.flatMap(({ runtime }) =>
      [...runtime.workloads.values()].filter(({ status, request }) =>
        status === "running" && request.replica?.application === name
      )
    );
  }
}
