import type { Registry } from "prom-client";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { isLoopbackName } from "../api/guard.ts";
import { lostRevision } from "../scheduling/apps/app_store.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import { PinnedIdentities } from "../trust/beacon/pinned_identities.ts";
import { recordAuthor, verifyRecord } from "../trust/beacon/signatures.ts";
import { DurableState } from "../cluster/state/durable.ts";
import { HopPort } from "../cluster/state/hop_port.ts";
import { Cluster } from "../cluster/state/mod.ts";
import type { SerfMember } from "../cluster/state/serf_member.ts";
import { addressText, type AgentConfig } from "../config.ts";
import { Members, type NodeKeys } from "../cluster/members/mod.ts";
import { loadPeerCertificate, PeerMetrics, PeerNetwork } from "../cluster/peer/mod.ts";
import type { Placement } from "../scheduling/placement/mod.ts";
import type { HopEnd } from "../proxy/mod.ts";
import { openRecords } from "../cluster/records/mod.ts";
import type { RecordStore } from "../cluster/records/records.ts";
import type { WorkloadSecrets } from "../cluster/secrets/workload_secrets.ts";
import type { NodeAddresses } from "./addresses.ts";

/** Name of the directory with the cluster's persistent state, in the data directory. */
export const CLUSTER_DIR = "cluster";

/** Options of {@linkcode openMember}. */
export interface MemberOptions {
  config: AgentConfig;
  identity: NodeIdentity;
  keys: NodeKeys;
  proxy: HopEnd;
  workloadSecrets: WorkloadSecrets;
  /** Called before a record is written to a full disk. */
  makeRoom: () => Promise<void>;
  /** Ends the processes of all workloads, because the cluster has revoked this node, or refuses it as a clone. */
  endWorkloads: () => Promise<void>;
  /** Ends the agent at once. */
  crash: () => void;
  registry: Registry;
  log: Log;
}

/** What a node needs before it can gossip. */
export interface Member extends AsyncDisposable {
  pins: PinnedIdentities;
  durable: DurableState;
  records: RecordStore;
  members: Members;
  network: PeerNetwork;
  hop: HopPort;
}

/**
 * Makes this node a member of its cluster: loads its certificate and records, catches up with the keys and members that it has missed,
 * and opens the ports for other nodes. Throws an Error if one of these steps fails.
 */
