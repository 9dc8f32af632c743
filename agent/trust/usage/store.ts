import { Buffer } from "node:buffer";
import { fromJson, toJson } from "@bufbuild/protobuf";
import { type UsageDay, UsageDaySchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, makeDirectory, writeAtomically } from "../../../runtime/lib/files.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { readAll } from "../proof/log.ts";
import { DAY_MS, HOUR_MS, RETENTION_MS } from "./record.ts";

/** Maximum total size of the signed sums on a node, with its copies, in bytes. The oldest days are deleted first. */
export const MAX_USAGE_BYTES = 1 << 30;
/** Minimum time between the expiry of two days, in milliseconds. It keeps a wrong clock from deleting all sums. */
export const EXPIRY_PAUSE_MS = 6 * HOUR_MS;
/** Size beyond which the records of a day are read and sent in several parts, in bytes. */
const PART_BYTES = 256 << 10;
/** Maximum length of the first line of a file, in bytes. */
const HEAD_BYTES = 4_096;
const SUFFIX = ".jsonl";

/** The signed records of one node and day. `identity` is as in {@linkcode DayPart}. */
export interface DayContent {
  identity: string;
  records: readonly { name: string; line: string }[];
}

/** Some of the records of one node and day; see `UsagePart` in usage.proto. */
export interface DayPart {
  day: UsageDay;
  identity: string;
  records: string[];
}

/** Returns the key that identifies the sums of one node for one day. */
export function dayKey({ nodeId, dayMs }: Pick<UsageDay, "nodeId" | "dayMs">): string {
  return `${new Date(dayMs).toISOString().slice(0, 10)}_${nodeId}`;
}

/**
 * The signed sums on this node's disk: its own, and copies from other nodes. Each node and day has a file. Its
 * first line describes the day, and its second line lists the name and length of each record that follows. So
 * the records of one name are read without the others.
 */
export class UsageStore {
  /** Start of the oldest day that there is room for; 0 until {@linkcode MAX_USAGE_BYTES} has been reached. */
  keepsFromMs = 0;
  readonly #dir: string;
  readonly #maxBytes: number;
  readonly #files = new Map<string, { day: UsageDay; bytes: number }>();
  readonly #writing = new Semaphore(1);
  /** The agent's uptime when a day last expired, in milliseconds. */
  #expiredAtMs = 0;

  private constructor(dir: string, maxBytes: number) {
    this.#dir = dir;
    this.#maxBytes = maxBytes;
  }

  /** Opens or creates the store. A damaged file is left out, and its day then counts as missing. */
  static async open(dir: string, options: { log: Log; maxBytes?: number }): Promise<UsageStore> {
    const store = new UsageStore(dir, options.maxBytes ?? MAX_USAGE_BYTES);
    await makeDirectory(dir, { mode: 0o700 });
    for await (const { name } of Deno.readDir(dir)) {
      if (!name.endsWith(SUFFIX)) continue;
      try {
        using file = await Deno.open(`${dir}/${name}`);
        const { day } = await readHead(file);
        store.#files.set(dayKey(day), { day, bytes: (await file.stat()).size });
      } catch (error) {
        options.log.warn("cannot read a file with sums of usage", { name, error: reasonOf(error) });
      }
    }
    return store;
  }

