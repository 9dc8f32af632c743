import type { Registry } from "prom-client";
import type { Ballast } from "../../runtime/ballast.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { isLoopbackName } from "../api/guard.ts";
import { AppStore } from "../apps/app_store.ts";
import { BackupRecords } from "../backups/backup_records.ts";
import { PinnedIdentities } from "../beacon/pinned_identities.ts";
import { IdentitySigner } from "../beacon/signatures.ts";
import { CertificateRecords } from "../certificates/certificate_records.ts";
import { DurableState } from "../cluster/durable.ts";
import { HopPort } from "../cluster/hop_port.ts";
import { Cluster } from "../cluster/mod.ts";
import { RequestRecords } from "../cluster/request_records.ts";
import { ImageRecords } from "../images/image_records.ts";
import { NodeEnrolment } from "../members/mod.ts";
import { loadPeerCertificate, PeerMetrics, PeerNetwork } from "../peer/mod.ts";
import type { HopEnd } from "../proxy/mod.ts";
import { openRecords } from "../records/mod.ts";
import { RecordFile } from "../records/record_file.ts";
import { RunVotes } from "../schedules/electors.ts";
import { ScheduleRecords } from "../schedules/schedule_records.ts";
import { RegistryLogins } from "../secrets/registry_logins.ts";
import { SecretRecords } from "../secrets/secret_records.ts";
import { Registers } from "../volumes/registers.ts";
import { VolumeRecords } from "../volumes/volume_records.ts";
import { VoteStore } from "../volumes/vote_store.ts";
import type { AddressedCluster, NodeAddresses } from "./addresses.ts";
import type { ClusterParts } from "./cluster_parts.ts";
import type { NodeKeys } from "./keys.ts";

/** Name of the directory with the cluster's persistent state, in the data directory. */
export const CLUSTER_DIR = "cluster";
const SNAPSHOT_FILE = "gossip.snapshot";
const VOLUME_VOTES_FILE = "volume-votes";
const VOTE_FILE = "run-votes.json";

/**
 * Options of {@linkcode openMember}: this node's keys, and the dependencies of {@linkcode Cluster} that the function does not
 * create itself.
 */
export interface MemberOptions extends
  Omit<
    ClusterParts,
    | "network"
    | "durable"
    | "records"
    | "imageRecords"
    | "secrets"
    | "registryLogins"
    | "volumeRecords"
    | "registers"
    | "backupRecords"
    | "certificateRecords"
    | "schedules"
    | "apps"
    | "requestRecords"
    | "runVotes"
    | "enrolled"
    | "enrolServer"
    | "keyring"
    | "publicKeyOf"
    | "gossip"
    | "hopPort"
    | "signer"
    | "verifier"
  >,
  NodeKeys {
  addresses: Pick<NodeAddresses, "automatic" | "follow">;
  ballast?: Pick<Ballast, "makeRoom">;
  proxy: HopEnd & ClusterParts["proxy"];
  /** Registry for the metrics of connections between nodes. */
  registry: Registry;
}

/**
 * Makes this node a member of its cluster: loads its certificate and records, opens the port for gossip and calls between nodes,
 * and starts all cluster services. Disposal leaves the cluster. Throws an Error if one of these steps fails.
 */
