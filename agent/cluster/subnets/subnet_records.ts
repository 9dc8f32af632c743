import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import { systemRandom } from "../../../gossip/mod.ts";
import { SubnetRecordSchema, type SubnetRequest } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { parseSubnet } from "../../../runtime/network/subnet.ts";
import { DENIED_PREFIX, MEMBER_PREFIX, type SignedRecord } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";
import { type Claim, Claims, DEFAULT_POOL } from "./core/claims.ts";

/** Key prefix of the claims, which the id of the node follows. */
export const SUBNET_PREFIX = "subnet/";
const POOL_KEY = "pool/subnets";

/** The claims of the members and the cluster's pool, as the records have them. Malformed records count as missing. */
export class SubnetRecords {
  readonly claims = new Claims();
  /** Networks to which this machine has routes of its own, IPv4 CIDR. It assigns nothing from a pool that overlaps them. */
  ownRoutes: readonly string[] = [];
  readonly #records: RecordStore;
  readonly #listeners = new Set<() => void>();
  readonly #assigning = new Mutex();
  readonly #random = systemRandom();

  /** Follows `records` for as long as they are open. */
  constructor(records: RecordStore) {
    this.#records = records;
    for (const { key } of records.list(SUBNET_PREFIX)) this.#load(key.slice(SUBNET_PREFIX.length));
    for (const prefix of [SUBNET_PREFIX, MEMBER_PREFIX, DENIED_PREFIX]) {
      records.listen(prefix, ({ key }) => {
        this.#load(key.slice(prefix.length));
        this.#notify();
      });
    }
    records.listen(POOL_KEY, () => this.#notify());
  }

  /** The cluster's pool and the time at which it was set; undefined for the default. */
  get pool(): Claim | undefined {
    return this.#read(POOL_KEY);
  }

  async putPool(cidr: string): Promise<void> {
    if (this.pool?.cidr !== cidr) await this.#write(POOL_KEY, { cidr, sinceMs: Date.now() });
  }

  /** Stores the claim of a node, unless it is stored already. */
  async put(nodeId: string, claim: Claim): Promise<void> {
    const key = SUBNET_PREFIX + nodeId, stored = this.#read(key);
    if (stored?.cidr !== claim.cidr || stored.sinceMs !== claim.sinceMs) await this.#write(key, claim);
  }

  remove(nodeId: string): Promise<void> {
    return this.#records.remove(SUBNET_PREFIX + nodeId);
  }

  /** Returns a claim to a free subnet without storing it. Throws `invalid` or `exhausted`. */
  choose({ pool, prefix, routes }: Omit<SubnetRequest, "$typeName">): Claim {
    const needs = {
      pool: parseSubnet(pool || (this.pool?.cidr ?? DEFAULT_POOL)).cidr,
      prefix,
      routes,
      memberRoutes: this.ownRoutes,
    };
    const claim = this.claims.choose(needs, { random: this.#random, nowMs: Date.now() });
    parseSubnet(claim.cidr); // the prefix length can be from another node
    return claim;
  }

  /**
   * Gives a subnet to a node if `admit` resolves to true, and returns that result. A node that asks again keeps its subnet. Throws
   * like {@linkcode choose}, before it calls `admit`.
   */
  assign(
    nodeId: string,
    { request, admit }: { request: SubnetRequest; admit: () => Promise<boolean> },
  ): Promise<boolean> {
    return this.#assigning.runExclusive(async () => {
      const claim = this.claims.get(nodeId) ?? this.choose(request);
      if (!await admit()) return false;
      await this.put(nodeId, claim);
      return true;
    });
  }

  /** Returns the records that a new node needs before it has compared its records with a member. */
  recordsFor(nodeId: string): SignedRecord[] {
    return [SUBNET_PREFIX + nodeId, POOL_KEY].flatMap((key) => this.#records.table.get(key) ?? []);
  }

  /** Calls `changed` after each change. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    this.#listeners.add(changed);
    return () => this.#listeners.delete(changed);
  }

  #notify(): void {
    for (const changed of this.#listeners) changed();
  }

  #load(nodeId: string): void {
    const isMember = this.#records.writers.mayWrite(nodeId);
    this.claims.set(nodeId, isMember ? this.#read(SUBNET_PREFIX + nodeId) : undefined);
  }

  #read(key: string): Claim | undefined {
    const value = this.#records.get(key)?.value;
    if (value === undefined) return undefined;
    try {
      const { cidr, sinceMs } = fromBinary(SubnetRecordSchema, value);
      return { cidr: parseSubnet(cidr).cidr, sinceMs: Number(sinceMs) };
    } catch {
      return undefined;
    }
  }

  async #write(key: string, { cidr, sinceMs }: Claim): Promise<void> {
    const record = create(SubnetRecordSchema, { cidr, sinceMs: BigInt(sinceMs) });
    await this.#records.put(key, toBinary(SubnetRecordSchema, record));
  }
}
