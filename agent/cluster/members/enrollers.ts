import { fromBinary } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import { type EnrolResponse_Member, MemberRecordSchema } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { DENIED_PREFIX, MEMBER_PREFIX, type SignedRecord } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";

/**
 * Maximum number of members for which a node remembers who enrolled them. Any further member might have been
 * enrolled by anyone, so it is treated as suspicious whenever a node is revoked.
 */
export const MAX_ENROLLED = 16_384;

export interface EnrollersOptions {
  /** Id of this node. */
  nodeId: string;
  records: Pick<RecordStore, "table" | "listen">;
  log: Log;
}

/**
 * Remembers each member's enrollers: the node that wrote the member record, and the node that created the
 * join token.
 *
 * Any member can overwrite another member's record, and could thereby hide whom it has enrolled. This node
 * therefore keeps the enrollers from the first revision of the record that it receives, and ignores later
 * revisions.
 */
export class Enrollers {
  readonly #file: JsonFile<Map<string, readonly string[]>, [string, readonly string[]][]>;
  readonly #options: EnrollersOptions;
  /** Ids of the nodes that enrolled each member, keyed by the member's id. Includes revoked members. */
  #known = new Map<string, readonly string[]>();
  #isStale = false;
  readonly #writing = new Mutex();

  private constructor(path: string, options: EnrollersOptions) {
    this.#file = new JsonFile(path, {
      title: "the nodes that admitted each member",
      decode: (stored) => new Map(stored.values()),
      onDamage: (reason) =>
        void options.log.warn("cannot read the file that says which node admitted each member", {
          file: path,
          reason,
        }),
    });
    this.#options = options;
  }

  /**
   * Loads the file that says which node has admitted each member to the cluster. From then on, records this
   * for each new member. A damaged file is rebuilt. Throws if the file is unreadable, because rebuilding loses
   * what later revisions of the records have replaced.
   */
  static async open(path: string, options: EnrollersOptions): Promise<Enrollers> {
    const own = new Enrollers(path, options);
    const { records } = options;
    const known = await own.#file.read();
    const isNew = known === undefined;
    own.#known = known ?? new Map();
    for (const record of records.table.records) {
      // The file that lists who enrolled each member may have been missing, so rebuild it from the member
      // records. If a record has been overwritten since the enrolment, the enrolling node is unknown.
      if (record.key.startsWith(MEMBER_PREFIX)) own.#learn(record, isNew && record.ancestors !== "");
    }
    records.listen(MEMBER_PREFIX, ({ key }) => own.#learn(records.table.get(key)!));
    own.#store();
    return own;
  }

  /** All members and revoked nodes, each with the nodes that enrolled it. Sent to a joining node. */
  get all(): Pick<EnrolResponse_Member, "nodeId" | "enrolledBy">[] {
    return [...this.#known].map(([nodeId, by]) => ({ nodeId, enrolledBy: [...by] }));
  }

  /**
   * Stores, for each member, which nodes enrolled it. The list comes from the member through which this node
   * has joined.
   */
  adopt(members: readonly EnrolResponse_Member[]): void {
    for (const { nodeId, enrolledBy } of members) this.#remember(nodeId, enrolledBy);
  }

  /**
   * Returns whether an attacker who controls the node `nodeId` may have added the member `memberId`. This is
   * the case if `nodeId` enrolled the member, directly or through nodes that have since been revoked. It is
   * also the case if the member's enrolment cannot be traced back to the nodes that enrolled the local node.
   */
  isFrom(memberId: string, nodeId: string): boolean {
    return this.#leadsTo(memberId, nodeId) || !this.#isRelated(memberId, this.#lineage());
  }

  /** Waits until the list of who enrolled each member has been written to disk. */
  async flush(): Promise<void> {
    await this.#writing.waitForUnlock();
  }

  #leadsTo(id: string, nodeId: string, seen = new Set<string>()): boolean {
    if (seen.has(id)) return false;
    seen.add(id);
    const isRevoked = (by: string) => this.#options.records.table.get(DENIED_PREFIX + by) !== undefined;
    return (this.#known.get(id) ?? []).some((by) =>
      by === nodeId || (isRevoked(by) && this.#leadsTo(by, nodeId, seen))
    );
  }

  /**
   * Follows the chains of who enrolled whom, starting at the node `id`. Returns whether every chain ends at a
   * node in `related`, or at a node that nobody enrolled (a founder of the cluster). Adds each node that
   * passes to `related`.
   */
  #isRelated(id: string, related: Set<string>, seen = new Set<string>()): boolean {
    if (related.has(id)) return true;
    if (seen.has(id)) return false;
    seen.add(id);
    if (!this.#known.get(id)?.every((by) => this.#isRelated(by, related, seen))) return false;
    related.add(id);
    return true;
  }

  /** Returns the local node and all nodes that enrolled it, directly or indirectly. */
  #lineage(): Set<string> {
    const found = new Set([this.#options.nodeId]);
    for (const id of found) this.#known.get(id)?.forEach((by) => found.add(by));
    return found;
  }

  #learn(record: SignedRecord, isUnknown = false): void {
    const id = record.key.slice(MEMBER_PREFIX.length);
    if (record.value === undefined || this.#known.has(id)) return;
    const by = [record.version.writer, ...this.#tokenCreator(record.value)];
    this.#remember(id, isUnknown ? [] : [...new Set(by)]);
  }

  #remember(id: string, by: readonly string[]): void {
    if (this.#known.size >= MAX_ENROLLED && !this.#known.has(id)) return;
    this.#known.set(id, by);
    this.#store();
  }

  /** Returns the node that created the join token of a member; empty if there was none. */
  #tokenCreator(member: Uint8Array): string[] {
    try {
      const { tokenCreator } = fromBinary(MemberRecordSchema, member);
      return tokenCreator ? [tokenCreator] : [];
    } catch {
      return []; // The member record cannot be decoded, so the creator of the member's join token is unknown.
    }
  }

  #store(): void {
    if (this.#isStale) return;
    this.#isStale = true;
    this.#writing.runExclusive(async () => {
      this.#isStale = false;
      await this.#file.write([...this.#known]);
    }).catch(onFailure(this.#options.log).error("cannot store which node admitted each member"));
  }
}

/**
 * Returns the writers whose records this node must drop after the nodes in `revoked` were revoked, because no
 * other member accepts those records. These writers are the revoked nodes, and former members that only a
 * revoked node had vouched for.
 *
 * Other writers without a member record are not returned, because this node may merely have lost the member
 * record.
 */
export function formerWriters(
  revoked: readonly string[],
  { records: { table, writers }, enrollers }: {
    records: Pick<RecordStore, "table" | "writers">;
    enrollers: Pick<Enrollers, "isFrom">;
  },
): string[] {
  const all = new Set(Array.from(table.records, ({ version }) => version.writer));
  return [...all].filter((writer) => !writers.mayWrite(writer)).filter((writer) =>
    writers.isRevoked(writer) ? revoked.includes(writer) : revoked.some((id) => enrollers.isFrom(writer, id))
  );
}
