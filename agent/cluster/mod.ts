/**
 * The cluster subsystem: membership, calls between members, and the data that all members share. {@linkcode
 * openMember} opens members/, records/, peer/ and subnets/. Once the higher subsystems have read their
 * records, {@linkcode openGossip} adds secrets/ and state/, which tracks the workloads of all nodes and
 * detects failures. core/ makes its decisions, without I/O, and routes/ gives the routes to this node's proxy.
 */

import type { VmSpawnRequest, WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { onFailure } from "../../runtime/lib/log.ts";
import type { HopEnd } from "../proxy/mod.ts";
import type { NodeContext } from "../subsystem.ts";
import { Members, type NodeKeys } from "./members/mod.ts";
import {
  loadPeerCertificate,
  peerMetrics,
  PeerNetwork,
  PROXY_CERTIFICATE_FILE,
  serveInstance,
} from "./peer/mod.ts";
import { openRecords, serveRecords } from "./records/mod.ts";
import type { RecordStore } from "./records/records.ts";
import { NO_SECRET } from "./records/sealing.ts";
import { openSecrets, type SecretsOptions } from "./secrets/mod.ts";
import type { RegistryLogins } from "./secrets/registry_logins.ts";
import type { WorkloadSecrets } from "./secrets/workload_secrets.ts";
import type { PinnedKeys, Signatures } from "./signatures.ts";
import type { ClusterCore } from "./core/cluster_core.ts";
import type { StateSigner } from "./core/contract.ts";
import { DurableState } from "./state/durable.ts";
import { HopPort } from "./routes/hop_port.ts";
import { Locks } from "./state/locks.ts";
import { type Cluster, type ClusterOptions, openCluster } from "./state/mod.ts";
import { RequestRecords, type RequestRecordsOptions } from "./state/request_records.ts";
import { Subnets } from "./subnets/mod.ts";
import type { OwnSubnet } from "./subnets/own_subnet.ts";

/** Name of the directory with the cluster's persistent state, in the data directory. */
export const CLUSTER_DIR = "cluster";

export interface MemberOptions {
  keys: NodeKeys;
  signatures: Signatures;
  proxy: HopEnd;
  ownSubnet: OwnSubnet;
  workloadSecrets: WorkloadSecrets;
  /** Frees disk space. Called before a record is written to a full disk. */
  makeSpace: () => Promise<void>;
  /**
   * Stops the processes of all workloads. Called when the cluster has revoked this node or rejects it as a
   * clone.
   */
  endWorkloads: () => Promise<void>;
  /** Restarts the workloads and the agent. Called when the node has been assigned a new subnet. */
  restart: () => void;
  /** Exits the agent immediately. */
  crash: () => void;
}

/** The parts of the cluster subsystem that a node opens before it starts to gossip. */
export interface Member {
  /** Directory of the cluster's persistent state. */
  dir: string;
  signer: StateSigner;
  pins: PinnedKeys;
  durable: DurableState;
  records: RecordStore;
  members: Members;
  network: PeerNetwork;
  hop: HopPort;
  subnets: Subnets;
}

/**
 * Makes this node a member of its cluster: loads the node's certificate and records, fetches missed changes
 * of keys and members, and opens the ports for other nodes. Throws an Error if one of these steps fails.
 */
export async function openMember(node: NodeContext, options: MemberOptions): Promise<Member> {
  const { config: { dataDir, nodeName, cluster: config }, nodeId, stack, registry, log } = node;
  const { keys, signatures, proxy, makeSpace, endWorkloads } = options;
  const { secrets, ring } = keys;
  const dir = `${dataDir}/${CLUSTER_DIR}`;
  // Assigned later, because the records must be loaded before `Members` can be opened.
  let known: Members | undefined = undefined;
  const clusterKeys = () => known?.clusterKeys ?? (secrets?.exist ? secrets.all : ring.keys);
  // Keys for decrypting old encrypted records. A node that ran without the cluster's secrets, for example
  // with `--insecure`, encrypted them with a gossip key or with no key.
  let formerKeys = secrets !== undefined ? [...ring.keys, NO_SECRET] : [];
  const requireSigned = (id: string) => config.requireSigned || known?.enrolled.mustSign(id) === true;
  const certificate = await loadPeerCertificate(dataDir, { nowMs: Date.now() });
  const pins = stack.use(await signatures.openPins(requireSigned));
  const durable = await DurableState.open(dir, log);
  const records = stack.use(
    await openRecords({
      dir,
      author: signatures.author,
      verify: signatures.verifyRecord,
      secrets: () => [...clusterKeys(), ...formerKeys],
      isEnforced: () => secrets?.exist === true,
      makeSpace,
      registry,
      log,
    }),
  );
  options.workloadSecrets.join(records);
  const identity = pins.prover;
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
  if (formerKeys.length > 0) {
    await records.reseal().then(
      () => formerKeys = [],
      onFailure(log).warn("cannot encrypt the records with the cluster's key"),
    );
  }
  const { enrolled } = members;
  // The callbacks can refer to `network`, because they only run when the metrics are scraped, after the port
  // has been opened.
  const observe = peerMetrics(registry, {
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
      observe,
      log,
    }),
  );
  const hop = stack.add(
    new HopPort({
      nodeId,
      proxy,
      gossip: network.address,
      certificate: await loadPeerCertificate(dataDir, { nowMs: Date.now(), file: PROXY_CERTIFICATE_FILE }),
      clusterKeys,
      records,
      enrolled,
      log,
    }),
  );
  await hop.open();
  members.onChange = () => {
    hop.renew();
    network.changed();
  };
  stack.add(serveInstance(network.instances));
  stack.add(serveRecords(records));
  const subnets = await Subnets.open({
    config: node.config,
    nodeId,
    own: options.ownSubnet,
    records: members.subnets,
    isEnforced: () => enrolled.isEnforced,
    restart: options.restart,
    log,
  });
  return { dir, signer: signatures.signer, pins, durable, records, members, network, hop, subnets };
}

