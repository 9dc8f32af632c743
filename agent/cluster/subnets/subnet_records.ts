import { isDeepStrictEqual } from "node:util";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Mutex } from "async-mutex";
import { Changes } from "../../../runtime/lib/changes.ts";
import { systemRandom } from "../../../gossip/mod.ts";
import {
  type SubnetRecord,
  SubnetRecordSchema,
  type SubnetRequest,
} from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { parseSubnet, parseVirtualNetwork } from "../../../runtime/network/subnet.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import { DENIED_PREFIX, MEMBER_PREFIX, type SignedRecord } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";
import { type Claim, Claims, inNetwork, MAX_FURTHER_SUBNETS, type SubnetNeeds } from "./core/claims.ts";
import { DEFAULT_POOL } from "./core/ranges.ts";
import type { OwnSubnet } from "./own_subnet.ts";

/** Key prefix of the records with subnet claims. The prefix is followed by the node's id. */
export const SUBNET_PREFIX = "subnet/";
const POOL_KEY = "pool/subnets";

/**
 * The members' subnet claims and the cluster's pool, as stored in the records. Malformed records count as
 * missing.
 */
export class SubnetRecords {
  readonly claims = new Claims();
  /**
   * This node's address ranges and host routes. New subnets avoid these routes, and get the same virtual
   * network as this node.
   */
  own?: Pick<OwnSubnet, "routes" | "wideRoutes" | "virtualNetwork" | "stored">;
  readonly #records: RecordStore;
  readonly changes: Changes = new Changes();
  readonly #assigning = new Mutex();
  readonly #random = systemRandom();

  /**
   * Loads from `records` which subnet each node has claimed, and follows the changes for as long as the
   * record store is open.
   */
  constructor(records: RecordStore) {
    this.#records = records;
    for (const { key } of records.list(SUBNET_PREFIX)) this.#load(key.slice(SUBNET_PREFIX.length));
    for (const prefix of [SUBNET_PREFIX, MEMBER_PREFIX, DENIED_PREFIX]) {
      records.listen(prefix, ({ key }) => {
        this.#load(key.slice(prefix.length));
        this.changes.notify();
      });
    }
    records.listen(POOL_KEY, () => this.changes.notify());
  }

  /** The cluster's subnet pool and the time at which it was set; undefined if the default pool is used. */
  get pool(): Claim | undefined {
    return this.#read(POOL_KEY);
  }

  /** Network from which new subnets are taken, in IPv4 CIDR notation. */
  get poolInUse(): string {
    return this.pool?.cidr ?? this.own?.stored.pool ?? DEFAULT_POOL;
  }

  async putPool(cidr: string, sinceMs = Date.now()): Promise<void> {
    if (this.pool?.cidr !== cidr) await this.#write(POOL_KEY, { cidr, sinceMs });
  }

  /** Stores a node's claim to its subnets, unless it is stored already. */
  async put(nodeId: string, claim: Claim): Promise<void> {
    const key: RecordKey = `${SUBNET_PREFIX}${nodeId}`;
    const stored = this.#read(key);
    if (!isDeepStrictEqual(stored, inNetwork(claim))) await this.#write(key, claim);
  }

  remove(nodeId: string): Promise<void> {
    return this.#records.remove(SUBNET_PREFIX + nodeId);
  }

  /**
   * Picks a free subnet for a node, and returns the claim that would reserve it. Does not store the claim.
   * Throws `invalid` or `exhausted`.
   */
  choose(request: Omit<SubnetRequest, "$typeName">): Claim {
    const needs = this.#needsOf(request);
    const claim = this.claims.choose(needs, { random: this.#random, nowMs: Date.now() });
    parseSubnet(claim.cidr); // Validate the chosen subnet, because its prefix length may come from another node.
    return inNetwork(claim, needs.virtualNetwork);
  }

  /** Returns the number of free subnets that {@linkcode choose} could pick from. */
  countFree(request: Omit<SubnetRequest, "$typeName">): number {
    return this.claims.countFree(this.#needsOf(request));
  }

  #needsOf({ pool, prefix, routes, wideRoutes }: Omit<SubnetRequest, "$typeName">): SubnetNeeds {
    return {
      pool: parseSubnet(pool || this.poolInUse).cidr,
      isPoolGiven: pool !== "",
      prefix,
      routes,
      wideRoutes: [...wideRoutes, ...this.own?.wideRoutes ?? []],
      memberRoutes: this.own?.routes,
      virtualNetwork: this.own?.virtualNetwork,
    };
  }

  /**
   * Assigns a subnet to a node if `admit` resolves to true, and returns the result of `admit`. A node that
   * asks again keeps its subnet. Throws like {@linkcode choose}, before `admit` is called.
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

  /** Returns the subnet records that a new node needs before its first sync with a member. */
  recordsFor(nodeId: string): SignedRecord[] {
    return [SUBNET_PREFIX + nodeId, POOL_KEY].flatMap((key) => this.#records.table.get(key) ?? []);
  }

  #load(nodeId: string): void {
    const isMember = this.#records.writers.mayWrite(nodeId);
    this.claims.set(nodeId, isMember ? this.#read(SUBNET_PREFIX + nodeId) : undefined);
  }

  #read(key: string): Claim | undefined {
    const record = this.#records.get(key);
    return record && this.#records.read(record, (value) => parseClaim(fromBinary(SubnetRecordSchema, value)));
  }

  async #write(key: RecordKey, claim: Claim): Promise<void> {
    await this.#records.put(key, toBinary(SubnetRecordSchema, claimMessage(claim)));
  }
}

/** Converts a node's claim to its subnets to the protobuf message that is stored and sent. */
export function claimMessage({ cidr, sinceMs, virtualNetwork, further }: Claim): SubnetRecord {
  return create(SubnetRecordSchema, {
    cidr,
    sinceMs: BigInt(sinceMs),
    virtualNetwork,
    further: further?.map(claimMessage),
  });
}

/** Validates another node's claim to its subnets. Throws `invalid`. */
export function parseClaim(record: SubnetRecord): Claim {
  const parse = ({ cidr, sinceMs }: SubnetRecord) => ({
    cidr: parseSubnet(cidr).cidr,
    sinceMs: Number(sinceMs),
  });
  const further = record.further.slice(0, MAX_FURTHER_SUBNETS).map(parse);
  const { virtualNetwork } = record;
  return inNetwork(
    { ...parse(record), further },
    virtualNetwork === "" ? undefined : parseVirtualNetwork(virtualNetwork),
  );
}
