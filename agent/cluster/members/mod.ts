/**
 * Cluster membership: enrolment with join tokens, revocation, and the keys that members share.
 * enrol_client.ts and enrol_server.ts implement the protocol, call_back.ts probes a new node's ports, and
 * enrolled_nodes.ts reads the members from the records. This file keeps a node's members and keys up to date,
 * including changes that the node missed while it was offline.
 */

import type { Member } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import type { Serf } from "../../../gossip/serf.ts";
import { AbortScope, sleepUnref } from "../../../runtime/lib/async.ts";
import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import type { HostPort } from "../../config.ts";
import type { IdentityProver } from "../peer/handshake/transcript.ts";
import type { Instance } from "../peer/instances.ts";
import { DENIED_PREFIX, isMemberKey, MEMBER_PREFIX } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";
import { takeOver } from "../records/take_over.ts";
import { SubnetRecords } from "../subnets/subnet_records.ts";
import { catchUp, type CaughtUp } from "./catch_up.ts";
import { describeClone, markAsClone, refuseClone } from "./clone_mark.ts";
import { ClusterKeyring, isLater } from "./cluster_keyring.ts";
import type { ClusterSecrets } from "./cluster_secrets.ts";
import type { Enrolment } from "./enrol_client.ts";
import { EnrolServer } from "./enrol_server.ts";
import { EnrolledNodes } from "./enrolled_nodes.ts";
import { Enrollers, formerWriters } from "./enrollers.ts";
import { type GossipKeys, writeGossipKeys } from "./gossip_keys.ts";
import { KnownAddresses } from "./known_addresses.ts";
import { memberDigest } from "./member_records.ts";
import { FormerMemberError } from "./removal_mark.ts";
import { RELEASE_DIRECTORIES } from "../../spec/advice.ts";

/** File with the last known addresses of the other members. */
export const ADDRESSES_FILE = "addresses.json";
/** File with the nodes that enrolled each member. */
const ENROLLERS_FILE = "enrollers.json";
/**
 * Delay between the revocation of a node and the removal of the records that it signed, in milliseconds. In
 * the meantime, another member signs the records again and replicates them to this node.
 */
const DROP_REVOKED_AFTER_MS = 30_000;
/**
 * Duration of the lock on one use of a join token, in milliseconds. Until other members have received the record of the use, the
 * lock prevents them from granting the same use again.
 */
const RESERVED_MS = 10_000;
/** Timeout for fetching missed changes of keys and members, in milliseconds. */
const START_ANSWER_MS = 2_000;
/**
 * How often to ask failed members for newer keys and revocations, in milliseconds. During a partition, this
 * node may have missed a key rotation or a revocation, and would keep trusting the revoked node until it
 * asks.
 */
const CHECK_INTERVAL_MS = 4_000;

/** Keys that a node needs to take part in its cluster. */
export interface NodeKeys {
  ring: GossipKeys;
  /**
   * Secrets that all enrolled nodes share. Absent in a cluster without enrolment, where every node that takes part in gossip is a
   * member.
   */
  secrets?: ClusterSecrets;
  /**
   * Response of the member that enrolled this node. Present only if the node was enrolled during the current start of the agent.
   * `Members.open` stores its content.
   */
  enrolment?: Enrolment;
}

/** The part of the gossip layer that {@linkcode Members} uses; see `SerfMember`. */
export interface MemberGossip {
  readonly self: { id: string };
  readonly keys: readonly Uint8Array[];
  readonly serf: Pick<Serf, "replaceKeys">;
  members(): ReadonlyMap<string, { id: string; address: HostPort; status: Member["status"] }>;
  listen(listener: { members(): void }): () => void;
  keepJoining(addresses: readonly string[]): void;
}

/**
 * Tries to take the cluster-wide lock `key` for `holder`. The result is `held` if someone else has the lock.
 * See `Locks.take`.
 */
