import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  ImageDecision,
  OffsiteNodeService,
  type OffsiteService,
  OffsiteTargetSchema,
  type SavedCluster,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { callerOf, type PeerNetwork } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { forwarded, principalOf, scopeOf } from "../../rpc/principal.ts";
import { streamProgress } from "../../rpc/progress.ts";
import type { Coordinator } from "./coordinator.ts";
import type { Offsite } from "./offsite.ts";
import type { OffsiteRecords } from "./offsite_records.ts";
import type { Recovery } from "./recovery.ts";
import type { Uploader } from "./uploader.ts";

export interface OffsiteServiceOptions {
  nodeId: string;
  nodeName: string;
  offsite: Offsite;
  offsiteRecords: OffsiteRecords;
  /** Returns the host paths of applications that no backup includes; see `UnprotectedPath`. */
  unprotected: () => { application: string; path: string }[];
  coordinator: Pick<Coordinator, "nodeId" | "backUp" | "deleteApplication">;
  recovery: Pick<Recovery, "run">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
}

/**
 * Returns the RPC service through which other nodes make this node take part in offsite backups, or
 * coordinate them. Each call first fetches the calling node's cluster records, because a user may have just
 * changed the offsite settings or other records there.
 */
export function offsiteNodeService(
  { coordinator, uploader, recordSync }: Pick<OffsiteServiceOptions, "coordinator" | "recordSync"> & {
    uploader: Pick<Uploader, "stage" | "upload">;
  },
): ServiceImpl<typeof OffsiteNodeService> {
  return {
    async coordinate(_request, context) {
      await recordSync.catchUpAll(callerOf(context).nodeId);
      return summaryOf(await coordinator.backUp(context.signal));
    },
    async deleteApplication(request, context) {
      await recordSync.catchUpAll(callerOf(context).nodeId);
      await coordinator.deleteApplication(request, context.signal);
      return {};
    },
    async *stage(orders, context) {
      await recordSync.catchUpAll(callerOf(context).nodeId);
      yield* uploader.stage(orders, context.signal);
    },
    async upload(request, context) {
      await recordSync.catchUpAll(callerOf(context).nodeId);
      return await uploader.upload(request, context.signal);
    },
  };
}

/** Returns the offsite backup service for clients. No response contains the target's credentials. */
export function offsiteService(options: OffsiteServiceOptions): ServiceImpl<typeof OffsiteService> {
  const { nodeId, nodeName, offsite, offsiteRecords, coordinator, recovery, network, recordSync } = options;
  const status = () => {
    const [settings, state] = [offsiteRecords.settings(), offsite.state()];
    if (settings === undefined || state === undefined) return {};
    const { everySeconds, keep, keepDaily } = settings;
    const { completeAtMs, backupsAtMs, readAtMs: verifiedAtMs } = offsiteRecords.progress(settings.target);
    const { target, problem, isLate } = state;
    return {
      target,
      everySeconds,
      keep,
      keepDaily,
      completeAtMs,
      backupsAtMs,
      verifiedAtMs,
      problem,
      isLate,
      unprotected: options.unprotected(),
    };
  };
  return {
    status,
    async set(request, { signal }) {
      const newRecoveryKey = await offsite.set(request, signal);
      return { newRecoveryKey, status: status() };
    },
    async remove() {
      const { target: { url } } = offsiteRecords.required("remove the target");
      await offsiteRecords.removeSettings();
      return { target: url };
    },
    showKey: () => ({ recoveryKey: offsiteRecords.required("show the recovery key").target.recoveryKey }),
    async backUp(request, context) {
      const { signal } = context;
      const other = coordinator.nodeId;
      const unprotected = options.unprotected();
      if (other === nodeId) return { ...summaryOf(await coordinator.backUp(signal)), unprotected };
      // Forward the call to the node that coordinates the offsite backups. Then fetch that node's records, so
      // that the backup status shown on this node includes the result.
      const { atMs, volumes, images } = await network.client(OffsiteNodeService, other)
        .coordinate(request, forwarded(context)).finally(() => recordSync.catchUpAll(other));
      return { atMs, volumes, images, unprotected };
    },
    async restore({ volume, atMs, newName }, context) {
      const { signal } = context;
      const options = { atMs: Number(atMs) || undefined, newName: newName || undefined, signal };
      const restored = await offsite.restore(volume, {
        ...options,
        client: principalOf(context),
        scope: scopeOf(context),
      });
      return { volume: restored.name, node: nodeName, atMs: BigInt(restored.atMs) };
    },
    async *recover(
      { target = create(OffsiteTargetSchema), atMs, readOnly: isReadOnly, allowsSecondRun, missingImages },
      context,
    ) {
      if (isReadOnly && !allowsSecondRun) {
        const reason = "the applications and schedules would run beside those of the real cluster; " +
          "confirm that with --yes, or with the field allows_second_run";
        throw cannot("recover", "precondition", reason);
      }
      if (!(missingImages in ImageDecision)) {
        const reason = `missing_images has the unknown value ${missingImages}; use a value of ImageDecision`;
        throw cannot("recover", "invalid", reason);
      }
      const { signal } = context;
      const options = {
        atMs: Number(atMs) || undefined,
        isReadOnly,
        imageDecision: missingImages,
        client: principalOf(context),
        signal,
      };
      for await (
        const event of streamProgress(({ onStep }) => recovery.run(target, { ...options, onStep }))
      ) {
        if (event.case === "step") yield { event };
        if (event.case === "result") yield { event: { case: "outcome", value: event.value } };
      }
    },
  };
}

function summaryOf({ atMs, volumes, images }: SavedCluster) {
  return { atMs, volumes: volumes.length, images: images.length };
}
