import { createClient, createRouterTransport } from "@connectrpc/connect";
import { recordAuthor, verifyRecord } from "../../agent/trust/beacon/signatures.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { recordService, RecordSync } from "../../agent/cluster/records/record_sync.ts";
import { type LostRecord, type RecordTable } from "../../agent/cluster/records/core/table.ts";
import { RecordStore } from "../../agent/cluster/records/records.ts";
import { derivedKeys } from "../../agent/cluster/records/sealing.ts";
import { MemoryRecordDisk } from "../../agent/cluster/records/testing.ts";
import { type Random } from "../../gossip/random.ts";
import { RecordService } from "../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { fake } from "../support/fake.ts";

/** Interval of heartbeats, milliseconds of virtual time. */
const HEARTBEAT_MS = 5_000;
/** Number of tombstones that each quota keeps here. */
export const MAX_TOMBSTONES = 6;
const START_MS = Date.UTC(2030, 0, 1);

/** A member with the store and synchronization of an agent, and a simulated disk and clock. */
export interface RecordMember {
  readonly name: string;
  readonly disk: MemoryRecordDisk;
  store: RecordStore;
  sync: RecordSync;
  isUp: boolean;
  /** Members with the same number reach each other. */
  side: number;
  /** Difference of the member's clock, milliseconds. */
  skewMs: number;
  readonly lost: LostRecord[];
}

/** Members that replicate records over simulated connections in virtual time. */
export class RecordCluster {
  readonly members: RecordMember[] = [];
  readonly #random: Random;
  readonly #authors = new Map<string, ReturnType<typeof recordAuthor>>();
  #nowMs = START_MS;

  constructor(random: Random) {
    this.#random = random;
  }

  static async start(size: number, random: Random): Promise<RecordCluster> {
    const cluster = new RecordCluster(random);
    for (let i = 0; i < size; i++) await cluster.add(`n${i}`);
    return cluster;
  }

  /** Adds a member without records. */
  async add(name: string): Promise<RecordMember> {
    this.#authors.set(name, recordAuthor(memoryIdentity()));
    const member = fake<RecordMember>({
      name,
      disk: new MemoryRecordDisk(),
      isUp: true,
      side: 0,
      skewMs: 0,
      lost: [],
    });
    await this.restart(member);
    this.members.push(member);
    return member;
  }

  /** Starts a member with the present content of its disk. */
  async restart(member: RecordMember): Promise<void> {
    const nowMs = () => this.#nowMs + member.skewMs;
    const store = member.store = await RecordStore.open({
      disk: member.disk,
      author: this.#authors.get(member.name)!,
      verify: verifyRecord,
      keys: derivedKeys(() => []),
      isEnforced: () => false,
      nowMs,
      maxTombstones: MAX_TOMBSTONES,
      log: silentLog,
    });
    store.onLost = (lost) => member.lost.push(lost);
    member.isUp = true;
    member.sync = new RecordSync({
      store,
      client: (name) => this.#client(member, name),
      nodes: () => this.members.filter(({ isUp, side }) => isUp && side === member.side).length,
      send: (message) => this.#send(member, message),
      steadyMs: () => this.#nowMs,
      random: this.#random,
      signal: new AbortController().signal,
      log: silentLog,
    });
  }

  /** Lets time pass, with heartbeats and transfers at least in each of `beats` steps. */
  async pass(durationMs: number, beats = Math.ceil(durationMs / HEARTBEAT_MS)): Promise<void> {
    for (let beat = 0; beat < beats; beat++) {
      this.#nowMs += Math.ceil(durationMs / beats);
      for (const member of this.members) if (member.isUp) this.#announce(member);
      await this.#transfer();
    }
  }

  /** Heals everything, and lets the members exchange their records. */
  async settle(): Promise<void> {
    for (const member of this.members) {
      member.side = 0;
      if (!member.isUp) await this.restart(member);
    }
    await this.pass(20 * HEARTBEAT_MS);
  }

  async #transfer(): Promise<void> {
    for (const { isUp, sync } of this.members) if (isUp) await sync.tick();
  }

  #announce(from: RecordMember): void {
    for (const to of this.members) {
      if (to !== from && to.isUp && to.side === from.side) to.sync.heard(from.name, from.store.table.digest);
    }
  }

  /** Delivers a new record by gossip, which loses some messages. */
  #send(from: RecordMember, message: Uint8Array): void {
    for (const to of this.members) {
      if (to === from || !to.isUp || to.side !== from.side || this.#random.int(3) === 0) continue;
      void to.sync.received(message);
    }
  }

  #client(from: RecordMember, name: string) {
    const to = this.members.find((each) => each.name === name);
    if (to === undefined || !to.isUp || to.side !== from.side) throw new Error("unreachable");
    const service = recordService(to.store);
    return createClient(
      RecordService,
      createRouterTransport((router) => router.service(RecordService, service)),
    );
  }
}

/** Returns the keys and values of a table, without tombstones, as text. */
export function contentOf(table: RecordTable): string[] {
  return [...table.records].filter(({ value }) => value !== undefined)
    .map(({ key, version, value }) => `${key} ${version.counter}@${version.writer} ${value!.toHex()}`).sort();
}