export async function openMember(options: MemberOptions): Promise<Cluster> {
  const { config, dataDir, nodeId, ring, secrets, log } = options;
  const certificate = await loadPeerCertificate(dataDir, { nowMs: Date.now() });
  const own: { enrolment?: NodeEnrolment } = {};
  const pins = await PinnedIdentities.open(dataDir, {
    requireSigned: (id) => config.requireSigned || own.enrolment?.enrolled.mustSign(id) === true,
    log,
  });
  const durable = await DurableState.open(`${dataDir}/${CLUSTER_DIR}`, log);
  await using stack = new AsyncDisposableStack();
  stack.use(pins);
  const dir = `${dataDir}/${CLUSTER_DIR}`;
  const clusterKeys = () => own.enrolment?.clusterKeys ?? (secrets?.exist ? secrets.all : ring.keys);
  const isEnforced = () => secrets?.exist === true;
  const records = await openRecords({ ...options, dir, secrets: clusterKeys, isEnforced });
  options.workloadSecrets.join(records);
  const identity = pins.handshakeIdentity(options.identity);
  const enrolment = own.enrolment = await NodeEnrolment.open({
    ...options,
    node: { id: nodeId, name: options.nodeName },
    dir,
    identity,
    records,
    allowsOriginals: config.allowsOriginals,
    joins: config.joins,
    pinned: () => pins.nodeIds,
    endWorkloads: () => options.manager.shutDown(),
  });
  const network = stack.use(
    await openNetwork(options.registry, {
      bind: config.bind,
      nodeId,
      certificate,
      clusterKeys,
      identity,
      admission: enrolment.enrolled,
      log,
    }),
  );
  const { proxy } = options;
  const { enrolled } = enrolment;
  const gossip = network.address;
  const hop = new HopPort({ nodeId, proxy, gossip, certificate, clusterKeys, identity, enrolled, log });
  await hop.open();
  enrolment.onChange = () => {
    hop.renew();
    network.changed();
  };
  stack.defer(enrolled.listen(() => hop.renew()));
  const { automatic } = options.addresses;
  const advertise = automatic === undefined ? config.advertise : { ...network.address, host: automatic };
  const apps = new AppStore(records);
  const disk = new RecordFile(`${dir}/${VOLUME_VOTES_FILE}`, () => options.ballast?.makeRoom("routine"));
  const votes = stack.use(await VoteStore.open({ disk, nowMs: Date.now, log }));
  const volumeRecords = new VolumeRecords({ nodeId, records, votes });
  const backupRecords = new BackupRecords(records);
  const hasBackups = (id: string) => backupRecords.hasKey(id);
  const member = await Cluster.open({
    ...options,
    signer: new IdentitySigner(options.identity),
    verifier: pins.verifier,
    config: { ...config, bind: network.address, advertise },
    network,
    durable,
    records,
    enrolled: enrolment.enrolled,
    enrolServer: enrolment.server,
    keyring: enrolment.keyring,
    publicKeyOf: (id) => pins.publicKeyOf(id),
    imageRecords: new ImageRecords(records),
    secrets: new SecretRecords(records),
    registryLogins: new RegistryLogins(records),
    volumeRecords,
    registers: new Registers({ nodeId, votes, records: volumeRecords, network, hasBackups, log }),
    backupRecords,
    certificateRecords: new CertificateRecords(records),
    schedules: new ScheduleRecords(records),
    apps,
    requestRecords: new RequestRecords({
      ...options,
      records,
      apps,
      enrolled: enrolment.enrolled,
      isBackedUp: (volume) => volumeRecords.holders(volume).some(({ id }) => hasBackups(id)),
      ownRequests: () => new Map(options.manager.list().map(({ id, record }) => [id, record.request])),
    }),
    runVotes: await RunVotes.open(`${dir}/${VOTE_FILE}`),
    hopPort: hop.port,
    gossip: {
      keys: enrolment.ring.keys,
      keyringFile: ring.file,
      snapshotFile: `${dir}/${SNAPSHOT_FILE}`,
      knownAddresses: enrolment.knownAddresses,
    },
  });
  member.membership.serf.listen((event) => {
    if (event.kind !== "keyring") return;
    hop.renew();
    records.reseal().catch((error) =>
      log.error("cannot seal the records again", { reason: reasonOf(error) })
    );
  });
  stack.use(enrolment.connect(member, network));
  stack.use(options.addresses.follow(addressedCluster(member, { enrolment, network, hop })));
  member.closeLast(stack.move());
  sayHowToJoin(member, { isNew: ring.isNew, log });
  return member;
}

/** Returns the operations with which the cluster follows this node's address. The ports listen on all addresses then, and stay open. */
function addressedCluster(
  member: Cluster,
  { enrolment, network, hop }: { enrolment: NodeEnrolment; network: PeerNetwork; hop: HopPort },
): AddressedCluster {
  const { membership } = member;
  return {
    peerHosts() {
      const others = [...membership.members().values()].filter(({ id }) => id !== membership.self.id);
      return [...others.map(({ address }) => address), ...enrolment.knownAddresses].map(({ host }) => host);
    },
    moveTo(host) {
      const lostAddress = membership.self.address.host;
      membership.serf.moveTo(host);
      network.moved();
      hop.renew({ lostAddress });
      member.localChanged();
    },
    reconnect: () => membership.serf.reconnect(),
  };
}

/** Opens the port for connections between nodes and registers the metrics of these connections. */
async function openNetwork(
  registry: Registry,
  options: Omit<Parameters<typeof PeerNetwork.open>[0], "observe">,
): Promise<PeerNetwork> {
  let network: PeerNetwork | undefined;
  const metrics = new PeerMetrics(registry, {
    incoming: () => network?.incoming ?? 0,
    outgoing: () => network?.outgoing ?? 0,
    pending: () => network?.pending ?? 0,
  });
  return network = await PeerNetwork.open({
    ...options,
    observe: (observation) => metrics.observe(observation),
  });
}

/**
 * If this node has created a cluster with encrypted gossip, logs the command that creates join tokens. If gossip is not encrypted,
 * logs a warning, except on loopback.
 */
function sayHowToJoin(member: Cluster, options: { isNew: boolean; log: Log }): void {
  const { host, port } = member.membership.self.address;
  const address = host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
  if (!member.membership.isEncrypted) {
    if (!isLoopbackName(host)) {
      options.log.warn("gossip is not encrypted: every host that reaches it can join and read", { address });
    }
    return;
  }
  if (!options.isNew) return;
  options.log.info("created a cluster; how other nodes join it is printed by", {
    command: "hypercore join-token create",
  });
}
