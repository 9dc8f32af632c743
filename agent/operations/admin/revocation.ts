import { cannot, type RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ClusterMember, StoredRequests } from "../../cluster/core/contract.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { ClusterKeyring } from "../../cluster/members/cluster_keyring.ts";
import { newSecret } from "../../cluster/members/cluster_secrets.ts";
import type { EnrolledNodes, Joiner } from "../../cluster/members/enrolled_nodes.ts";
import { type KeyRotationOptions, rotateKeys } from "../../cluster/members/key_rotation.ts";
import { memberRecords } from "../../cluster/members/member_records.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { type Locks, releasing } from "../../cluster/state/locks.ts";
import { isMemberKey, REQUEST_PREFIX, type SignedRecord } from "../../cluster/records/core/record.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { takeOver } from "../../cluster/records/take_over.ts";
import { ANYONE, LOCAL, type OnBehalf } from "../../rpc/principal.ts";
import {
  subjectOf,
  type UnconfirmedItem,
  UnconfirmedRecords,
  type UnconfirmedRecordsOptions,
} from "./unconfirmed_records.ts";

/** Name of the distributed lock that serializes rotations of the cluster's keys. */
const LOCK = "cluster-keys";

export interface RevocationOptions extends UnconfirmedRecordsOptions {
  nodeName: string;
  enrolled: EnrolledNodes;
  /** The cluster's secrets and gossip keys. Absent in a cluster whose nodes do not join with tokens. */
  keyring: ClusterKeyring | undefined;
  records: RecordStore;
  requestRecords: Pick<StoredRequests, "ofNode">;
  membership: SerfMember;
  core: Pick<ClusterCore, "list">;
  network: Pick<PeerNetwork, "peer">;
  locks: Pick<Locks, "take">;
  log: Log;
}

export interface Revoked {
  nodeId: string;
  /** Names of the members that have not received the new keys yet. */
  missing: string[];
  /** The secrets that the revoked node could read, each with instructions for replacing it. */
  exposed: { subject: string; remedy: string }[];
  /**
   * Members that joined the cluster through the revoked node, and so may belong to an attacker; see
   * `Enrollers.isFrom`.
   */
  enrolled: Joiner[];
  /** The records that the revoked node was the last to write, which an operator must review. */
  unconfirmed: UnconfirmedItem[];
  /** Names or ids of the revoked node's standalone workloads that can be restarted on another node. */
  workloads: string[];
}

/**
 * Hooks for revoking a healthy node that has asked to be removed. Unlike after an ordinary revocation, the
 * records that the node wrote stay in force.
 */
export interface Retirement {
  /**
   * Resolves once the other members have received the records of the node that is being removed, re-signed by
   * this node. Otherwise they would briefly quarantine these records as written by a revoked node. If this
   * throws, the node is not removed.
   */
  spreadRecords(): Promise<void>;
  /**
   * Waits for the node that is being removed to announce its leave by gossip. It can no longer do that once
   * the cluster's keys have changed.
   */
  awaitLeave(): Promise<void>;
}

/** Revokes the membership of nodes permanently, and rotates the cluster's keys. */
export class Revocation {
  readonly unconfirmed: UnconfirmedRecords;
  readonly #options: RevocationOptions;

  constructor(options: RevocationOptions) {
    this.#options = options;
    this.unconfirmed = new UnconfirmedRecords({
      records: options.records,
      enrolled: options.enrolled,
      recordKinds: options.recordKinds,
    });
  }

  /**
   * Revokes a node's membership: puts the node on the deny list, removes all join tokens, and distributes new
   * keys to the other members. Throws `not-found` for an unknown node, and `precondition` for the local node
   * or if the cluster does not use join tokens. An interrupted revocation can be retried.
   *
   * Depending on their kind, the cluster records that the node wrote are quarantined until an operator
   * confirms them. The calling operator's own API token, named `by`, is exempt, since the operator could
   * confirm it anyway.
   */
  async revoke(
    nameOrId: string,
    { by, retirement }: OnBehalf & { retirement?: Retirement } = {},
  ): Promise<Revoked> {
    const { enrolled, keyring, records, requestRecords, membership, log } = this.#options;
    const refuse = (reason: string) =>
      cannot(`revoke node "${nameOrId.slice(0, 128)}"`, "precondition", reason);
    if (keyring === undefined || !enrolled.isEnforced) {
      throw refuse(
        "this cluster does not use join tokens, so every node that takes part in gossip is a member",
      );
    }
    const node = enrolled.find(nameOrId);
    if (node.id === membership.self.id) throw refuse("it is this node; run the command on another member");
    const hasToken = by !== undefined && by !== LOCAL.name && by !== ANYONE.name;
    // Records that the revoked node wrote last are quarantined, except for the API token of the operator who
    // runs this command. Read that token now, and exempt only this version. Once the cluster-wide lock is
    // taken, the node can notice that it is being revoked, and could overwrite the token.
    const token = hasToken ? records.table.get(`api-token/${by}`) : undefined;
    return await this.#alone(refuse, async () => {
      const exposed = this.#exposed();
      // Look the member up by id, because another node may have taken its name.
      const member = membership.participants().get(node.id);
      const workloads = [...requestRecords.ofNode(node.id)?.instances.values() ?? []]
        .flatMap(({ state: { id }, request }) => request.replica === undefined ? request.name || id : []);
      const isAffected = ({ version }: SignedRecord) => version.writer === node.id;
      await takeOver(records, {
        isAffected,
        isTrusted: (record) => retirement !== undefined || record === token,
        log,
      });
      // This node has just re-signed the membership records that the revoked node had signed. Send them to
      // all members before the revocation takes effect. Members then drop the old records, and without the
      // new ones they would briefly stop routing to the nodes that those records describe.
      await distributeMembers(this.#options, { keyring, exceptId: node.id });
      await retirement?.spreadRecords();
      await enrolled.deny(node);
      // Sign the revoked node's records with this node's key a second time, because the revoked node may have
      // written new ones in the meantime. Members drop records that a revoked node has signed, and the
      // versions that those records replaced are already gone.
      await takeOver(records, {
        isAffected: (record) => isAffected(record) && !isMemberKey(record.key),
        isTrusted: () => retirement !== undefined,
        log,
      });
      await retirement?.awaitLeave();
      const missing = await distributeKeys(this.#options, { keyring, gossipKey: newSecret() });
      if (member !== undefined) await membership.serf.forceLeave(member.name, { prune: true });
      const unconfirmed = this.unconfirmed.list(node.id);
      return {
        nodeId: node.id,
        missing,
        exposed,
        enrolled: enrolled.enrolledBy(node.id),
        unconfirmed,
        workloads,
      };
    });
  }

