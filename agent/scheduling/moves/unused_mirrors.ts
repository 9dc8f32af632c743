import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import type { VolumeGroups } from "../../storage/mirrors/volume_groups.ts";
import { copiesOf, isInSyncOn, isMirrored } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { possiblePrimaries } from "../placement/volume_nodes.ts";
import type { MoveOptions } from "./cluster_moves.ts";
import { type HomeServiceOptions, workOn } from "./home_service.ts";
import type { MoveStep } from "./mover.ts";
import { type SendOptions, sendUnused } from "./unused_volumes.ts";

/** Why a drain leaves a mirrored volume on its node. */
export const NO_OTHER_COPY =
  "this volume stays, because no other node that may run its workloads has a copy in sync; " +
  'uncordon such a node or wait until "hypercore volume list" shows the copy in sync, and drain again';

export interface UnusedMirrorsOptions
  extends Pick<SendOptions, "network">, Pick<HomeServiceOptions, "nodeId" | "manager" | "volumes" | "apps"> {
  core: Pick<ClusterCore, "nodes">;
  groups: Pick<VolumeGroups, "own" | "ofWorkload">;
  volumeRecords: Pick<VolumeRecords, "homes">;
  schedules: { all(): readonly { request: VmSpawnRequest }[] };
  recordSync: Pick<RecordSync, "catchUpAll">;
}

/**
 * Moves the mirrored volumes that no workload uses off this node during its drain, such as those of an
 * application that is down. A node that has a copy in sync becomes the primary, and this node keeps its copy.
 * So no data reaches a node that did not have it, and the number of copies stays the same.
 */
export class UnusedMirrors {
  readonly #options: UnusedMirrorsOptions;

  constructor(options: UnusedMirrorsOptions) {
    this.#options = options;
  }

  /** Yields "moved" or "failed" for each of these volumes that is mirrored, and that no workload here needs. */
  async *move(names: readonly string[], options: MoveOptions): AsyncGenerator<MoveStep> {
    const { manager, groups } = this.#options;
    // A workload that stays also needs the volumes of the services that must run beside it.
    const needed = new Set(
      manager.list().filter(({ record }) => record.outcome === undefined)
        .flatMap(({ record: { request } }) => groups.ofWorkload(requestedVolumes(request), request.replica))
        .map(({ name }) => name),
    );
    const unused = names.filter((name) => !needed.has(name)).flatMap((name) => groups.own(name) ?? [])
      .filter(isMirrored);
    for (const batch of Map.groupBy(unused, (volume) => this.#batchOf(volume)).values()) {
      options.signal.throwIfAborted();
      const outcome = await this.#send(batch, { ...options, to: this.#successor(batch, unused) });
      for (const { name } of batch) yield { id: name, ...outcome };
    }
  }

  /**
   * Returns a key for volumes that move in one step. `down` deletes the definition of an application, so this
   * is a guess: volumes that were used together have one owner, and have their copies on the same nodes.
   */
  #batchOf(volume: Register): string {
    const managed = this.#options.volumeRecords.homes.groupWith([volume.name]);
    if (managed !== undefined) return `${managed.home.application}/${managed.group.name}`;
    return [ownerByName(volume.name), ...copiesOf(volume).map(({ nodeId }) => nodeId).sort()].join(" ");
  }

  /** Prefers the node that has most of `all` volumes, because volumes of several owners may be used together. */
  #successor(batch: readonly Register[], all: readonly Register[]): NodeSummary | undefined {
    const { nodeId, core, schedules } = this.#options;
    const scheduled = schedules.all().map(({ request }) => request).filter((request) =>
      batch.some(({ name }) => requestedVolumes(request).includes(name))
    );
    const copiesOn = ({ id }: NodeSummary) => all.filter((volume) => isInSyncOn(volume, id)).length;
    return possiblePrimaries(core.nodes(), { volumes: batch, requests: scheduled })
      .filter(({ id }) => id !== nodeId).sort((a, b) => copiesOn(b) - copiesOn(a)).at(0);
  }

  async #send(
    batch: readonly Register[],
    { to, signal, by }: MoveOptions & { to: NodeSummary | undefined },
  ): Promise<MoveStep> {
    if (to === undefined) return { step: "failed", detail: NO_OTHER_COPY };
    const names = batch.map(({ name }) => name);
    const awaited = workOn(names, this.#options);
    if (awaited !== undefined) {
      return { step: "failed", detail: `this volume is busy; drain again once ${awaited}` };
    }
    try {
      await sendUnused(names, { ...this.#options, to: to.id, signal, by });
    } catch (error) {
      signal.throwIfAborted();
      return { step: "failed", detail: reasonOf(error) };
    }
    await this.#options.recordSync.catchUpAll(to.id);
    return { step: "moved", node: to.name };
  }
}
