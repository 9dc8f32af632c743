import { OffsiteNodeService } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { AppUrls } from "../apps/app_states.ts";
import { AppVolumes } from "../apps/app_volumes.ts";
import type { SharedParts } from "../node/cluster_parts.ts";
import { NO_TIMEOUT } from "../peer/client.ts";
import type { Placer } from "../placement/placer.ts";
import type { RecordSync } from "../records/record_sync.ts";
import { Coordinator } from "./coordinator.ts";
import { Offsite } from "./offsite.ts";
import { OffsiteRecords } from "./offsite_records.ts";
import type { OffsiteServiceParts } from "./offsite_service.ts";
import { Recovery } from "./recovery.ts";
import { Uploader } from "./uploader.ts";

/** Name of the directory for offsite backups, in the data directory. */
const OFFSITE_DIR = "offsite";

/** Components that back up the cluster to its offsite target, and recover it from there. */
export interface NodeOffsite extends OffsiteServiceParts, AsyncDisposable {
  /** Removes what an earlier run of the agent has left, and starts the periodic backups. Call it before the API serves. */
  start(): Promise<void>;
}

/** Creates the components for offsite backups. */
export function nodeOffsite(
  shared: SharedParts,
  own: { placer: Placer; recordSync: RecordSync },
): NodeOffsite {
  const { nodeId, dataDir, records, network, apps: store } = shared;
  const offsiteRecords = new OffsiteRecords(records);
  const parts = { ...shared, ...own, dir: `${dataDir}/${OFFSITE_DIR}`, offsiteRecords, nowMs: Date.now };
  const client = (to: string) => network.client(OffsiteNodeService, to);
  const uploader = new Uploader(parts);
  const coordinator = new Coordinator({
    ...parts,
    appVolumes: new AppVolumes({ ...shared, store }),
    connect: (to, { orders, signal }) =>
      to === nodeId ? uploader.stage(orders, signal) : client(to).stage(orders, { signal }),
    upload: (to, { label, signal }) =>
      to === nodeId
        ? uploader.upload(label, signal)
        : client(to).upload({ label }, { signal, timeoutMs: NO_TIMEOUT }),
  });
  return {
    ...parts,
    offsite: new Offsite(parts),
    recovery: new Recovery({ ...parts, urls: new AppUrls({ ...shared, store }) }),
    uploader,
    coordinator,
    async start() {
      await uploader.start();
      coordinator.start();
    },
    async [Symbol.asyncDispose]() {
      await coordinator[Symbol.asyncDispose]();
      await uploader[Symbol.asyncDispose]();
    },
  };
}
