import { create, equals, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type RequestRecord, RequestRecordSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { redactRequest } from "../../spec/redaction.ts";
import type { EnrolledNodes } from "../members/enrolled_nodes.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import { LEFT_PREFIX, MEMBER_PREFIX, REQUEST_PREFIX, type StoredRecord } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { groupWith, type ServiceDependencies, type ServiceGroups } from "../../spec/service_groups.ts";
import type { RequestPlan, StoredInstance, StoredNode, StoredRequests } from "../core/contract.ts";
import type { ServiceDependency } from "../core/liveness/dependency_wait.ts";
import { publishedWorkload } from "../core/broadcast/published_workload.ts";

/** Last segment of the key of the record that marks a node's agent as stopped gracefully. */
const LEFT = "left";

export interface RequestRecordsOptions {
  nodeId: string;
  nodeName: string;
  records: Pick<RecordStore, "get" | "list" | "put" | "remove" | "open" | "listen" | "table">;
  enrolled: Pick<EnrolledNodes, "isDenied">;
  apps: Pick<StoredRequests, "templateOf"> & ServiceGroups & ServiceDependencies;
  /** Returns the complete spawn requests of this node's workloads, by workload id. */
  ownRequests: () => ReadonlyMap<string, VmSpawnRequest>;
  log: Log;
}

interface Decoded extends StoredInstance {
  record: RequestRecord;
}

/**
 * Manages the encrypted records "request/NODE/N", which hold the spawn requests of workloads that can fail
 * over. N is the node's lowest unused number, so a new record overwrites the tombstone of an old one. A node
 * therefore never has more keys than its peak number of workloads.
 *
 * The requests contain secrets, which gossip must not carry. Every member stores them on disk, because copies
 * in memory would be gone after a power failure of the whole site.
 */
export class RequestRecords implements StoredRequests {
  readonly #options: RequestRecordsOptions;
  /**
   * Keys of the records with each node's spawn requests, by node id. May include keys whose record is gone,
   * because the store does not report the records that it drops.
   */
  readonly #keys = new Map<string, Set<string>>();
  /**
   * Cache of decoded records. Filled on demand, because the records of live nodes usually never need to be
   * decrypted.
   */
  readonly #decoded = new WeakMap<StoredRecord, Decoded>();
  /**
   * Cache of the stored spawn requests of each node, as returned by {@linkcode ofNode}. It is valid as long
   * as the digest of the cluster's records equals `digest`.
   */
  #cache = { digest: 0n, nodes: new Map<string, StoredNode | undefined>() };
  /** Cached result of {@linkcode activeMemberIds}, valid while the records have this digest. */
  #active = { digest: 0n, ids: [] as string[] };
  /**
   * For each local workload state, the stored record that is known to match it. Avoids repeated comparisons.
   */
  readonly #matches = new WeakMap<WorkloadState, StoredRecord>();
  /** Records that could not be read, and were logged. */
  readonly #unreadable = new WeakSet<StoredRecord>();
  readonly #lock = new KeyedLock();
  #isLeaving = false;

  constructor(options: RequestRecordsOptions) {
    this.#options = options;
    const index = ({ key }: StoredRecord) => {
      const [, nodeId] = key.split("/");
      this.#keys.set(nodeId, (this.#keys.get(nodeId) ?? new Set<string>()).add(key));
    };
    options.records.list(REQUEST_PREFIX).forEach(index);
    options.records.listen(REQUEST_PREFIX, index);
  }

  nodeIds(): Iterable<string> {
    return this.#keys.keys();
  }

  ofNode(nodeId: string): StoredNode | undefined {
    const { records, enrolled } = this.#options;
    const { digest } = records.table;
    if (this.#cache.digest !== digest) this.#cache = { digest, nodes: new Map() };
    if (this.#cache.nodes.has(nodeId)) return this.#cache.nodes.get(nodeId);
    const all = this.#recordsOf(nodeId).map((record) => this.#decode(record));
    const found = all.filter((each) => each !== undefined);
    const node = found.length === 0 ? undefined : {
      name: found[0].record.nodeName,
      hasLeft: records.get(keyOf(nodeId, LEFT)) !== undefined && !enrolled.isDenied(nodeId),
      instances: new Map(found.map((instance) => [instance.state.id, instance])),
    };
    // Cache the result only if all records could be decrypted. The cache is cleared only when records change,
    // so an incomplete result would stay cached even after the missing decryption key has arrived.
    if (found.length === all.length) this.#cache.nodes.set(nodeId, node);
    return node;
  }

  templateOf(application: string, id: string): VmSpawnRequest | undefined {
    return this.#options.apps.templateOf(application, id);
  }

  dependenciesOf(service: { application: string; service: string }): readonly ServiceDependency[] {
    return this.#options.apps.dependenciesOf(service);
  }

  sharersOf({ sourceRequest }: WorkloadState): VmSpawnRequest[] {
    if (sourceRequest?.replica === undefined) return [];
    const volumes = requestedVolumes(sourceRequest);
    if (volumes.length === 0) return [];
    const templates = this.#options.apps.groupOf(sourceRequest.replica).services.map(({ template }) =>
      template
    );
    return groupWith(volumes, templates, requestedVolumes).members;
  }

  memberIds(): Iterable<string> {
    const { records, enrolled } = this.#options;
    const members = records.list(MEMBER_PREFIX).map(({ key }) => key.slice(MEMBER_PREFIX.length));
    // Also count as members the nodes that have stored spawn requests for their workloads. A cluster without
    // join tokens has no membership records, so its members can be found only this way.
    const writers = [...this.#keys.keys()].filter((nodeId) => this.#recordsOf(nodeId).length > 0);
    return new Set([...members, ...writers].filter((nodeId) => !enrolled.isDenied(nodeId)));
  }

  activeMemberIds(): Iterable<string> {
    const { table } = this.#options.records;
    if (this.#active.digest !== table.digest) {
      // Count only members that have written at least one record. Every agent writes one at startup, with its
      // proxy's certificate. A node that was enrolled but then failed to join has written none, and must not
      // count against the majority.
      const isActive = (id: string) =>
        table.hasWriter(id) && table.get(LEFT_PREFIX + id)?.value === undefined;
      this.#active = { digest: table.digest, ids: [...this.memberIds()].filter(isActive) };
    }
    return this.#active.ids;
  }

  /**
   * Updates the records that store the spawn requests of this node's workloads, to match a plan. Resolves
   * when the records are on this node's disk. If the record store fails, for example with `exhausted`, makes
   * all other changes and then throws the first error.
   */
  store(plan: RequestPlan): Promise<void> {
    return this.#lock.run(this.#options.nodeId, async () => {
      if (this.#isLeaving) return;
      const { nodeId, records } = this.#options;
      const needed = new Set([...plan.kept, ...plan.wanted.map(({ id }) => id)]);
      const present = new Map<string, StoredRecord>();
      const unused = new Set([keyOf(nodeId, LEFT)]);
      for (const record of this.#recordsOf(nodeId)) {
        const id = this.#decode(record)?.state.id;
        if (id !== undefined && needed.has(id) && !present.has(id)) present.set(id, record);
        else unused.add(record.key as RecordKey);
      }
      const values = this.#changes(plan.wanted, present);
      const results = await Promise.allSettled([
        ...[...unused].filter((key) => !values.has(key)).map((key) => records.remove(key)),
        ...[...values].map(([key, value]) => records.put(key, value, { isSecret: true })),
      ]);
      for (const result of results) if (result.status === "rejected") throw result.reason;
    });
  }

  /**
   * Stores the spawn requests of a lost node's workloads on that node's behalf, unless they are already
   * stored. Throws the errors of the record store.
   */
  async storeFor(
    node: { id: string; name: string },
    workloads: readonly { state: WorkloadState; request: VmSpawnRequest }[],
  ): Promise<void> {
    const { records } = this.#options;
    let number = 0;
    for (const { state: { id, generation, createdAtMs, url }, request } of workloads) {
      if (this.ofNode(node.id)?.instances.has(id)) continue;
      while (records.get(keyOf(node.id, number)) !== undefined) number++;
      const fields = { id, request, generation, createdAtMs, url, nodeName: node.name };
      const value = toBinary(RequestRecordSchema, create(RequestRecordSchema, fields));
      await records.put(keyOf(node.id, number), value, { isSecret: true });
    }
  }

  /**
   * Removes the stored spawn requests of the given workloads of another node. Throws the errors of the record
   * store.
   */
  async remove(nodeId: string, ids: readonly string[]): Promise<void> {
    const { records } = this.#options;
    const obsolete = new Set(ids);
    const all = this.#recordsOf(nodeId);
    const keys = all.filter((record) => obsolete.has(this.#decode(record)?.state.id ?? "")).map(({ key }) =>
      key
    );
    if (keys.length === all.length) keys.push(keyOf(nodeId, LEFT));
    await Promise.all(keys.map((key) => records.remove(key)));
  }

  /**
   * Records that this agent is stopping gracefully. Members that start later need the record, because gossip
   * does not tell them. The next run of the agent removes the record in its first {@linkcode store}. Throws
   * the errors of the record store.
   */
  leave(): Promise<void> {
    const { nodeId, records } = this.#options;
    this.#isLeaving = true;
    return this.#lock.run(nodeId, async () => {
      if (this.#recordsOf(nodeId).length > 0) await records.put(keyOf(nodeId, LEFT), new Uint8Array([1]));
    });
  }

  /**
   * Returns the cluster records that must be written to store the spawn requests of this node's workloads, as
   * a map from key to value. `present` has the records that already exist and are kept, by workload id.
   */
  #changes(
    wanted: readonly WorkloadState[],
    present: ReadonlyMap<string, StoredRecord>,
  ): Map<RecordKey, Uint8Array> {
    const { nodeId, nodeName, ownRequests } = this.#options;
    const requests = ownRequests();
    const used = new Set(Array.from(present.values(), ({ key }) => key));
    const values = new Map<RecordKey, Uint8Array>();
    let number = 0;
    for (const state of wanted) {
      const { id, generation, createdAtMs, url, mirrored, sourceRequest } = state;
      const [before, whole] = [present.get(id), requests.get(id)];
      if (whole === undefined || (before !== undefined && this.#matches.get(state) === before)) continue;
      // Take the name and the replica identity from the workload's current state. They change when a
      // standalone workload is converted to an application.
      const request = { ...whole, name: sourceRequest!.name, replica: sourceRequest!.replica };
      const known = before && this.#decode(before)!.record;
      const next = create(RequestRecordSchema, {
        id,
        request,
        generation,
        createdAtMs,
        url,
        mirrored,
        nodeName,
        address: mirrored ? state.address : "",
      });
      // Do not rewrite the stored request if only the workload's generation number has changed. Every restart
      // and wake-up changes it, which is not worth a write on all members.
      if (known && equals(RequestRecordSchema, next, { ...known, generation })) {
        this.#matches.set(state, before);
        continue;
      }
      while (used.has(keyOf(nodeId, number))) number++;
      const key = before?.key as RecordKey | undefined ?? keyOf(nodeId, number);
      used.add(key);
      values.set(key, toBinary(RequestRecordSchema, next));
    }
    return values;
  }

  /** Returns the cluster records that hold the spawn requests of a node's workloads. */
  #recordsOf(nodeId: string): StoredRecord[] {
    const keys = this.#keys.get(nodeId) ?? new Set<string>();
    const found: StoredRecord[] = [];
    for (const key of keys) {
      const record = this.#options.records.get(key);
      if (record === undefined) keys.delete(key);
      else if (key !== keyOf(nodeId, LEFT)) found.push(record);
    }
    if (keys.size === 0) this.#keys.delete(nodeId);
    return found;
  }

  /**
   * Decodes a request record. Returns undefined if the record is malformed, or is encrypted with a key that
   * this node lacks.
   */
  #decode(stored: StoredRecord): Decoded | undefined {
    const known = this.#decoded.get(stored);
    if (known !== undefined) return known;
    let record: RequestRecord;
    try {
      record = fromBinary(RequestRecordSchema, this.#options.records.open(stored));
    } catch (error) {
      if (!this.#unreadable.has(stored)) {
        this.#options.log.warn("cannot read the stored configuration of a workload", {
          key: stored.key,
          reason: reasonOf(error),
        });
      }
      this.#unreadable.add(stored);
      return undefined;
    }
    const { id, request, generation, createdAtMs, url, mirrored, address } = record;
    if (request === undefined) return undefined;
    const sourceRequest = redactRequest(request);
    const { state } = publishedWorkload(
      create(WorkloadStateSchema, {
        id,
        sourceRequest,
        status: "running",
        generation,
        createdAtMs,
        url,
        mirrored,
        address,
      }),
    );
    const decoded = { record, state, request };
    this.#decoded.set(stored, decoded);
    return decoded;
  }
}

function keyOf(nodeId: string, last: number | typeof LEFT): RecordKey {
  return `${REQUEST_PREFIX}${nodeId}/${last}`;
}
