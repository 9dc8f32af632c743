import { reasonOf } from "../../runtime/lib/errors.ts";
import { formatHostPort, isLoopback } from "../../runtime/lib/hosts.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { GOSSIP } from "../cluster/core/tags.ts";
import { recordDepartures } from "../cluster/state/departures.ts";
import type { Cluster } from "../cluster/state/mod.ts";
import type { SerfMember } from "../cluster/state/serf_member.ts";
import type { NetworkSubsystem } from "../network/mod.ts";
import type { Audit } from "../rpc/audit_entry.ts";
import { lostRevision } from "../apps/store/records.ts";
import type { Apps } from "../apps/mod.ts";
import type { Calls } from "../calls/mod.ts";
import type { SchedulingSubsystem } from "../scheduling/mod.ts";
import type { Placement } from "../scheduling/placement/mod.ts";
import type { StorageSubsystem } from "../storage/mod.ts";
import type { TrustSubsystem } from "../trust/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import type { NodeAddresses } from "./addresses.ts";
import { ClusterEffects } from "./cluster_effects.ts";
import { RELEASE_DIRECTORIES } from "../spec/advice.ts";
import { isRoutine, NOT_IN_STATES } from "../workloads/workload.ts";

/** The subsystems that receive gossip or act on decisions of the cluster core. */
export interface GossipReceivers {
  cluster: ClusterSubsystem;
  manager: WorkloadManager;
  trust: TrustSubsystem;
  network: NetworkSubsystem;
  storage: StorageSubsystem;
  scheduling: SchedulingSubsystem;
  calls: Calls;
  apps: Apps;
  addresses: NodeAddresses;
  audit: Audit;
  /** Stops the agent. Called when another node has the same name as this one. */
  stop: () => void;
}

/**
 * Connects the inputs and outputs of the cluster core: {@linkcode receiveGossip} feeds it, and {@linkcode
 * ClusterEffects.perform} executes its decisions. For example, a node failure goes in as a membership change.
 * It comes out as one `reschedule` effect for each workload of the failed node that this node must place.
 */
export function connectGossip({ config, nodeId, log }: NodeContext, receivers: GossipReceivers): void {
  const { cluster, manager, trust, addresses, audit, network: { tunnel, discovery } } = receivers;
  const { scheduling: { placement }, apps: { store, watcher } } = receivers;
  const effects = new ClusterEffects({
    ...cluster,
    config: config.cluster,
    manager,
    placer: placement.placer,
    evictions: placement.evictions,
    takeovers: receivers.storage.takeovers,
    apps: store,
    audit,
    beacon: trust.beacons,
    watcher,
    tunnel,
    discovery,
    log,
  });
  cluster.driver.performWith(effects.perform);
  receiveGossip(receivers, log);
  cluster.afterLeave.use(recordDepartures(cluster.records, { ...cluster, nodeId, log }));
  void forwardWorkloadEvents(cluster, { manager, log });
  watcher.start();
  cluster.afterLeave.use(followGossip(cluster, { placement, addresses, log }));
  placement.local.changed();
}

/** Passes membership changes, user events and queries from gossip to the cluster core and the other receivers. */
function receiveGossip({ cluster, manager, calls, stop }: GossipReceivers, log: Log): void {
  const { membership, core, driver, routes, events, recordSync, network, durable, labels } = cluster;
  const { answers, logs } = calls;
  const membersChanged = () => {
    network.changed();
    if (routes.haveMoved()) void manager.syncRoutes();
    driver.input((nowMs) => core.members(nowMs, [...membership.members().values()]));
    labels.refresh();
    if (membership.members().size > 1) durable.notePeers();
  };
  membership.listen({
    members: membersChanged,
    userEvent(name, payload) {
      if (name === GOSSIP.record) return void recordSync.received(payload);
      driver.input((nowMs) => core.userEvent(nowMs, name, payload));
      if (name.startsWith("hypercore_")) return;
      events.emit("", { case: "user", value: { name, payload: payload as Uint8Array<ArrayBuffer> } });
    },
    direct: (payload) => driver.input((nowMs) => core.direct(nowMs, payload)),
    query(query) {
      switch (query.name) {
        case GOSSIP.heartbeat:
        case GOSSIP.doubt:
        case GOSSIP.stateDelta:
          return driver.input((nowMs) => core.userEvent(nowMs, query.name, query.payload));
        case GOSSIP.record:
          return void recordSync.received(query.payload);
        case GOSSIP.event:
          return cluster.sharedEvents.received(query);
        case GOSSIP.findLog:
          return void logs.answer(query).catch((error) => {
            log.warn("cannot respond to another node's search for a workload's log", {
              error: String(error),
            });
          });
        default:
          return answers.handle(query);
      }
    },
    nameLost: stop,
    memberEvent: (member, what) => events.emit(member.name, { case: "member", value: what }),
  });
  membersChanged();
}

