import assert from "node:assert/strict";
import { copiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import type { Register } from "../../agent/storage/volumes/core/register.ts";
import type { MountIdentity, Stamp } from "../../runtime/mirror/stamp.ts";
import type { VolumeCopy } from "../../runtime/volumes/mod.ts";
import type { Machine, RegisterWorld } from "./register_world.ts";

/** A copy. Its content is a set of writes, with one bit for each. */
export interface SimFile extends VolumeCopy {
  machine: Machine;
  flushed: bigint;
  /** What a read returns. After a power cut only `flushed` is left. */
  cached: bigint;
  /** Key of its export; absent while that is closed. */
  key?: string;
  /** The stamps that belong to `cached` and `flushed`, and the one with which its export was opened. */
  stamp?: Stamp;
  flushedStamp?: Stamp;
  firstStamp?: Stamp;
  /** Whether it has returned from a snapshot, and has not been in a data path since. No agent sees this. */
  isRolledBack?: boolean;
}

/** Changes a copy durably. */
export function store(file: SimFile, fields: Partial<Pick<SimFile, "cached" | "stamp">> = {}): void {
  Object.assign(file, fields);
  file.flushed = file.cached;
  file.flushedStamp = file.stamp;
}

/** Returns the stamp that a mount writes next. */
export function nextStamp({ own, mountId, epoch }: SimMount): Stamp {
  return { mountId, epoch, counter: own.stamp!.counter + 1, atMs: 1 };
}

/** A holder's connection to a mirror. */
export interface Link {
  file: SimFile;
  key: string;
}

/** A mount with a workload that writes and flushes in turns. It needs no agent. */
export interface SimMount extends MountIdentity {
  own: SimFile;
  /** Number of stamps that are written before the workload goes on. */
  dueStamps: number;
  /** For each mirror, the writes that its dirty bitmap does not have, and the stamp at which that begins. */
  bitmaps: Map<string, { clean: bigint; baseline: Stamp }>;
  /** Absent while there is no back end. */
  links?: Link[];
  /** The request in progress, and the copies that have answered it. */
  request?: { kind: "write" | "flush"; bit: bigint; stamp?: Stamp; done: Set<SimFile> };
}

/** The data path of a mirrored volume on all machines. Checks what the workloads see. */
export class MirrorDisks {
  readonly files = new Map<string, SimFile>();
  readonly mounts = new Map<Machine, SimMount>();
  /** Number of confirmed writes. */
  confirmations = 0;
  readonly setAside: SimFile[] = [];
  /** Whether more has failed than the rules cover, so that confirmed writes may be missing. */
  isBeyondLimit = false;
  /** The confirmed writes, by the stamp that the copies had then. */
  readonly #byStamp = new Map<Stamp, bigint>();
  #confirmed = 0n;
  #nextBit = 1n;
  #newestEpoch = 0;

  constructor(readonly world: RegisterWorld, readonly minCopies = 1) {}

  /** Reports whether a mount's requests reach a mirror. */
  reaches({ own }: SimMount, { file, key }: Link): boolean {
    return file.key === key && file.machine.side === own.machine.side;
  }

  mount(mount: SimMount): void {
    assert(!mount.own.stamp?.isIncomplete, "an incomplete copy is mounted");
    if (mount.epoch >= this.#newestEpoch) this.#requireComplete(mount.own);
    this.mounts.set(mount.own.machine, mount);
  }

  /** Lets each mount make some progress. */
  step(): void {
    for (const mount of this.mounts.values()) this.#step(mount);
  }

  /** Checks that the copies that may take over by a value have all confirmed writes. */
  check(value: Register): void {
    for (const { id, isInSync } of copiesOf(value)) {
      const file = this.files.get(id);
      if (isInSync && !file?.isRolledBack) this.#requireComplete(file);
    }
  }

  /** Checks that the confirmed writes which a copy lacks were set aside, except those under two stamps in a row. */
  checkLoss(file: SimFile): void {
    const kept = this.setAside.reduce((bits, { flushed }) => bits | flushed, file.flushed);
    const counters = [...this.#byStamp].filter(([, bits]) => bits & ~kept).map(([{ counter }]) => counter);
    assert(Math.max(...counters) - Math.min(...counters) <= 1, "a newer copy was overwritten");
  }

  #step(mount: SimMount): void {
    const { own, links, epoch } = mount;
    if (links === undefined) return;
    const request = mount.request ??= this.#nextWrite(mount);
    for (const file of [own, ...links.filter((link) => this.reaches(mount, link)).map(({ file }) => file)]) {
      if (request.done.has(file) || this.world.random.float() < 0.3) continue;
      if (request.kind === "flush") store(file);
      else if (request.stamp !== undefined) file.stamp = request.stamp;
      else file.cached |= request.bit;
      request.done.add(file);
    }
    // An answer that was given before a takeover can arrive after it. Only those of this moment are judged.
    if (
      !request.done.has(own) ||
      !links.every((link) => request.done.has(link.file) && this.reaches(mount, link))
    ) return;
    mount.request = request.kind === "write" ? { ...request, kind: "flush", done: new Set() } : undefined;
    if (request.kind === "write") return;
    assert(epoch >= this.#newestEpoch, "two holders confirm writes");
    assert(links.every(({ file }) => file.flushed === own.flushed), "copies in sync differ");
    assert(links.length + 1 >= this.minCopies, "a write is confirmed on fewer than min_copies");
    this.#newestEpoch = epoch;
    own.isRolledBack = false;
    for (const { file } of links) {
      file.isRolledBack = false;
      if (request.stamp !== undefined) {
        mount.bitmaps.set(file.id, { clean: own.flushed, baseline: request.stamp });
      }
    }
    if (request.stamp !== undefined) return;
    this.#confirmed |= request.bit;
    this.#byStamp.set(own.stamp!, (this.#byStamp.get(own.stamp!) ?? 0n) | request.bit);
    this.confirmations++;
  }

  #nextWrite(mount: SimMount): NonNullable<SimMount["request"]> {
    const write = { kind: "write" as const, done: new Set<SimFile>() };
    const isStamp = mount.dueStamps > 0 || this.world.random.float() < 0.05;
    mount.dueStamps = Math.max(0, mount.dueStamps - 1);
    return isStamp ? { ...write, bit: 0n, stamp: nextStamp(mount) } : { ...write, bit: this.#nextBit <<= 1n };
  }

  #requireComplete(file: SimFile | undefined): void {
    if (this.isBeyondLimit) return;
    assert(file !== undefined && (this.#confirmed & ~file.flushed) === 0n, "a confirmed write is missing");
  }
}
