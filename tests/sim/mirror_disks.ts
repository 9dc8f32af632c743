import assert from "node:assert/strict";
import { copiesOf } from "../../agent/volumes/core/mirroring.ts";
import type { Register } from "../../agent/volumes/core/register.ts";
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
}

/** A holder's connection to a mirror. */
export interface Link {
  file: SimFile;
  key: string;
}

/** A mount with a workload that writes and flushes in turns. It needs no agent, and no lease ever ends it. */
export interface SimMount {
  own: SimFile;
  epoch: number;
  /** Absent while there is no back end. */
  links?: Link[];
  /** The request in progress, and the copies that have answered it. */
  request?: { kind: "write" | "flush"; bit: bigint; done: Set<SimFile> };
}

/** The data path of a mirrored volume on all machines. Checks what the workloads see. */
export class MirrorDisks {
  readonly files = new Map<string, SimFile>();
  readonly mounts = new Map<Machine, SimMount>();
  /** Number of confirmed writes. */
  confirmations = 0;
  #confirmed = 0n;
  #nextBit = 1n;
  #newestEpoch = 0;

  constructor(readonly world: RegisterWorld) {}

  /** Reports whether a mount's requests reach a mirror. */
  reaches({ own }: SimMount, { file, key }: Link): boolean {
    return file.key === key && file.machine.side === own.machine.side;
  }

  mount(mount: SimMount): void {
    if (mount.epoch >= this.#newestEpoch) this.#requireComplete(mount.own);
    this.mounts.set(mount.own.machine, mount);
  }

  /** Lets each mount make some progress. */
  step(): void {
    for (const mount of this.mounts.values()) this.#step(mount);
  }

  /** Checks that the copies that may take over by a value have all confirmed writes. */
  check(value: Register): void {
    for (const { id, isInSync } of copiesOf(value)) if (isInSync) this.#requireComplete(this.files.get(id));
  }

  #step(mount: SimMount): void {
    const { own, links, epoch } = mount;
    if (links === undefined) return;
    const request = mount.request ??= { kind: "write", bit: this.#nextBit <<= 1n, done: new Set() };
    for (const file of [own, ...links.filter((link) => this.reaches(mount, link)).map(({ file }) => file)]) {
      if (request.done.has(file) || this.world.random.float() < 0.3) continue;
      if (request.kind === "write") file.cached |= request.bit;
      else file.flushed = file.cached;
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
    this.#newestEpoch = epoch;
    this.#confirmed |= request.bit;
    this.confirmations++;
  }

  #requireComplete(file: SimFile | undefined): void {
    assert(file !== undefined && (this.#confirmed & ~file.flushed) === 0n, "a confirmed write is missing");
  }
}