  days(): UsageDay[] {
    return Array.from(this.#files.values(), ({ day }) => day);
  }

  find(day: Pick<UsageDay, "nodeId" | "dayMs">): UsageDay | undefined {
    return this.#files.get(dayKey(day))?.day;
  }

  /** Returns `writtenMs` for the next version of a node's days. It grows even if the clock is set back. */
  nextVersion(nodeId: string, nowMs: number): number {
    return Math.max(
      nowMs,
      ...this.days().filter((day) => day.nodeId === nodeId).map((day) => day.writtenMs + 1),
    );
  }

  /** Stores the records of a day in place of the earlier ones. Resolves when they are on disk. */
  async write(day: UsageDay, { identity, records }: DayContent): Promise<void> {
    const index = JSON.stringify({
      identity,
      records: records.map(({ name, line }) => [name, Buffer.byteLength(line) + 1]),
    });
    const head = JSON.stringify({
      day: toJson(UsageDaySchema, day),
      indexBytes: Buffer.byteLength(index) + 1,
    });
    const bytes = Buffer.from([head, index, ...records.map(({ line }) => line), ""].join("\n"));
    using _permit = await this.#writing.acquire();
    await writeAtomically(this.#path(day), bytes, { draft: `${this.#dir}/draft` });
    this.#files.set(dayKey(day), { day, bytes: bytes.length });
  }

  /** Yields the records of a day whose names are wanted, in at least one part. Throws if the day is missing. */
  async *read(
    wanted: Pick<UsageDay, "nodeId" | "dayMs">,
    isWanted: (name: string) => boolean = () => true,
  ): AsyncGenerator<DayPart> {
    using file = await Deno.open(this.#path(wanted));
    const { day, headBytes, indexBytes } = await readHead(file);
    const index: { identity: string; records: [string, number][] } = JSON.parse(
      await readText(file, { at: headBytes, bytes: indexBytes }),
    );
    const ranges: Range[] = [];
    let at = headBytes + indexBytes;
    for (const [name, bytes] of index.records) {
      const last = ranges.at(-1);
      const follows = last !== undefined && last.at + last.bytes === at && last.bytes < PART_BYTES;
      if (isWanted(name) && follows) last.bytes += bytes;
      else if (isWanted(name)) ranges.push({ at, bytes });
      at += bytes;
    }
    if (ranges.length === 0) yield { day, identity: index.identity, records: [] };
    for (const range of ranges) {
      yield {
        day,
        identity: index.identity,
        records: (await readText(file, range)).slice(0, -1).split("\n"),
      };
    }
  }

  /** Deletes the oldest day if it has expired, and the oldest days beyond the size limit. */
  async sweep({ nowMs, uptimeMs }: { nowMs: number; uptimeMs: number }): Promise<void> {
    using _permit = await this.#writing.acquire();
    const oldestMs = Math.min(...this.days().map(({ dayMs }) => dayMs));
    const isPaused = uptimeMs < this.#expiredAtMs + EXPIRY_PAUSE_MS;
    const expiresOldest = !isPaused && oldestMs + DAY_MS <= nowMs - RETENTION_MS;
    if (expiresOldest) this.#expiredAtMs = uptimeMs;
    let totalBytes = 0;
    for (const { day, bytes } of [...this.#files.values()].sort((a, b) => b.day.dayMs - a.day.dayMs)) {
      totalBytes += bytes;
      if (totalBytes > this.#maxBytes) this.keepsFromMs = Math.max(this.keepsFromMs, day.dayMs + DAY_MS);
      else if (!expiresOldest || day.dayMs !== oldestMs) continue;
      await Deno.remove(this.#path(day)).catch(ignoreMissing);
      this.#files.delete(dayKey(day));
    }
  }

  #path(day: Pick<UsageDay, "nodeId" | "dayMs">): string {
    return `${this.#dir}/${encodeURIComponent(dayKey(day))}${SUFFIX}`;
  }
}

interface Range {
  at: number;
  bytes: number;
}

async function readHead(
  file: Deno.FsFile,
): Promise<{ day: UsageDay; headBytes: number; indexBytes: number }> {
  const buffer = Buffer.from(await readAll(file, HEAD_BYTES));
  const headBytes = buffer.indexOf("\n") + 1;
  const { day, indexBytes } = JSON.parse(buffer.toString("utf8", 0, headBytes));
  return { day: fromJson(UsageDaySchema, day, { ignoreUnknownFields: true }), headBytes, indexBytes };
}

async function readText(file: Deno.FsFile, { at, bytes }: Range): Promise<string> {
  file.seekSync(at, Deno.SeekMode.Start);
  const buffer = await readAll(file, bytes);
  if (buffer.length < bytes) throw new Error("a file with sums of usage is cut off");
  return new TextDecoder().decode(buffer);
}
