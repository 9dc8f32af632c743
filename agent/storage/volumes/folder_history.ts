import { createHash } from "node:crypto";
import { promisify } from "node:util";
import { gunzip, gzip } from "node:zlib";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type FolderDelta,
  FolderDeltaSchema,
  type FolderSummary,
  FolderSummarySchema,
} from "../../../proto/gen/hypercore/v1/folder_pb.ts";
import { ownerByName } from "../../../runtime/volumes/names.ts";
import { MAX_VALUE_BYTES } from "../../cluster/records/core/limits.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";
import { partName, type VolumePart } from "../../spec/volume_parts.ts";
import type { VolumeRecords } from "./volume_records.ts";

const SUMMARY_PREFIX = "sent-folder/", DELTA_PREFIX = "folder-delta/";
const MIB = 1 << 20, DAY_MS = 24 * 3_600_000;
/** Age from which the records of a volume that no longer exists are removed, milliseconds. */
const ORPHAN_MS = DAY_MS;
/** Age from which a delta is removed, milliseconds. */
export const DELTA_KEPT_MS = 30 * DAY_MS;
/** Maximum size of a delta before and after compression, bytes. A larger one is not kept. */
export const MAX_DELTA = { plainBytes: 32 * MIB, bytes: 4 * MIB };
/** What the deltas of one application can take; the oldest make way. */
const MAX_OF_APPLICATION = { size: 128, bytes: 8 * MIB };
/** The same for the cluster. It stays below the share of the quota at which `check` warns. */
export const MAX_OF_CLUSTER = { size: 8_192, bytes: 24 * MIB };
/** Why a delta beyond {@linkcode MAX_DELTA} is not kept. */
export const TOO_LARGE = `the files that they replace exceed ${MAX_DELTA.plainBytes / MIB} MiB, or ${
  MAX_DELTA.bytes / MIB
} MiB when compressed`;

/** A part of a volume, with the id of that. */
export type KnownPart = VolumePart & { id: string };

/**
 * What was sent to folders: a summary of the present version, and a reverse delta for each other one. They are records, so they
 * outlive a node, and no service sees them. All are sealed, because even a digest lets anyone test guesses of a password.
 */
export class FolderHistory {
  readonly #records: Records;
  readonly #volumeRecords: Pick<VolumeRecords, "get">;

  constructor({ records, volumeRecords }: { records: Records; volumeRecords: Pick<VolumeRecords, "get"> }) {
    this.#records = records;
    this.#volumeRecords = volumeRecords;
  }

  /** Returns an empty summary if nothing was sent. */
  summary(part: KnownPart): FolderSummary {
    const record = this.#records.get(summaryKey(part));
    return record ? fromBinary(FolderSummarySchema, this.#records.open(record)) : create(FolderSummarySchema);
  }

  /** Returns when the summary was stored, in milliseconds since the epoch; zero if there is none. */
  changedAtMs(part: KnownPart): number {
    return this.#records.get(summaryKey(part))?.atMs ?? 0;
  }

  async putSummary(part: KnownPart, summary: FolderSummary): Promise<void> {
    await this.#records.put(summaryKey(part), toBinary(FolderSummarySchema, summary), { isSecret: true });
  }

  /** Returns the delta that leads to a version; undefined if it is missing or incomplete. */
  async delta(part: KnownPart, version: string): Promise<FolderDelta | undefined> {
    const pieces = this.#records.list(deltaPrefix(part, version)).map((each) => this.#records.open(each));
    const plain = await promisify(gunzip)(Buffer.concat(pieces), { maxOutputLength: MAX_DELTA.plainBytes })
      .catch(() => undefined);
    return plain?.length ? fromBinary(FolderDeltaSchema, plain) : undefined;
  }

  /** Returns the versions through which deltas lead from the present one to `version`, which is the last; undefined if they do not. */
  async route(part: KnownPart, version: string): Promise<string[] | undefined> {
    const present = this.summary(part).version;
    const route: string[] = [];
    while (version !== present) {
      const delta = await this.delta(part, version);
      if (delta === undefined || route.includes(version)) return undefined;
      route.unshift(version);
      version = delta.baseVersion;
    }
    return route;
  }

  /** Throws an Error with the reason if it cannot be kept. */
  async putDelta(part: KnownPart, delta: FolderDelta): Promise<void> {
    const plain = toBinary(FolderDeltaSchema, delta);
    const data = await promisify(gzip)(plain);
    if (plain.length > MAX_DELTA.plainBytes || data.length > MAX_DELTA.bytes) throw new Error(TOO_LARGE);
    const { version } = delta.summary!;
    await this.removeDelta(part, version);
    for (let at = 0; at * MAX_VALUE_BYTES < data.length; at++) {
      const piece = data.subarray(at * MAX_VALUE_BYTES, (at + 1) * MAX_VALUE_BYTES);
      await this.#records.put(deltaPrefix(part, version) + at, new Uint8Array(piece), { isSecret: true });
    }
  }

  async removeDelta(part: KnownPart, version: string): Promise<void> {
    await this.#evict(this.#records.list(deltaPrefix(part, version)));
  }

  /** Removes the records of deleted volumes, and the deltas beyond the limits. */
  async prune(nowMs: number): Promise<void> {
    const isOrphan = ({ key, atMs }: StoredRecord) =>
      nowMs - atMs > ORPHAN_MS && !this.#volumeRecords.get(key.split("/")[1])?.holder;
    for (const { key } of this.#records.list(SUMMARY_PREFIX).filter(isOrphan)) {
      await this.#records.remove(key);
    }
    const deltas = () => this.#records.list(DELTA_PREFIX);
    await this.#evict(deltas().filter((each) => isOrphan(each) || nowMs - each.atMs > DELTA_KEPT_MS));
    for (const own of Map.groupBy(deltas(), ({ key }) => key.split("/")[2]).values()) {
      await this.#evict(oldestBeyond(own, MAX_OF_APPLICATION));
    }
    await this.#evict(oldestBeyond(deltas(), MAX_OF_CLUSTER));
  }

  async #evict(records: readonly StoredRecord[]): Promise<void> {
    await Promise.all(records.map(({ key }) => this.#records.remove(key)));
  }
}

function oldestBeyond(records: readonly StoredRecord[], limit: { size: number; bytes: number }) {
  let bytes = 0;
  return records.toSorted((a, b) => b.version.counter - a.version.counter)
    .filter(({ value }, at) => (bytes += value!.length) > limit.bytes || at >= limit.size);
}

function summaryKey({ id, subpath }: KnownPart): string {
  return SUMMARY_PREFIX + partName({ volume: id, subpath });
}

function deltaPrefix({ id, volume, subpath }: KnownPart, version: string): string {
  const digest = createHash("sha256").update(`${subpath}/${version}`).digest("hex").slice(0, 16);
  return `${DELTA_PREFIX}${id}/${ownerByName(volume)}/${digest}/`;
}
