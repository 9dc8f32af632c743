/**
 * History: the past events of the cluster, and its incidents in plain words. Each node writes down what gossip tells it anyway
 * (recorder.ts), derives incidents from that (core/tracker.ts), and fetches what it has missed from others (catch_up.ts).
 * See docs/explanations/history.md.
 */

import { HistoryPeerService } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { everyTick } from "../../../runtime/lib/ticks.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import type { AppStore } from "../../scheduling/apps/app_store.ts";
import type { AppWatcher } from "../../scheduling/apps/app_watcher.ts";
import type { NodeContext } from "../../subsystem.ts";
import { CatchUp, historyForPeers } from "./catch_up.ts";
import { HistoryClock } from "./history_clock.ts";
import { historyApi } from "./history_service.ts";
import { HistoryStore } from "./history_store.ts";
import { Recorder, TICK_MS } from "./recorder.ts";

export interface HistoryOptions {
  cluster: ClusterSubsystem;
  apps: AppStore;
  watcher: Pick<AppWatcher, "listen">;
  /** Whether this node's proxy has run while no agent did. */
  wasProxyAdopted: boolean;
}

/** Opens the history in the folder `history` of the data directory. Its start reads the files, and begins to write. */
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
    // The core tells when a node was last heard by the time of its latest input.
    if (core.hasJoined) driver.input((nowMs) => core.tick(nowMs));
  });
  const store = new HistoryStore(`${dataDir}/history`, { nowMs, log });
  const recorder = new Recorder({
    nodeName,
    startedMs,
    nowMs,
    core,
    apps,
    store,
    respawns: respawn,
    wasProxyAdopted,
    // Without its disk, a node gets no records, and so misses the rollouts of the others.
    seesCluster: () =>
      core.hasMajority && !core.hasBadLink &&
      (core.headcount.alive > 1 ? !core.barringConditions.includes("disk") : !isAwaiting()),
    isInformed: () => !recordSync.isBehind && (core.hasJoined || core.headcount.alive <= 1),
    askOthers: () => catchUp.restart(),
    log,
  });
  // An agent that has found none of its former peers counts only itself, which is a majority.
  const hadPeers = durable.hadPeers;
  const isAwaiting = () => hadPeers && core.nodes().length === 1 && !enrolled.isOnlyMember(nodeId);
  const onMerged = () => recorder.storeChanged();
  const catchUp = new CatchUp({ nodeName, core, network, store, onMerged, signal: closing.signal, log });
  const stack = new AsyncDisposableStack();
  const stopListening = events.listen((event) => recorder.event(event));
  watcher.listen((application) => recorder.changed(application));
  return {
    clientApis: [historyApi(store, apps)],
    peerApis: [peerApi(HistoryPeerService, { methods: historyForPeers(store, started.promise) })],
    async start() {
      const lastRun = await store.load();
      stack.use(store);
      stack.defer(() => catchUp.idle());
      stack.use(recorder).start(lastRun);
      started.resolve();
      catchUp.proceed();
      stack.use(everyTick(TICK_MS, (lateMs) => {
        recorder.tick(lateMs);
        catchUp.proceed();
      }));
    },
    [Symbol.asyncDispose]() {
      stopListening();
      closing.abort();
      started.resolve();
      return stack.disposeAsync();
    },
  };
}
