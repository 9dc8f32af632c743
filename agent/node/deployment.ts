import type { ContainerEngine } from "../../runtime/engine.ts";
import { openDockerSocket } from "../api/docker_socket/mod.ts";
import type { DesiredState } from "../apps/desired_state.ts";
import { checkBorrowing } from "../apps/inventory/borrowed_volumes.ts";
import { requireCompleteVolumes } from "../apps/managed_directories/app_directories.ts";
import { type Apps, openApps } from "../apps/mod.ts";
import { releasedDigest } from "../apps/versions/released_builds.ts";
import { type Calls, openCalls } from "../calls/mod.ts";
import type { PrivateNetworks } from "../network/discovery/private_networks.ts";
import type { PortAccessRecorder } from "../network/ports/access/recorder.ts";
import type { NodeTunnel } from "../network/tunnel/mod.ts";
import { ownLogTag } from "../operations/logs/log_tag.ts";
import { openLogs } from "../operations/logs/mod.ts";
import type { Proxy } from "../proxy/mod.ts";
import type { Audit } from "../rpc/audit_entry.ts";
import {
  openCron,
  openScheduling,
  type SchedulingOptions,
  type SchedulingSubsystem,
} from "../scheduling/mod.ts";
import { requestedVolumes } from "../spec/mounts.ts";
import type { NodeContext } from "../subsystem.ts";

export interface DeploymentOptions
  extends Omit<SchedulingOptions, "storeEdits" | "checkMounts" | "stateTags"> {
  engine: ContainerEngine;
  proxy: Proxy;
  /** Returns the current time for schedules, in milliseconds since the epoch. */
  scheduleClock: () => number;
  audit: Audit;
  desired: DesiredState;
  discovery: PrivateNetworks;
  portAccess: PortAccessRecorder;
  tunnel: NodeTunnel | undefined;
  /** Returns the tags that the API and the pools add to this node's published state. */
  laterTags: () => Record<string, string>;
}

/**
 * Opens everything that starts or reads workloads across the cluster, and gives the lower subsystems the
 * callbacks that they need from the higher ones. The application controller does not act until
 * `apps.watcher.start` is called.
 */
export function openDeployment(
  node: NodeContext,
  options: DeploymentOptions,
): { scheduling: SchedulingSubsystem; calls: Calls; apps: Apps } {
  const { engine, storage, cluster: { core, network }, workloads: { manager } } = options;
  const stored = { store: options.desired.apps, volumeRecords: storage.registers.records };
  const scheduling = openScheduling(node, {
    ...options,
    storeEdits: (application) => apps.storedCopies.update(application),
    checkMounts: (request) => requireCompleteVolumes(requestedVolumes(request), stored),
    stateTags: () => ({
      ...options.laterTags(),
      ...storage.writeLosses.tags,
      ...ownLogTag({ engine, core, apps: stored.store }),
    }),
  });
  const calls = node.stack.add(
    openCalls(node, { ...options, scheduling, reportState: (state) => apps.reportState(state) }),
  );
  const logs = openLogs(node, { ...options, calls });
  openDockerSocket(node, { ...options, calls, logs });
  openCron(node, {
    ...options,
    scheduling,
    stop: (id) => calls.workloads.stop(id),
    runService: (schedule, call) => apps.jobs.runScheduled(schedule, call),
    releasedDigest: (request) => releasedDigest(request, stored.store),
    checkBorrowing: (run, asked) =>
      checkBorrowing(run, { ...stored, ...asked, core, nodeId: node.nodeId, manager, network }),
  });
  const apps: Apps = node.stack.add(openApps(node, { ...options, scheduling, calls }));
  node.stack.add(apps.storedCopies);
  return { scheduling, calls, apps };
}