  /**
   * Rotates the cluster's secret, and replaces its gossip key by `gossipKey`. Only members receive the new
   * keys. Returns the names of the members that have not received them yet. Throws `precondition` in a
   * cluster that does not use join tokens.
   */
  async rotate(gossipKey: Uint8Array): Promise<string[]> {
    const { keyring } = this.#options;
    const refuse = (reason: string) => cannot("rotate the cluster's keys", "precondition", reason);
    if (keyring === undefined) throw refuse("this cluster runs without encryption, so it has no keys");
    return await this.#alone(refuse, () => distributeKeys(this.#options, { keyring, gossipKey }));
  }

  /** Runs `work` while holding the distributed lock {@linkcode LOCK}, so that no other member changes the keys concurrently. */
  async #alone<T>(refuse: (reason: string) => RuntimeError, work: () => Promise<T>): Promise<T> {
    const { locks, nodeName } = this.#options;
    const lock = await locks.take(LOCK, nodeName);
    if (lock.kind === "held") throw refuse(`node "${lock.holder}" is changing the cluster's keys; try again`);
    await using _lock = releasing(lock);
    return await work();
  }

  #exposed(): Revoked["exposed"] {
    const { records, core } = this.#options;
    const remedies = new Map<string, string>();
    for (const record of records.table.records) {
      if (record.value === undefined || record.key.startsWith(REQUEST_PREFIX)) continue;
      const { subject, remedy } = subjectOf(record, this.#options);
      if (remedy !== undefined) remedies.set(subject, remedy);
    }
    for (const { workload: { id, sourceRequest: request } } of core.list()) {
      // Skip replicas and scheduled jobs. Their environment variables come from their application or
      // schedule, which is already on the list of what the revoked node may have read.
      if (!request?.env.length || request.replica !== undefined || request.job?.scheduleId) continue;
      remedies.set(
        `workload/${request.name || id}`,
        `${commandLine`hypercore stop ${id}`}, which deletes the workload's files outside of volumes, and spawn the workload again with new environment variables`,
      );
    }
    return Array.from(remedies, ([subject, remedy]) => ({ subject, remedy })).sort((a, b) =>
      compareTexts(a.subject, b.subject)
    );
  }
}

/** Timeout for installing keys on a member, in milliseconds. */
const INSTALL_MS = 5_000;
/** Maximum number of members that receive keys at once. Must be lower than the number of connections that a node can have. */
const MAX_INSTALLS = 32;

interface KeyDistributionOptions {
  records: RecordStore;
  membership: SerfMember;
  network: Pick<PeerNetwork, "peer">;
  log: Log;
}

/**
 * Rotates the cluster's secret on all alive members. `gossipKey` replaces their gossip keys. Returns the names of
 * the members that did not receive all new keys.
 */
export async function distributeKeys(
  options: KeyDistributionOptions,
  { keyring, gossipKey }: { keyring: ClusterKeyring; gossipKey: Uint8Array },
): Promise<string[]> {
  const others = aliveOthers(options);
  const members = others.map(({ id }) => id);
  const missing = await rotateKeys({
    gossipKey,
    keyring,
    members,
    install: installer(options),
    log: options.log,
  });
  return others.filter(({ id }) => missing.includes(id)).map(({ name }) => name);
}

/**
 * Sends the records of all members to all alive members except the node `exceptId`, without waiting for gossip. Errors are only
 * logged, because gossip delivers the records later.
 */
async function distributeMembers(
  options: KeyDistributionOptions,
  { keyring, exceptId }: { keyring: ClusterKeyring; exceptId: string },
): Promise<void> {
  const install = installer(options);
  const others = aliveOthers(options).filter(({ id }) => id !== exceptId);
  // Send the list of members to the other nodes. The call that installs the cluster's keys also carries that
  // list, so make that call with the current keys. It changes no keys on a member that already has them.
  await Promise.all(
    others.map(({ id, name }) =>
      install(id, keyring.current).catch(
        onFailure(options.log).debug("cannot send the list of members to a member", { node: name }),
      )
    ),
  );
}

function aliveOthers({ membership }: KeyDistributionOptions): ClusterMember[] {
  return [...membership.members().values()].filter(({ id, status }) =>
    id !== membership.self.id && status === "alive"
  );
}

/** Returns a function that installs keys on another member. */
function installer({ records, network }: KeyDistributionOptions): KeyRotationOptions["install"] {
  // The membership records, which are sent together with the new keys. A member merges these records first,
  // so that it already refuses revoked nodes when it starts to use the keys.
  const known = memberRecords(records);
  const places = new Semaphore(MAX_INSTALLS);
  return (nodeId, keys) =>
    places.run(async () => {
      await network.peer(nodeId).installKeys({ keys, records: known }, { timeoutMs: INSTALL_MS });
    });
}