/** Forwards this node's workload events to the cluster's event stream until the node leaves. */
async function forwardWorkloadEvents(
  { membership, events, signal }: Cluster,
  { manager, log }: { manager: WorkloadManager; log: Log },
): Promise<void> {
  try {
    for await (const { name, ...event } of manager.watch(signal)) {
      if (isRoutine({ name, ...event })) continue;
      const value = { ...event, atMs: BigInt(event.atMs) };
      events.emit(
        membership.self.name,
        { case: "workload", value },
        { name, isShared: NOT_IN_STATES.has(event.type) },
      );
    }
  } catch (error) {
    if (!signal.aborted) log.error("cannot follow this node's events", { error: String(error) });
  }
}

/**
 * Updates this node's keys, records and ports when gossip or the machine's address changes, until the result
 * is disposed.
 */
function followGossip(
  { records, members, network, hop, membership, view, events, locks, labels, changes }: ClusterSubsystem,
  { placement: { local }, addresses, log }: { placement: Placement; addresses: NodeAddresses; log: Log },
): Disposable {
  const keysChanged = () => {
    labels.refresh();
    changes.notify();
  };
  members.onSecretsChanged = keysChanged;
  membership.serf.listen((event) => {
    if (event.kind !== "keyring") return;
    keysChanged();
    hop.renew();
    records.reseal().catch((error) =>
      log.error("cannot encrypt the records with the new key", { reason: reasonOf(error) })
    );
  });
  records.onLost = ({ record, reason }) => {
    const writer = view.nodeName(record.version.writer);
    const text = lostRevision(record, writer) ??
      `record "${record.key}" of node "${writer}" was replaced and is kept in the history: ${reason}`;
    log.warn("a cluster record was overwritten by a conflicting change", {
      key: record.key,
      writer: record.version.writer,
      reason,
    });
    const subject = record.key.match(/^app\/(.+)/)?.[1];
    if (text !== "") events.emit(membership.self.name, { case: "note", value: text }, { subject });
  };
  network.instances.onRefused = () => members.suspectClone();
  network.instances.onClone = ({ nodeId, host }) => {
    const node = view.nodeName(nodeId);
    log.warn("rejected a machine that is a clone of a node", { node, from: host });
    const text =
      `rejected the machine at ${host}: it has the identity of node "${node}", which is still running. ` +
      `Switch that machine off. Or, on that machine, ${RELEASE_DIRECTORIES}, empty its data directory, which deletes its volumes and backups, and join it as a new node`;
    events.emit(membership.self.name, { case: "note", value: text });
  };
  using stack = new DisposableStack();
  stack.use(members.connect(membership, (key, primary) => locks.take(key, primary)));
  // The listeners need not be reopened: if the node's address can change, they are bound to all addresses.
  stack.use(addresses.follow({
    isAlone: () => members.enrolled.isAlone(membership.self.id),
    peerHosts() {
      const others = [...membership.members().values()].filter(({ id }) => id !== membership.self.id);
      return [...others.map(({ address }) => address), ...members.knownAddresses].map(({ host }) => host);
    },
    moveTo(host) {
      const lostAddress = membership.self.address.host;
      membership.serf.moveTo(host);
      network.reconnect("this node has another address now");
      hop.renew({ lostAddress });
      local.changed();
    },
    reconnect: () => membership.serf.reconnect(),
  }));
  members.server.ownAddress = {
    after(reachedAt) {
      const { address } = membership.self;
      return { ...address, host: addresses.learnable(reachedAt)?.address ?? address.host };
    },
    async during(reachedAt, enrol) {
      const learned = addresses.learnable(reachedAt);
      if (!await enrol()) return false;
      if (learned !== undefined) await addresses.learn(learned);
      return true;
    },
  };
  return stack.move();
}

/**
 * If this node has created a cluster with encrypted gossip, logs the command that creates join tokens. If gossip is not encrypted,
 * logs a warning, except on loopback.
 */
export function logJoinHint(
  { isEncrypted, self: { address } }: SerfMember,
  { isNew, log }: { isNew: boolean; log: Log },
): void {
  if (!isEncrypted && !isLoopback(address.host)) {
    log.warn("gossip is not encrypted: every host that reaches it can join and read", {
      address: formatHostPort(address),
    });
  }
  if (isEncrypted && isNew) {
    log.info("created a cluster; to add a node, run this command", {
      command: "hypercore node join-token create",
    });
  }
}
