/**
 * Applications: decides which replicas of which services should exist, and starts and stops them. A deploy
 * writes a record. The record wakes the controller, which compares it with the state of the cluster.
 *
 * The files here open and connect the subdirectories. A subdirectory imports only from those below it:
 *
 * - previews/ says what an action will do.
 * - service/ has `AppService` and its access rules.
 * - backups/ backs up and restores whole applications.
 * - lifecycle/ stops, starts and restarts replicas, and runs one-off jobs.
 * - stored_copies/ updates the stored copies of the project files that services mount.
 * - rollout/ has the controller, which performs rollouts, and the stream that reports their progress.
 * - changes/ turns a deploy, scale, rollback or removal into the next revision.
 * - status/ describes the state of applications.
 * - home_node/ chooses and changes an application's home node.
 * - origins/ records where the data of each mount came from, and guards it.
 * - inventory/ lists what belongs to an application, and who else uses it.
 * - versions/ chooses images, and keeps earlier images and builds from returning unasked.
 * - managed_directories/ has the rules for an application's managed directories.
 * - volumes/ finds an application's volumes, and sets their number of copies.
 * - store/ reads and writes the records of applications.
 * - validation/ rejects malformed applications, and changes that a client may not make.
 * - core/ makes the decisions of rollouts, without I/O.
 */

import type { ServiceImpl } from "@connectrpc/connect";
import type { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { ReportState } from "../calls/report_state.ts";
import type { Feature, RecordKinds } from "../rpc/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { ReplicaBackups } from "./backups/replica_backups.ts";
import type { RestorePoints } from "./backups/restore_points.ts";
import type { AppHomeNodes } from "./home_node/app_home_nodes.ts";
import type { AppInventory } from "./inventory/mod.ts";
import { openBackups } from "./open_backups.ts";
import { openController } from "./open_controller.ts";
import { type AppsOptions, openParts } from "./open_parts.ts";
import { openService, type ServiceParts } from "./open_service.ts";
import type { WorkloadCalls } from "./replica_calls.ts";
import type { AppWatcher } from "./rollout/app_watcher.ts";
import type { AppStates, AppUrls } from "./status/app_states.ts";
import { replicaReports } from "./status/replica_reports.ts";
import type { AppLocks } from "./store/app_locks.ts";
import type { AppStore } from "./store/app_store.ts";
import type { StoredCopies } from "./stored_copies/stored_copies.ts";
import type { ImageUpdates } from "./versions/image_updates.ts";
import type { AppVolumes } from "./volumes/app_volumes.ts";

/** This node's components for running the cluster's applications. */
export interface Apps extends Feature {
  store: AppStore;
  /**
   * Wakes the application controller when records or replicas change. Start it only after the node has begun
   * to act on the cluster's state, that is, to perform the effects that `ClusterCore` returns.
   */
  watcher: AppWatcher;
  replicaBackups: ReplicaBackups;
  restorePoints: RestorePoints;
  volumes: AppVolumes;
  inventory: AppInventory;
  locks: AppLocks;
  calls: WorkloadCalls;
  urls: AppUrls;
  states: AppStates;
  homes: AppHomeNodes;
  imageUpdates: ImageUpdates;
  storedCopies: StoredCopies;
  currentFiles: ServiceParts["currentFiles"];
  jobs: ServiceParts["jobs"];
  reportState: ReportState;
  /** Removes a deployment, as `AppService.Remove` does. */
  remove: ServiceImpl<typeof AppService>["remove"];
}

/** Starts this node's application controller, and opens the API service for applications. */
export function openApps(node: NodeContext, options: AppsOptions): Apps {
  const shared = openParts(node, options);
  const parts = { ...shared, ...openController(node, { ...options, parts: shared }) };
  const backups = openBackups(node, { ...options, parts });
  const { service, jobs, storedCopies, currentFiles, clientApis, peerApis } = openService(node, {
    ...options,
    parts: { ...parts, ...backups },
  });
  const describe: RecordKinds[string] = ({ name }) => ({
    subject: `app/${name.split("/")[0]}`,
    remedy: "change its secrets and variables, and deploy it",
  });
  return {
    store: parts.store,
    watcher: parts.watcher,
    replicaBackups: parts.replicaBackups,
    restorePoints: backups.restorePoints,
    volumes: parts.appVolumes,
    inventory: parts.inventory,
    locks: parts.appLocks,
    calls: parts.workloadCalls,
    urls: parts.urls,
    states: parts.appStates,
    homes: parts.homes,
    imageUpdates: parts.imageUpdates,
    storedCopies,
    currentFiles,
    jobs,
    reportState: replicaReports(parts),
    remove: service.remove,
    clientApis,
    peerApis,
    recordKinds: { "app": describe, "app-revision": describe, "content": describe },
  };
}