/** What {@linkcode openGossip} needs from the higher subsystems. */
export interface GossipOptions {
  member: Member;
  /** `automatic` is the detected IP address of this node, which is used unless an address is configured. */
  addresses: { readonly automatic: string | undefined };
  /** This node's workloads. */
  manager: {
    list(): readonly { id: string; record: { request: VmSpawnRequest } }[];
    find(id: string): Pick<WorkloadState, "proof"> | undefined;
  };
  images: Partial<Pick<SecretsOptions, "checkLogin">>;
  /** The stored applications and schedules. */
  desired: Pick<RequestRecordsOptions, "apps"> & Pick<ClusterOptions, "apps" | "schedules" | "pools"> & {
    secretUsers(core: ClusterCore): Map<string, string[]>;
  };
  /** Provides the id under which this node votes on the replicated state of volumes. */
  stored: Pick<ClusterOptions, "voterId">;
}

/** The cluster subsystem's interface to the higher subsystems. */
export interface ClusterSubsystem extends Member, Cluster {
  requestRecords: RequestRecords;
  locks: Locks;
  registryLogins: RegistryLogins;
}

/**
 * Starts gossip. The node joins other nodes only after `membership.keepJoining` is called. Throws an Error if
 * the start fails.
 */
export async function openGossip(node: NodeContext, options: GossipOptions): Promise<ClusterSubsystem> {
  const { config, config: { nodeName }, nodeId, version, stack, registry, log } = node;
  const { member, addresses, manager, images, desired, stored } = options;
  const { dir, signer, pins, durable, records, members, members: { enrolled }, network, hop } = member;
  const requestRecords = new RequestRecords({
    nodeId,
    nodeName,
    records,
    enrolled,
    apps: desired.apps,
    ownRequests: () => new Map(manager.list().map(({ id, record }) => [id, record.request])),
    log,
  });
  const cluster = stack.add(
    await openCluster({
      config,
      settings: node.settings,
      nodeId,
      version,
      startedMs: node.startedMs,
      dir,
      automaticHost: addresses.automatic,
      hopPort: hop.port,
      voterId: stored.voterId,
      members,
      network,
      records,
      requestRecords,
      apps: desired.apps,
      schedules: desired.schedules,
      pools: desired.pools,
      durable,
      signer,
      verifier: pins.verifier,
      proofOf: (id) => manager.find(id)?.proof,
      registry,
      log,
    }),
  );
  const { core, states } = cluster;
  const { registryLogins } = stack.add(openSecrets({
    records,
    checkLogin: (host, credentials, signal) => images.checkLogin?.(host, credentials, signal),
    users: () => desired.secretUsers(core),
  }));
  const locks = new Locks({ nodeId, core, network, states });
  return { ...member, ...cluster, requestRecords, locks, registryLogins };
}