type TakeLock = (
  key: string,
  holder: string,
) => Promise<{ kind: "held" } | { kind: "granted"; release(): Promise<void> }>;

export interface MembersOptions {
  keys: NodeKeys;
  /** `instanceId` is the random id of this run of the agent. */
  node: { id: string; name: string; instanceId: string };
  dataDir: string;
  /** Directory of the cluster's persistent state. */
  dir: string;
  identity: IdentityProver;
  records: RecordStore;
  allowsOriginals: boolean;
  /** Stops the processes of all workloads, and prevents new starts. Containers and volumes are kept. */
  endWorkloads: () => Promise<void>;
  /** Returns whether another agent with the same node identity responds to a challenge. */
  isClone: (instance: Instance) => Promise<boolean>;
  /** Exits the agent without notifying the cluster. */
  crash: () => void;
  log: Log;
}

/**
 * This node's enrolment in its cluster. Manages the list of members and the keys that they share, and fetches changes that this
 * node missed while it was offline.
 */
export class Members implements AsyncDisposable {
  readonly enrolled: EnrolledNodes;
  readonly server: EnrolServer;
  readonly subnets: SubnetRecords;
  /** Secrets and gossip keys of the cluster; absent in a cluster without enrolment. */
  readonly keyring: ClusterKeyring | undefined;
  readonly #options: MembersOptions;
  readonly #addresses: KnownAddresses;
  readonly #enrollers: Enrollers;
  readonly #prober = new PortProber();
  #ring: GossipKeys;
  #membership: MemberGossip | undefined;
  #takeLock: TakeLock | undefined;
  /** Whether a member has reported that this node was revoked. */
  #isRevoked = false;
  /** Whether a member has refused this instance as a clone since the last check. */
  #mayBeClone = false;
  /** Called after each change of the secrets that enrolled nodes share, and after the records of a revoked node were dropped. */
  onChange: () => void = () => {};
  /** Called after each change of those secrets, so that what this node publishes is encrypted with the current one. */
  onSecretsChanged: () => void = () => {};

  private constructor(
    options: MembersOptions,
    { addresses, enrollers }: { addresses: KnownAddresses; enrollers: Enrollers },
  ) {
    const { node, identity, records, keys: { secrets, ring }, log } = options;
    this.#options = options;
    this.#addresses = addresses;
    this.#enrollers = enrollers;
    this.#ring = ring;
    this.enrolled = new EnrolledNodes({
      records,
      secrets,
      allowsOriginals: options.allowsOriginals,
      reserve: (key) => this.#reserve(key),
      isFrom: (memberId, nodeId) => enrollers.isFrom(memberId, nodeId),
      nowMs: Date.now,
    });
    this.keyring = secrets && new ClusterKeyring({
      secrets,
      gossip: { keys: () => this.gossipKeys, replace: (keys) => this.#replaceGossipKeys(keys) },
      changed: async () => {
        this.onChange();
        this.onSecretsChanged();
        await options.records.reseal();
      },
    });
    this.subnets = new SubnetRecords(records);
    this.server = new EnrolServer({
      subnets: this.subnets,
      nodeId: node.id,
      identity,
      enrolled: this.enrolled,
      prober: this.#prober,
      keys: () => this.enrolled.isEnforced ? this.keyring?.current : undefined,
      enrollers,
      records,
      // Limit the wait for the clone check, which calls the node at its old address. If the node has merely
      // changed its address, no answer ever comes, and the node must get a response before its own request
      // times out.
      isClone: (instance) =>
        Promise.race([options.isClone(instance), sleepUnref(START_ANSWER_MS / 2).then(() => false)]),
      onOtherKeys: (nodeId, keys) => {
        if (!isLater(keys, this.keyring!.id)) return;
        // The node `nodeId` has newer cluster keys, so fetch them. This fails if they cannot be stored, for
        // example because the disk is full.
        this.#catchUp([nodeId], START_ANSWER_MS).catch(
          onFailure(log).error("cannot install the cluster's new keys", { from: nodeId }),
        );
      },
      log,
    });
  }

