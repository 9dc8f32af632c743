import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  DenialRecordSchema,
  type JoinTokenRecord,
  JoinTokenRecordSchema,
  JoinTokenUseRecordSchema,
  type MemberRecord,
  MemberRecordSchema,
} from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import { DENIED_PREFIX, MEMBER_PREFIX, PROXY_PREFIX, type StoredRecord } from "../records/core/record.ts";
import { NO_VERSION, type Records, type RecordStore } from "../records/records.ts";
import { SUBNET_PREFIX } from "../subnets/subnet_records.ts";
import type { ClusterSecrets } from "./cluster_secrets.ts";
import { type JoinToken, joinTokenKey, newJoinToken } from "./join_token.ts";

export const TOKEN_PREFIX = "join-token/";
/** Maximum number of valid join tokens. Creating more fails with `resource_exhausted`. */
export const MAX_JOIN_TOKENS = 256;
/** Maximum time to wait for the member record of a node that another member has just enrolled, in milliseconds. */
export const ENROLLED_WAIT_MS = 2_000;

/** Id and name of a node that is a member, was revoked, or requests to join. */
export interface Joiner {
  id: string;
  name: string;
}

/** Description of a join token for operators, without its secret. */
export interface JoinTokenInfo extends Pick<JoinTokenRecord, "uses" | "expiresAtMs"> {
  id: string;
  /** Ids of the nodes that were enrolled with this token. */
  usedBy: string[];
}

export interface EnrolledNodesOptions {
  records: Records & Pick<RecordStore, "table">;
  /** The cluster's secrets. Absent in a cluster without enrolment, where every node that takes part in gossip is a member. */
  secrets: Pick<ClusterSecrets, "exist"> | undefined;
  /** Whether nodes that run the upstream Go implementation can start and stop workloads without enrolment. */
  allowsOriginals: boolean;
  /** Locks one use of a join token for a few seconds. Returns false if another member holds the lock. */
  reserve: (key: string) => Promise<boolean>;
  /**
   * Returns whether an attacker who controls the node `nodeId` may have added the member `memberId`; see
   * `Enrollers.isFrom`.
   */
  isFrom: (memberId: string, nodeId: string) => boolean;
  nowMs: () => number;
}

/** Members, revoked nodes and join tokens of the cluster. They are stored as records on all members. */
export class EnrolledNodes {
  readonly #options: EnrolledNodesOptions;
  readonly #locks = new KeyedLock();

  constructor(options: EnrolledNodesOptions) {
    this.#options = options;
  }

  /** Whether a node must be enrolled to be a member. */
  get isEnforced(): boolean {
    return this.#options.secrets?.exist === true;
  }

  /** Whether every node that takes part in gossip can start and stop workloads on this node, even without enrolment. */
  get isOpen(): boolean {
    return !this.isEnforced || this.#options.allowsOriginals;
  }

  /** Reports whether a node must sign the states that it publishes. */
  mustSign(nodeId: string): boolean {
    return this.isEnforced && this.isMember(nodeId);
  }

  /** Reports whether a node is a member. Only members can exchange calls with this node. */
  isMember(nodeId: string): boolean {
    const { records } = this.#options;
    if (records.get(`${DENIED_PREFIX}${nodeId}`) !== undefined) return false;
    return !this.isEnforced || records.get(`${MEMBER_PREFIX}${nodeId}`) !== undefined;
  }

  /**
   * Returns whether `nodeId` is the only member that has not been revoked. Always false in a cluster that
   * nodes can join without being enrolled.
   */
  isOnlyMember(nodeId: string): boolean {
    const members = this.#options.records.list(MEMBER_PREFIX);
    return this.isEnforced && members.every(({ key }) => key === `${MEMBER_PREFIX}${nodeId}`);
  }

  /** Returns whether a member was enrolled with a join token, which the first node of a cluster was not. */
  hasUsedToken(nodeId: string): boolean {
    const record = this.#options.records.get(`${MEMBER_PREFIX}${nodeId}`);
    return record !== undefined && this.#read(record).joinToken !== "";
  }

