import type { ServiceImpl } from "@connectrpc/connect";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { FilledFileService } from "../../proto/gen/hypercore/v1/origin_pb.ts";
import { RouteService } from "../../proto/gen/hypercore/v1/route_pb.ts";
import { StoredCopyService } from "../../proto/gen/hypercore/v1/stored_copy_pb.ts";
import { SourceDisks } from "../../runtime/volumes/source_disks.ts";
import { RouteProtections } from "../cluster/routes/route_protections.ts";
import { peerApi } from "../rpc/access.ts";
import type { Feature } from "../rpc/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { WorkloadApps } from "../workloads/context.ts";
import { newId } from "../workloads/mod.ts";
import { Adoption } from "./changes/adoption.ts";
import { Restarts, type RestartsOptions } from "./lifecycle/restarts.ts";
import { ServiceJobs } from "./lifecycle/service_jobs.ts";
import type { BackupParts } from "./open_backups.ts";
import type { ControllerParts } from "./open_controller.ts";
import type { AppParts, AppsOptions } from "./open_parts.ts";
import { OriginCopies } from "./origins/origin_copies.ts";
import { inspectOwnFile } from "./origins/seeded_files.ts";
import { previewApi } from "./previews/mod.ts";
import { appApi } from "./service/access.ts";
import { appService } from "./service/app_service.ts";
import { currentFiles, storeBeforeStart } from "./stored_copies/current_files.ts";
import { StoredCopies } from "./stored_copies/stored_copies.ts";

/** The services through which clients and other nodes reach applications. */
export interface ServiceParts extends Pick<Feature, "clientApis" | "peerApis"> {
  storedCopies: StoredCopies;
  jobs: ServiceJobs;
  currentFiles: WorkloadApps["currentFiles"];
  service: ServiceImpl<typeof AppService>;
}

export function openService(
  { config, config: { nodeName }, nodeId, log }: NodeContext,
  options: AppsOptions & { parts: AppParts & ControllerParts & BackupParts },
): ServiceParts {
  const { images, cluster, parts, workloads: { manager, workloadSecrets } } = options;
  const { core, view, states, recordSync, network } = cluster;
  const { volumes, imageRecords, registers: { records: volumeRecords } } = options.storage;
  const { placer, locks, limits, requests } = options.scheduling.placement;
  const { store, appVolumes, inventory, appLocks, urls, workloadCalls, appStates, homes, garbage } = parts;
  const { imageChoice, dataHistory, dataImages, imageUpdates, dataGuard, leftVolumes } = parts;
  const { changes, watcher, replicaStops, appBackups, hasBackups } = parts;
  const protections = new RouteProtections({ store, core, routes: cluster.routes, manager, network });
  const rollouts = { store, core, states, watcher, urls, manager, protections, hasBackups };
  const sources = { nodeId, store, locks: appLocks, garbage, core, manager };
  const sourceDisks = new SourceDisks(config.dataDir);
  const storedCopies = new StoredCopies({ ...sources, nodeName, sourceDisks, log });
  const copies = { store, core, network, recordSync, storedCopies };
  const edits: Pick<RestartsOptions, "storeBeforeStart"> = {
    storeBeforeStart: (start) => storeBeforeStart(start, copies),
  };
  const restarts = new Restarts({
    ...rollouts,
    ...edits,
    storedCopies,
    changes,
    replicaStops,
    dataImages,
    locks,
    appLocks,
    volumeRecords,
  });
  const jobs = new ServiceJobs({
    nodeName,
    dataGuard,
    volumeRecords,
    volumes,
    locks: appLocks,
    nodeId,
    calls: workloadCalls,
    store,
    core,
    states,
    placer,
    limits,
    imageChoice,
    dataHistory,
    dataImages,
    scheduleClock: options.scheduleClock,
    leftVolumes,
    workloadSecrets,
    newId,
  });
  const service = appService({
    ...edits,
    store,
    changes,
    adoption: new Adoption({
      store,
      core,
      view,
      requests,
      locks: appLocks,
      nodeId,
      newId,
      nowMs: Date.now,
    }),
    states: appStates,
    homes,
    inventory,
    leftVolumes,
    imageUpdates,
    imageChoice,
    core,
    backups: appBackups,
    dataImages,
    replicaStops,
    restarts,
    sources,
    grants: { nodeId, store, locks: appLocks },
    originCopies: new OriginCopies({
      nodeId,
      store,
      volumeRecords,
      locks,
      appLocks,
      recordSync,
      calls: workloadCalls,
      newId,
    }),
    jobs,
    scheduleStops: { schedules: options.desired.schedules, core, calls: workloadCalls },
    rollouts,
    copies: {
      nodeId,
      store,
      core,
      appVolumes,
      volumeRecords,
      volumes,
      images,
      imageRecords,
      recordSync,
      network,
    },
  });
  const api = appApi(service);
  const previews = previewApi({
    changes,
    backups: appBackups,
    replicaStops,
    restarts,
    store,
    core,
    view,
    volumeRecords,
    appFields: api.fields,
  });
  return {
    jobs,
    storedCopies,
    currentFiles: (workload) => currentFiles(workload, copies),
    service,
    clientApis: [api, previews],
    peerApis: [
      peerApi(FilledFileService, { methods: { inspect: (file) => inspectOwnFile(file, manager) } }),
      peerApi(StoredCopyService, {
        methods: {
          storeEdits: ({ application, service }) =>
            storedCopies.update(application, service).then(() => ({})),
        },
      }),
      peerApi(RouteService, {
        methods: {
          getProtections: async ({ application }) => ({ version: await protections.applied(application) }),
        },
      }),
    ],
  };
}