  /**
   * Fetches changes of keys and members that this node missed while it was offline, then adds this node to
   * the list of members. Throws an Error if this node was revoked, if its identity is in use on another
   * machine, or if it cannot decide which members were revoked.
   */
  static async open(options: MembersOptions): Promise<Members> {
    const { node, dir, records, keys: { secrets, enrolment }, log } = options;
    const addresses = await KnownAddresses.open(`${dir}/${ADDRESSES_FILE}`, log);
    const enrollers = await Enrollers.open(`${dir}/${ENROLLERS_FILE}`, { nodeId: node.id, records, log });
    const own = new Members(options, { addresses, enrollers });
    if ((enrolment !== undefined || own.enrolled.isEnforced) && records.list(MEMBER_PREFIX).length === 0) {
      // This cluster is switching to enrolment, so sign the existing records again as this node. Their
      // original writers are not enrolled, so no member would accept their signatures.
      await takeOver(records, {
        isAffected: ({ version }) => version.writer !== node.id,
        isTrusted: () => true,
        log,
      });
    }
    if (enrolment !== undefined) {
      enrollers.adopt(enrolment.members);
      await records.merge(enrolment.records, { isVouched: true });
      // Store the secrets last, so that the next start enrols the node again if this start fails earlier. A
      // node that had secrets but no member records would ignore all members.
      await own.#replaceGossipKeys(enrolment.keys.gossipKeys);
      await secrets!.replace(enrolment.keys);
    }
    if (!own.enrolled.isEnforced) return own;
    for (const nodeId of own.enrolled.denied) await records.dropOf(nodeId);
    const asked = enrolment === undefined ? addresses.all.keys() : [];
    const { isRevoked, cloneReports, disputed } = await own.#catchUp(asked, START_ANSWER_MS);
    if (disputed.length > 0) throw new Error(`Cannot start: ${describeDispute(disputed)}`);
    for (const nodeId of own.enrolled.denied) await records.dropOf(nodeId, isMemberKey);
    if (isRevoked || own.enrolled.isDenied(node.id)) {
      // The cluster replaces a revoked node's workloads, so the local ones would run as duplicates.
      await options.endWorkloads();
      throw new FormerMemberError(
        `Cannot start: the cluster has revoked this node; to join as a new node, ${RELEASE_DIRECTORIES}, and delete everything in its data directory ` +
          "except volumes/, whose data is then kept under other names; that deletes its keys and the backups that it stores",
      );
    }
    if (cloneReports > 0) {
      await own.#endClone();
      refuseClone(options.dataDir);
    }
    await own.enrolled.enrol(node);
    return own;
  }

