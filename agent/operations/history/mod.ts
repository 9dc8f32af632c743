/**
 * History: the cluster's past events, and its incidents described in plain words. Each node records what it
 * learns through gossip (recorder.ts), derives incidents from that (core/tracker.ts), and fetches what it has
 * missed from other nodes. See docs/explanations/cluster.md.
 */

import { HistoryPeerService } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { AppWatcher } from "../../apps/rollout/app_watcher.ts";
import type { NodeContext } from "../../subsystem.ts";
import { CatchUp, historyForPeers } from "./catch_up.ts";
import { HistoryClock } from "./history_clock.ts";
import { historyApi } from "./history_service.ts";
import { HistoryStore } from "./history_store.ts";
import { Recorder, TICK_MS } from "./recorder.ts";
import { NameOwners } from "../../trust/usage/owners.ts";
import { scopesOf } from "../../cluster/secrets/scope_records.ts";

export interface HistoryOptions {
  cluster: ClusterSubsystem;
  apps: AppStore;
  watcher: Pick<AppWatcher, "listen">;
  /** Whether this node's proxy kept running while the agent was down. */
  wasProxyAdopted: boolean;
}

/**
 * Opens the history in the `history` subdirectory of the data directory. Starting the returned feature reads
 * the files and begins recording.
 */
export function openHistory(
  node: NodeContext,
  { cluster, apps, watcher, wasProxyAdopted }: HistoryOptions,
): Feature {
  const { config: { dataDir, nodeName, cluster: { respawn } }, nodeId, startedMs, log } = node;
  const { core, driver, events, network, durable, recordSync, members: { enrolled } } = cluster;
  const closing = new AbortController();
  const started = Promise.withResolvers<void>();
  const { nowMs } = new HistoryClock((stepMs) => {
    store.clockStepped(stepMs);
    recorder.clockStepped(stepMs);
    // The system clock was set, so pass the new time to the cluster state machine at once. Otherwise it would
    // use its last known time to calculate when each node was last heard from.
    if (core.hasJoined) driver.input((nowMs) => core.tick(nowMs));
  });
  const scopeOf = (name: string) => scopesOf(cluster.records, name).at(0)?.scope;
  const store = new HistoryStore(`${dataDir}/history`, { nowMs, scopeOf, log });
  const recorder = new Recorder({
    nodeName,
    startedMs,
    nowMs,
    core,
    apps,
    store,
    respawns: respawn,
    wasProxyAdopted,
    // A node with a failed disk cannot store records, and so misses the rollouts on other nodes. Its history
    // is then incomplete, as if it were cut off.
    seesCluster: () =>
      core.hasMajority && !core.hasBadLink &&
      (core.headcount.alive > 1 ? !core.barringConditions.includes("disk") : !isAwaiting()),
    isInformed: () => !recordSync.isBehind && (core.hasJoined || core.headcount.alive <= 1),
    askOthers: () => catchUp.restart(),
    log,
  });
  // Detect a restarted agent that had peers before, but has found none of them yet. It counts only itself as
  // a member, which would look like a majority.
  const hadPeers = durable.hadPeers;
  const isAwaiting = () => hadPeers && core.nodes().length === 1 && !enrolled.isOnlyMember(nodeId);
  const onMerged = () => recorder.storeChanged();
  const catchUp = new CatchUp({ nodeName, core, network, store, onMerged, signal: closing.signal, log });
  const stack = new AsyncDisposableStack();
  const stopListening = events.listen((event) => recorder.event(event));
  watcher.listen((application) => recorder.changed(application));
  return {
    clientApis: [historyApi(store, { apps, owners: new NameOwners(cluster.records) })],
    peerApis: [peerApi(HistoryPeerService, { methods: historyForPeers(store, started.promise) })],
    async start() {
      const lastRun = await store.load();
      stack.use(store);
      stack.defer(() => catchUp.idle());
      stack.use(recorder).start(lastRun);
      started.resolve();
      catchUp.proceed();
      stack.use(repeat(({ lateMs }) => {
        recorder.tick(lateMs);
        catchUp.proceed();
      }, { everyMs: TICK_MS }));
    },
    [Symbol.asyncDispose]() {
      stopListening();
      closing.abort();
      started.resolve();
      return stack.disposeAsync();
    },
  };
}
