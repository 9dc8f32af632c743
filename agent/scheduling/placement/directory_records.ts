import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { FolderRecordSchema } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { Records } from "../../cluster/records/records.ts";
import { namedNode, pinnedDirectories } from "../../spec/directories.ts";
import { type DirectoryUse, directoryUser, isSameUser } from "./directory_choice.ts";
import { type Locks, takeWithin } from "../../cluster/state/locks.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";

const PREFIX = "folder/";

/**
 * Maximum number of records that remember on which node a deleted application, workload or schedule had its
 * host directories. Beyond this, the oldest are deleted.
 */
export const MAX_FORMER_USES = 1_024;
/**
 * How long to wait while a concurrent placement chooses the node for the same application's or workload's
 * host directories, in milliseconds.
 */
const LOCK_WAIT_MS = 60_000;

export interface DirectoryRecordsOptions {
  nodeId: string;
  records: Pick<Records, "get" | "list" | "put" | "remove">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  locks: Pick<Locks, "take">;
  /** Returns whether an application or workload with this name, or a schedule with this id, exists. */
  exists: (owner: string) => boolean;
}

/**
 * A stored record that a workload is about to bind-mount host directories on a node, which ties it to that
 * node.
 */
export interface RecordedUse {
  /**
   * Call this after the workload has started on this node. Deletes the records that tie the workload to host
   * directories on other nodes.
   *
   * If the request named this node explicitly, those records are kept, so that the workload can return to its
   * former node if the update fails.
   */
  confirm(): Promise<void>;
  /**
   * Call this if the workload has certainly not started. Deletes the record that the workload's host
   * directories are on this node, unless the workload had used the node before.
   */
  undo(): Promise<void>;
}

/**
 * Remembers the nodes on which services and workloads have used pinned directories (bind-mounted host
 * directories that tie them to a node). The records are replicated to all members, and outlive their owners.
 * There is one record per node, `folder/HASH@NODE-ID`, so that the two sides of a partition never overwrite
 * each other's records.
 */
export class DirectoryRecords {
  readonly #options: DirectoryRecordsOptions;

  constructor(options: DirectoryRecordsOptions) {
    this.#options = options;
  }

  uses(): DirectoryUse[] {
    return this.#options.records.list(PREFIX).map(({ key, value }) => ({
      ...fromBinary(FolderRecordSchema, value!),
      nodeId: key.slice(key.indexOf("@") + 1),
    }));
  }

  /**
   * Takes the lock for choosing the node on which an application or workload first uses its bind-mounted host
   * directories, and fetches any choice that the previous lock holder made. Without it, two controllers of an
   * application could choose different nodes. Disposing of the result releases the lock, and may be repeated.
   * Throws `unavailable` after {@linkcode LOCK_WAIT_MS}.
   */
  async lock(request: VmSpawnRequest, signal?: AbortSignal): Promise<AsyncDisposable> {
    const { nodeId, locks, recordSync } = this.#options;
    const user = directoryUser(request);
    const stack = new AsyncDisposableStack();
    if (user.owner === "" || this.uses().some((use) => isSameUser(use, user))) return stack;
    const take = () => locks.take(`folders/${user.owner}`, "a placement");
    const lock = await takeWithin(take, { timeoutMs: LOCK_WAIT_MS, signal });
    if (lock.kind === "held") {
      const reason = "another placement is still in progress";
      throw cannot(`choose a node for "${user.owner}"`, "unavailable", reason);
    }
    stack.defer(() => lock.release(nodeId));
    if (lock.changedOn !== undefined) await recordSync.catchUpAll(lock.changedOn);
    return stack;
  }

  /**
   * Records that a workload bind-mounts host directories on a node, which ties it to that node. Call this
   * before the start, so that no data exists without a record.
   */
  async add(request: VmSpawnRequest, node: { id: string; name: string }): Promise<RecordedUse> {
    const { records } = this.#options;
    const user = directoryUser(request);
    const paths = pinnedDirectories(request);
    const identity = JSON.stringify(user.owner === "" ? paths : user);
    const prefix = `${PREFIX}${sha256Hex(identity).slice(0, 32)}@` as const;
    const key: RecordKey = `${prefix}${node.id}`;
    const value = toBinary(
      FolderRecordSchema,
      create(FolderRecordSchema, { ...user, nodeName: node.name, paths }),
    );
    const before = records.get(key)?.value;
    if (before?.toHex() !== value.toHex()) await records.put(key, value);
    if (before === undefined) await this.#evict(key);
    return {
      async confirm() {
        if (namedNode(request) !== undefined) return;
        for (const other of records.list(prefix)) if (other.key !== key) await records.remove(other.key);
      },
      async undo() {
        if (before === undefined) await records.remove(key);
      },
    };
  }

  /**
   * Forgets on which nodes an application or workload has bind-mounted host directories, so that it is no
   * longer tied to them.
   */
  async forget(owner: string): Promise<void> {
    const { records } = this.#options;
    for (const { key, value } of records.list(PREFIX)) {
      if (fromBinary(FolderRecordSchema, value!).owner === owner) await records.remove(key);
    }
  }

  async #evict(added: string): Promise<void> {
    const { records, exists } = this.#options;
    const all = records.list(PREFIX);
    if (all.length <= MAX_FORMER_USES) return;
    const former = all.filter(({ key, value }) =>
      key !== added && !exists(fromBinary(FolderRecordSchema, value!).owner)
    ).sort((a, b) => b.version.counter - a.version.counter);
    for (const { key } of former.slice(MAX_FORMER_USES)) await records.remove(key);
  }
}