  /**
   * Last known addresses of the other members. Empty if the cluster does not use join tokens, because it
   * could then not tell a member from a machine of another cluster that has taken over the member's address.
   */
  get knownAddresses(): HostPort[] {
    return this.enrolled.isEnforced ? [...this.#addresses.all.values()] : [];
  }

  /** Returns the last known address of a member, if any; see {@linkcode knownAddresses}. */
  knownAddressOf(nodeId: string): HostPort | undefined {
    return this.enrolled.isEnforced ? this.#addresses.all.get(nodeId) : undefined;
  }

  get keyringFile(): string | undefined {
    return this.#options.keys.ring.file;
  }

  get gossipKeys(): readonly Uint8Array[] {
    return this.#membership?.keys ?? this.#ring.keys;
  }

  /**
   * Secrets of the cluster, or the gossip keys if the cluster has no secrets. The current key is the first.
   * The keys for calls between nodes, forwarded requests and encrypted records are derived from these keys.
   */
  get clusterKeys(): readonly Uint8Array[] {
    const { secrets } = this.#options.keys;
    return secrets?.exist ? secrets.all : this.gossipKeys;
  }

  /** Starts the periodic requests to failed members, and tracks the members of the cluster. Disposing of the result stops both. */
  connect(membership: MemberGossip, takeLock: TakeLock): Disposable {
    this.#membership = membership;
    this.#takeLock = takeLock;
    const note = () => {
      const others = [...membership.members().values()].filter(({ id }) => id !== membership.self.id);
      const found = new Map(others.map(({ id, address }) => [id, address]));
      this.#addresses.update(found, this.enrolled);
    };
    const dropping = new Set<ReturnType<typeof setTimeout>>();
    const stopDropping = this.#options.records.listen(DENIED_PREFIX, ({ key }) => {
      dropping.add(this.#drop(key.slice(DENIED_PREFIX.length)));
    });
    // The listener above sees only new revocations. For the nodes whose revocation this node learned of
    // during startup, schedule the removal of the records that they signed.
    if (this.enrolled.denied.length > 0) dropping.add(this.#dropLater(this.enrolled.denied));
    const stop = membership.listen({ members: note });
    note();
    const checks = repeat(() => this.#check(membership), {
      pauseMs: CHECK_INTERVAL_MS,
      onError: onFailure(this.#options.log).warn(
        "cannot check whether this node is still a member of the cluster",
      ),
    });
    return {
      [Symbol.dispose]() {
        stop();
        stopDropping();
        dropping.forEach(clearTimeout);
        checks[Symbol.dispose]();
      },
    };
  }

  /**
   * Asks the member `nodeId` whether the cluster has revoked this node. Returns false if the member does not
   * respond. Requires a cluster with enrolment.
   */
  async isRevokedAt(nodeId: string): Promise<boolean> {
    return this.enrolled.isDenied(this.#options.node.id) ||
      (await this.#catchUp([nodeId], START_ANSWER_MS)).isRevoked;
  }

  /**
   * Notes that a member has rejected this agent as a clone. The next periodic check asks all members to
   * confirm.
   */
  suspectClone(): void {
    this.#mayBeClone = true;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#addresses.flush(), this.#enrollers.flush()]);
  }

  /**
   * Requests newer keys from members that gossip reports as failed. If they rotated the keys during a partition, gossip with them
   * fails until this node has the new keys.
   */
  async #check(membership: MemberGossip): Promise<void> {
    if (this.keyring === undefined) return;
    const known = [...this.#addresses.all.keys()];
    if (this.#mayBeClone) await this.#checkClone(known);
    const statusOf = (id: string) => membership.members().get(id)?.status ?? "failed";
    const asked = known.filter((id) => statusOf(id) === "failed");
    // Ask the failed members for newer keys only if at least half of the other members have failed. That
    // suggests that this node is on the smaller side of a partition, and may have missed a key rotation.
    if (asked.length === 0 || asked.length * 2 < known.length) return;
    const { isRevoked, cloneReports, disputed } = await this.#catchUp(asked, START_ANSWER_MS);
    if (cloneReports > 0) await this.#checkClone(known);
    if (disputed.length > 0) throw new Error(describeDispute(disputed));
    if (isRevoked && !this.#isRevoked) {
      this.#isRevoked = true;
      this.#options.log.error(
        "the cluster has revoked this node: the members reject its connections from now on",
      );
      await this.#options.endWorkloads();
    }
  }

  /**
   * Stops this agent if most of the responding members report it as a clone. A single report is not enough,
   * because both the clone and the real node could then stop.
   */
  async #checkClone(nodeIds: readonly string[]): Promise<void> {
    this.#mayBeClone = false;
    const { answers, cloneReports } = await this.#catchUp(nodeIds, START_ANSWER_MS);
    if (cloneReports <= answers.length) return;
    // This machine is a clone of another node. Crash instead of shutting down, because an orderly shutdown
    // would tell the members that the real node is leaving.
    await this.#endClone().finally(this.#options.crash);
  }

  async #endClone(): Promise<void> {
    const { dataDir, endWorkloads, log } = this.#options;
    log.error("stopping, because the members reject this machine as a clone of another node", {
      reason: describeClone(dataDir),
    });
    await markAsClone(dataDir).finally(endWorkloads);
  }

