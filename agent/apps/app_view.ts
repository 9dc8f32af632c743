import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { Rendezvous } from "../cluster/core/rendezvous.ts";
import type { ClusterConfig } from "../config.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import type { AppStore } from "./app_store.ts";
import type { AppsView } from "./core/apps_core.ts";
import type { AbsentHolder } from "./core/situation.ts";

/** Lifetime of the cached ranking of the live nodes, in milliseconds. */
const RANKING_MS = 1_000;
/** Number of best-ranked live nodes that can take over an application. */
const MAX_RANK = 3;

/** Dependencies of {@linkcode LiveAppsView}. */
export interface LiveAppsViewOptions {
  nodeId: string;
  config: Pick<ClusterConfig, "quorum">;
  store: AppStore;
  core: Pick<
    ClusterCore,
    "nodes" | "replicas" | "isStopped" | "unreachable" | "hasMajority" | "hasJoined" | "headcount"
  >;
  enrolled: Pick<EnrolledNodes, "isDenied">;
  volumeRecords: Pick<VolumeRecords, "holders" | "declaredBy">;
  recordSync: Pick<RecordSync, "isBehind">;
}

/** Implementation of {@linkcode AppsView} that reads this node's records and its view of the cluster. */
export class LiveAppsView implements AppsView {
  readonly #options: LiveAppsViewOptions;
  #ranking: { nodes: Rendezvous; atMs: number } | undefined;

  constructor(options: LiveAppsViewOptions) {
    this.#options = options;
  }

  names = () => [...this.#options.store.names];
  record = (application: string) => this.#options.store.record(application);
  origin = (application: string) => this.#options.store.origin(application);
  rollout = (application: string) => this.#options.store.rollout(application);
  revision = (application: string, key: string) => this.#options.store.revision(application, key);
  replicas = (application: string) => this.#options.core.replicas(application);
  isStopped = (id: string) => this.#options.core.isStopped(id);
  declaredBy = (slotId: string) => this.#options.volumeRecords.declaredBy(slotId);
  isLive = (nodeId: string) => this.#options.core.unreachable([nodeId]).length === 0;

  isCordoned(nodeId: string): boolean {
    return this.#options.core.nodes().find(({ id }) => id === nodeId)?.header?.cordoned === true;
  }

  absentHolder(volumes: readonly string[]): AbsentHolder | undefined {
    const { core, enrolled, volumeRecords } = this.#options;
    const [nodeId] = core.unreachable(
      volumes.flatMap((name) => volumeRecords.holders(name)).map(({ nodeId }) => nodeId),
    );
    if (nodeId === undefined) return undefined;
    const life = core.nodes().find(({ id }) => id === nodeId)?.life;
    return { nodeId, hasFailed: life === "failed" || life === "stale" || enrolled.isDenied(nodeId) };
  }

  rank(application: string): number {
    const nowMs = performance.now();
    if (this.#ranking === undefined || nowMs - this.#ranking.atMs > RANKING_MS) {
      const live = this.#options.core.nodes().filter(({ life, kind }) =>
        life === "live" && kind === "hypercore"
      );
      this.#ranking = { nodes: new Rendezvous(live.map(({ id }) => id)), atMs: nowMs };
    }
    const rank = this.#ranking.nodes.position(`app/${application}`, this.#options.nodeId, { most: MAX_RANK });
    return rank < 0 || rank >= MAX_RANK ? Infinity : rank;
  }

  get isCurrent(): boolean {
    const { core, recordSync } = this.#options;
    return !recordSync.isBehind && (core.hasJoined || core.headcount.alive <= 1);
  }

  get hasQuorum(): boolean {
    return this.#options.config.quorum === "any" || this.#options.core.hasMajority;
  }
}
