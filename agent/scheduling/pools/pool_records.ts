import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PoolRecordSchema } from "../../../proto/gen/hypercore/v1/pool_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { excerpt } from "../../../runtime/lib/text.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";

export const POOL_PREFIX = "sandbox-pool/";

/** A spawn request, of which each eligible node keeps `size` unused workloads running. */
export interface StoredPool {
  /** 12 hexadecimal digits, like the id of a workload. */
  id: string;
  name: string;
  size: number;
  /** Changes whenever `request` does. Ready members of another revision are replaced. */
  revision: string;
  createdAtMs: number;
  /** Name of the client that last changed the pool. Empty if the client has no name. */
  createdBy: string;
  request: VmSpawnRequest;
}

type Store = Pick<Records, "get" | "list" | "put" | "remove" | "read" | "listen">;

/** Stores pools in records that are replicated to all nodes. */
export class PoolRecords {
  readonly #records: Store;
  readonly #decoded = new WeakMap<StoredRecord, StoredPool | undefined>();

  constructor(records: Store) {
    this.#records = records;
  }

  list(): StoredPool[] {
    return this.#records.list(POOL_PREFIX).flatMap((record) => this.#decode(record) ?? []);
  }

  get(name: string): StoredPool | undefined {
    const record = this.#records.get(`${POOL_PREFIX}${name}`);
    return record && this.#decode(record);
  }

  find(idOrName: string): StoredPool | undefined {
    return this.list().find(({ id, name }) => id === idOrName || name === idOrName);
  }

  /**
   * Returns the pool that a client means by a template's name: the pool of that name, or else the one pool that
   * ends in `-NAME`. Considers only the pools that the client's scope `covers`. Throws `not-found`, or `invalid`
   * if several pools match.
   */
  resolve(template: string, covers: (name: string) => boolean): StoredPool {
    const pools = this.list().filter(({ name }) => covers(name));
    const exact = pools.find(({ name }) => name === template);
    const matches = exact ? [exact] : pools.filter(({ name }) => name.endsWith(`-${template}`));
    if (matches.length === 1) return matches[0];
    const action = `find pool "${excerpt(template, 64)}"`;
    if (matches.length > 1) {
      const names = matches.map(({ name }) => name).sort().join(", ");
      throw cannot(action, "invalid", `it could be any of ${names}; give the whole name`);
    }
    const remedy = pools.length > 0
      ? `it can use ${someOf(pools.map(({ name }) => name).sort())}`
      : 'an administrator creates one in its scope with "hypercore spawn IMAGE --name NAME --pool N"';
    throw cannot(action, "not-found", `this token has access to no pool with this name; ${remedy}`);
  }

  async put({ name, createdAtMs, ...pool }: StoredPool): Promise<void> {
    const value = create(PoolRecordSchema, { ...pool, createdAtMs: BigInt(createdAtMs) });
    // The request's environment variables can contain secrets.
    await this.#records.put(`${POOL_PREFIX}${name}`, toBinary(PoolRecordSchema, value), { isSecret: true });
  }

  async remove(name: string): Promise<void> {
    await this.#records.remove(`${POOL_PREFIX}${name}`);
  }

  /** Calls `changed` when any node changes a pool. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    return this.#records.listen(POOL_PREFIX, changed);
  }

  /** Returns undefined if this node cannot read the record. */
  #decode(record: StoredRecord): StoredPool | undefined {
    const pool = this.#decoded.get(record) ?? this.#records.read(record, (bytes) => {
      const { id, size, revision, createdAtMs, createdBy, request } = fromBinary(PoolRecordSchema, bytes);
      const name = record.key.slice(POOL_PREFIX.length);
      return request && { id, name, size, revision, createdAtMs: Number(createdAtMs), createdBy, request };
    });
    this.#decoded.set(record, pool);
    return pool;
  }
}