  /** Returns whether `nodeId` is the only member, and no other node can join without enrolment. */
  isAlone(nodeId: string): boolean {
    return !this.isOpen && this.isOnlyMember(nodeId);
  }

  /**
   * Returns whether another member may have the same name as `node`. Always true if nodes can join without
   * enrolment.
   */
  mayShareName(node: Joiner): boolean {
    return this.isOpen ||
      this.#named(MEMBER_PREFIX).some(({ id, name }) => name === node.name && id !== node.id);
  }

  isDenied(nodeId: string): boolean {
    return this.#options.records.get(`${DENIED_PREFIX}${nodeId}`) !== undefined;
  }

  /** All members and revoked nodes. */
  get everyone(): Joiner[] {
    return [MEMBER_PREFIX, DENIED_PREFIX].flatMap((prefix) => this.#named(prefix));
  }

  /** All revoked nodes. */
  get revoked(): Joiner[] {
    return this.#named(DENIED_PREFIX);
  }

  /** Ids of all revoked nodes. */
  get denied(): string[] {
    return this.#options.records.list(DENIED_PREFIX).map(({ key }) => key.slice(DENIED_PREFIX.length));
  }

  /**
   * Returns whether a node is a member. If it is not, waits up to {@linkcode ENROLLED_WAIT_MS} for its member
   * record to arrive, because another member may have just enrolled it.
   */
  async becomesMember(nodeId: string): Promise<boolean> {
    if (this.isMember(nodeId) || this.isDenied(nodeId)) return this.isMember(nodeId);
    const { promise, resolve } = Promise.withResolvers<void>();
    const timer = setTimeout(resolve, ENROLLED_WAIT_MS);
    const stop = this.#options.records.listen(`${MEMBER_PREFIX}${nodeId}`, () => resolve());
    await promise;
    clearTimeout(timer);
    stop();
    return this.isMember(nodeId);
  }

  /** Makes a node a member. */
  async enrol({ id, name }: Joiner, joinToken = ""): Promise<void> {
    const { records } = this.#options;
    const known = records.get(`${MEMBER_PREFIX}${id}`);
    const record = known && this.#read(known);
    if (record?.name === name) return;
    const tokenCreator = records.get(TOKEN_PREFIX + joinToken)?.version.writer ?? "";
    const next: MemberRecord = create(MemberRecordSchema, { joinToken, tokenCreator, ...record, name });
    await records.put(`${MEMBER_PREFIX}${id}`, toBinary(MemberRecordSchema, next));
  }

  /**
   * Finds a node by id or name. If members and revoked nodes have the same name, the members take precedence. Throws `not-found` if
   * no node matches, or if the name is ambiguous, for example because a machine has joined again with a new data directory.
   */
  find(nameOrId: string): Joiner {
    const [members, revoked] = [MEMBER_PREFIX, DENIED_PREFIX].map((prefix) => this.#named(prefix));
    const byId = [...members, ...revoked].find(({ id }) => id === nameOrId);
    if (byId !== undefined) return byId;
    const isNamed = ({ name }: Joiner) => name === nameOrId;
    const found = members.some(isNamed) ? members.filter(isNamed) : revoked.filter(isNamed);
    if (found.length === 1) return found[0];
    const reason = found.length === 0
      ? `no member has this name or id; see "hypercore node list"`
      : `it could be any of ${found.map(({ id }) => id).join(", ")}; give the id`;
    throw cannot(`find node "${nameOrId.slice(0, 128)}"`, "not-found", reason);
  }

  /**
   * Returns the ids and names of the nodes that have a record below the key prefix `prefix`, such as the
   * members or the revoked nodes.
   */
  #named(prefix: string): Joiner[] {
    return this.#options.records.list(prefix).map((record) => ({
      id: record.key.slice(prefix.length),
      name: this.#read(record).name,
    }));
  }

  /** Returns the members that an attacker who controls the node `nodeId` may have added. */
  enrolledBy(nodeId: string): Joiner[] {
    return this.#named(MEMBER_PREFIX).filter(({ id }) => this.#options.isFrom(id, nodeId));
  }

  /**
   * Decodes the record of a member or a revoked node. Both types have the name in the same field, so both are
   * decoded as `MemberRecord`.
   *
   * An invalid record yields empty fields instead of an error. Otherwise, a member could write an invalid
   * record to block all revocations, or to keep another node from starting.
   */
  #read(record: StoredRecord): MemberRecord {
    try {
      return fromBinary(MemberRecordSchema, this.#options.records.open(record));
    } catch {
      return create(MemberRecordSchema);
    }
  }

  /** Revokes a node permanently. Also removes all join tokens, because the revoked node may know them. */
  async deny({ id, name }: Joiner): Promise<void> {
    const { records } = this.#options;
    if (!this.isDenied(id)) {
      const denial = toBinary(DenialRecordSchema, create(DenialRecordSchema, { name }));
      await records.put(`${DENIED_PREFIX}${id}`, denial);
    }
    await records.remove(`${MEMBER_PREFIX}${id}`);
    await records.remove(`${SUBNET_PREFIX}${id}`);
    await records.remove(`${PROXY_PREFIX}${id}`);
    // Find the join tokens in the raw record table. `list` would omit the tokens that the revoked node
    // created, because they are quarantined by now.
    for (const { key } of records.table.withPrefix(TOKEN_PREFIX)) await records.remove(key);
  }

  /** Calls `changed` whenever a node becomes a member or is revoked. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    const stops = [MEMBER_PREFIX, DENIED_PREFIX].map((prefix) =>
      this.#options.records.listen(prefix, changed)
    );
    return () => stops.forEach((stop) => stop());
  }

  /**
   * Creates a token with which new nodes can join. Throws `precondition` if the cluster runs without a shared
   * secret, and so does not use tokens.
   */
  async createToken({ ttlMs, uses }: { ttlMs: number; uses: number }): Promise<JoinToken> {
    const { records, nowMs } = this.#options;
    const refuse = (code: "precondition" | "exhausted", reason: string) =>
      cannot("create a join token", code, reason);
    if (!this.isEnforced) {
      throw refuse("precondition", "this cluster has no secret; join with: agent --join ADDRESS");
    }
    if (this.#tokenIds().size >= MAX_JOIN_TOKENS) await this.#removeExpired();
    if (this.#tokenIds().size >= MAX_JOIN_TOKENS) {
      throw refuse("exhausted", `there are ${MAX_JOIN_TOKENS} already; remove some`);
    }
    const token = newJoinToken();
    const expiresAtMs = BigInt(nowMs() + ttlMs);
    const record = create(JoinTokenRecordSchema, { key: joinTokenKey(token), uses, expiresAtMs });
    const value = toBinary(JoinTokenRecordSchema, record);
    await records.put(`${TOKEN_PREFIX}${token.id}`, value, { isSecret: true, replaces: NO_VERSION });
    return token;
  }

  /** Returns the join tokens that have not expired. */
  tokens(): JoinTokenInfo[] {
    return this.#options.records.list(TOKEN_PREFIX).flatMap(({ key }) => {
      const id = key.slice(TOKEN_PREFIX.length);
      const token = id.includes("/") ? undefined : this.#token(id);
      if (token === undefined) return [];
      return [{
        id,
        uses: token.uses,
        expiresAtMs: token.expiresAtMs,
        usedBy: [...this.#usesOf(id).values()],
      }];
    });
  }

  /** Removes a join token. Throws `not-found` if there is no valid token with this id. */
  async removeToken(id: string): Promise<void> {
    if (this.#token(id) === undefined) {
      throw cannot(`remove join token "${id.slice(0, 40)}"`, "not-found", "there is none with this id");
    }
    await this.#remove(id);
  }

  /**
   * Redeems a join token: enrols `joiner` and returns the token's key. Returns undefined if the token is unknown, expired or used
   * up, or if `isProved` returns false. `isProved` receives the token's key and verifies that the node possesses the token.
   */
  redeem(
    tokenId: string,
    { joiner, isProved }: { joiner: Joiner; isProved: (key: Uint8Array) => boolean },
  ): Promise<Uint8Array | undefined> {
    return this.#locks.run(tokenId, async () => {
      const token = this.#token(tokenId);
      if (token === undefined || !isProved(token.key)) return undefined;
      // A node that repeats its join after a lost response does not consume another use of the join token.
      const isKnown = [...this.#usesOf(tokenId).values()].includes(joiner.id);
      if (!isKnown && !await this.#use(tokenId, { nodeId: joiner.id, uses: token.uses })) return undefined;
      await this.enrol(joiner, tokenId);
      return token.key;
    });
  }

  /** Returns the key of a join token; undefined if it is unknown or has expired, or if `isProved` returns false for it. */
  provedKey(tokenId: string, isProved: (key: Uint8Array) => boolean): Uint8Array | undefined {
    const key = this.#token(tokenId)?.key;
    return key !== undefined && isProved(key) ? key : undefined;
  }

  /**
   * Returns whether the node has already used the join token, or the token has uses left. Unlike {@linkcode
   * redeem}, does not consume a use.
   */
  hasUseFor(tokenId: string, nodeId: string): boolean {
    const users = [...this.#usesOf(tokenId).values()];
    return users.includes(nodeId) || users.length < (this.#token(tokenId)?.uses ?? 0);
  }

  /** Records one use of a join token by the node `nodeId`. Returns false if the token is used up. */
  async #use(id: string, { nodeId, uses }: { nodeId: string; uses: number }): Promise<boolean> {
    const { reserve, records } = this.#options;
    for (let n = 0; n < uses; n++) {
      // Each of the token's allowed uses has its own lock, so that two members never grant the same use to
      // different joining nodes.
      const key: RecordKey = `${TOKEN_PREFIX}${id}/${n}`;
      if (records.get(key) !== undefined || !await reserve(key) || records.get(key) !== undefined) continue;
      await records.put(
        key,
        toBinary(JoinTokenUseRecordSchema, create(JoinTokenUseRecordSchema, { nodeId })),
      );
      return true;
    }
    return false;
  }

  /** Returns the nodes that used a join token, as a map from the record key of each use to the node's id. */
  #usesOf(id: string): Map<string, string> {
    const { records } = this.#options;
    return new Map(
      records.list(`${TOKEN_PREFIX}${id}/`).map((record) => [
        record.key,
        fromBinary(JoinTokenUseRecordSchema, records.open(record)).nodeId,
      ]),
    );
  }

  #token(id: string): JoinTokenRecord | undefined {
    const { records, nowMs } = this.#options;
    const record = id.includes("/") ? undefined : records.get(`${TOKEN_PREFIX}${id}`);
    if (record === undefined) return undefined;
    // Reject tokens that were created before a revocation, because the revoked node may know them. The
    // token's removal can reach this node later than the revocation and the new keys.
    const { counter } = record.version;
    if (records.list(DENIED_PREFIX).some(({ version }) => version.counter >= counter)) return undefined;
    const token = fromBinary(JoinTokenRecordSchema, records.open(record));
    return Number(token.expiresAtMs) > nowMs() ? token : undefined;
  }

  async #remove(id: string): Promise<void> {
    const { records } = this.#options;
    const keys = [`${TOKEN_PREFIX}${id}`, ...this.#usesOf(id).keys()];
    await Promise.all(keys.map((key) => records.remove(key)));
  }

  async #removeExpired(): Promise<void> {
    const expired = [...this.#tokenIds()].filter((id) => this.#token(id) === undefined);
    await Promise.all(expired.map((id) => this.#remove(id)));
  }

  #tokenIds(): Set<string> {
    const { records } = this.#options;
    return new Set(records.list(TOKEN_PREFIX).map(({ key }) => key.slice(TOKEN_PREFIX.length).split("/")[0]));
  }
}