export async function openMember(options: MemberOptions): Promise<Member> {
  const {
    config: { dataDir, nodeName, cluster: config },
    keys,
    proxy,
    makeRoom,
    endWorkloads,
    registry,
    log,
  } = options;
  const { nodeId } = options.identity, { secrets, ring } = keys;
  const dir = `${dataDir}/${CLUSTER_DIR}`;
  await using stack = new AsyncDisposableStack();
  // The records are read before the members are known.
  let known: Members | undefined = undefined;
  const clusterKeys = () => known?.clusterKeys ?? (secrets?.exist ? secrets.all : ring.keys);
  const requireSigned = (id: string) => config.requireSigned || known?.enrolled.mustSign(id) === true;
  const certificate = await loadPeerCertificate(dataDir, { nowMs: Date.now() });
  const pins = stack.use(await PinnedIdentities.open(dataDir, { requireSigned, log }));
  const durable = await DurableState.open(dir, log);
  const records = stack.use(
    await openRecords({
      dir,
      author: recordAuthor(options.identity),
      verify: verifyRecord,
      secrets: clusterKeys,
      isEnforced: () => secrets?.exist === true,
      makeRoom,
      registry,
      log,
    }),
  );
  options.workloadSecrets.join(records);
  const identity = pins.handshakeIdentity(options.identity);
  const instanceId = crypto.randomUUID();
  const members = known = stack.use(
    await Members.open({
      node: { id: nodeId, name: nodeName, instanceId },
      keys,
      dataDir,
      dir,
      identity,
      records,
      allowsOriginals: config.allowsOriginals,
      endWorkloads,
      isClone: (instance): Promise<boolean> => network.instances.isClone(instance),
      crash: options.crash,
      log,
    }),
  );
  const { enrolled } = members;
  // Read at a scrape, when the port is open.
  const metrics = new PeerMetrics(registry, {
    incoming: () => network.incoming,
    outgoing: () => network.outgoing,
    pending: () => network.pending,
  });
  const network: PeerNetwork = stack.use(
    await PeerNetwork.open({
      bind: config.bind,
      nodeId,
      instanceId,
      certificate,
      clusterKeys,
      identity,
      admission: enrolled,
      observe: (observation) => metrics.observe(observation),
      log,
    }),
  );
  const hop = new HopPort({
    nodeId,
    proxy,
    gossip: network.address,
    certificate,
    clusterKeys,
    identity,
    enrolled,
    log,
  });
  await hop.open();
  members.onChange = () => {
    hop.renew();
    network.changed();
  };
  stack.defer(enrolled.listen(() => hop.renew()));
  const owned = stack.move();
  return { pins, durable, records, members, network, hop, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

/** Keeps a member's keys, records and ports in step with gossip and with the machine's address, until the result is disposed. */
export function followGossip(
  { records, members, network, hop }: Member,
  { cluster: { membership, view, events }, placement: { locks, local }, addresses, log }: {
    cluster: Cluster;
    placement: Placement;
    addresses: NodeAddresses;
    log: Log;
  },
): Disposable {
  membership.serf.listen((event) => {
    if (event.kind !== "keyring") return;
    hop.renew();
    records.reseal().catch((error) =>
      log.error("cannot seal the records again", { reason: reasonOf(error) })
    );
  });
  records.onLost = ({ record, reason }) => {
    const writer = view.nodeName(record.version.writer);
    const text = lostRevision(record, writer) ??
      `record "${record.key}" of node "${writer}" was replaced and is kept in the history: ${reason}`;
    log.warn("a record was replaced", { key: record.key, writer: record.version.writer, reason });
    if (text !== "") events.emit(membership.self.name, { case: "note", value: text });
  };
  network.instances.onRefused = () => members.suspectClone();
  network.instances.onClone = ({ nodeId, host }) => {
    const node = view.nodeName(nodeId);
    log.warn("refused a clone of a node", { node, from: host });
    const text = `refused the machine at ${host}: it has the identity of node "${node}", which still runs; ` +
      "switch it off, or empty its data directory and join it as a new node";
    events.emit(membership.self.name, { case: "note", value: text });
  };
  using stack = new DisposableStack();
  stack.use(members.connect(membership, (key, holder) => locks.take(key, holder)));
  // If the address can change, the ports listen on all addresses, and stay open.
  stack.use(addresses.follow({
    peerHosts() {
      const others = [...membership.members().values()].filter(({ id }) => id !== membership.self.id);
      return [...others.map(({ address }) => address), ...members.knownAddresses].map(({ host }) => host);
    },
    moveTo(host) {
      const lostAddress = membership.self.address.host;
      membership.serf.moveTo(host);
      network.moved();
      hop.renew({ lostAddress });
      local.changed();
    },
    reconnect: () => membership.serf.reconnect(),
  }));
  return stack.move();
}

/**
 * If this node has created a cluster with encrypted gossip, logs the command that creates join tokens. If gossip is not encrypted,
 * logs a warning, except on loopback.
 */
export function sayHowToJoin(
  { isEncrypted, self: { address } }: SerfMember,
  { isNew, log }: { isNew: boolean; log: Log },
): void {
  if (!isEncrypted && !isLoopbackName(address.host)) {
    log.warn("gossip is not encrypted: every host that reaches it can join and read", {
      address: addressText(address),
    });
  }
  if (isEncrypted && isNew) {
    log.info("created a cluster; how other nodes join it is printed by", {
      command: "hypercore join-token create",
    });
  }
}