  /** Fetches from the given nodes the changes to the cluster's keys and members that this node has missed. */
  async #catchUp(nodeIds: Iterable<string>, timeoutMs: number): Promise<CaughtUp> {
    const { node, identity, records, log } = this.#options;
    const addresses = [...nodeIds].flatMap((id) => this.#addresses.all.get(id) ?? []);
    if (addresses.length === 0) {
      return { answers: [], isRevoked: false, cloneReports: 0, disputed: [] };
    }
    using deadline = new AbortScope([], { timeoutMs });
    const outcome = await catchUp(addresses, {
      node,
      identity,
      log,
      keysId: this.keyring!.id,
      recordsDigest: memberDigest(records),
      // Treat a node as a member if this node has its stored address, even without a member record. If this
      // node has lost its records, it can then still fetch them from such nodes.
      isMember: (nodeId) =>
        this.enrolled.isMember(nodeId) ||
        (this.#addresses.all.has(nodeId) && !this.enrolled.isDenied(nodeId)),
      isDenied: (nodeId) => this.enrolled.isDenied(nodeId),
      merge: (received) => records.merge(received, { isVouched: true }),
      signal: deadline.signal,
    });
    for (const { keys, nodeId, address } of outcome.answers) {
      if (!await this.keyring!.install(keys)) continue;
      log.info("received the keys that the cluster changed while this node was offline", { from: nodeId });
      this.#membership?.keepJoining([formatHostPort(address)]);
    }
    return outcome;
  }

  /**
   * Drops the records that a revoked node has signed. Records about members are dropped immediately, all others after
   * {@linkcode DROP_REVOKED_AFTER_MS}. By then, another member should have signed and replicated them again.
   */
  #drop(nodeId: string): ReturnType<typeof setTimeout> {
    this.#dropOf(nodeId, isMemberKey);
    return this.#dropLater([nodeId]);
  }

  #dropLater(revoked: readonly string[]): ReturnType<typeof setTimeout> {
    const parts = { records: this.#options.records, enrollers: this.#enrollers };
    return setTimeout(
      () => formerWriters(revoked, parts).forEach((id) => this.#dropOf(id)),
      DROP_REVOKED_AFTER_MS,
    );
  }

  #dropOf(nodeId: string, isAffected?: (key: string) => boolean): void {
    const { records, log } = this.#options;
    records.dropOf(nodeId, isAffected).then(
      () => this.onChange(),
      onFailure(log).error("cannot discard the cluster records that a revoked node wrote", { node: nodeId }),
    );
  }

  async #replaceGossipKeys(keys: readonly Uint8Array[]): Promise<void> {
    // Write the key file here, where a failure is an error. Gossip writes the same file but ignores failures,
    // and without the file the node could not rejoin after a restart.
    this.#ring = await writeGossipKeys(this.#options.dataDir, [...keys]);
    this.#membership?.serf.replaceKeys(keys);
  }

  async #reserve(key: string): Promise<boolean> {
    const lock = await this.#takeLock?.(key, this.#options.node.name);
    if (lock?.kind === "held") return false;
    const timer = setTimeout(() => void lock?.release(), RESERVED_MS);
    Deno.unrefTimer(timer);
    return true;
  }
}

function describeDispute(nodeIds: readonly string[]): string {
  // Truncate and quote the ids, because they come from a node that may be hostile.
  const named = nodeIds.slice(0, 8).map((id) => JSON.stringify(id.slice(0, 40))).join(", ");
  return `the nodes ${named} have revoked each other; stop or block the wrong one, and all members that accept its revocation`;
}
