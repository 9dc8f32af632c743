import { Buffer } from "node:buffer";
import { silentLog } from "../../../runtime/lib/log.ts";
import { recordAuthor, verifyRecord } from "../../trust/beacon/signatures.ts";
import { memoryIdentity } from "../../trust/beacon/testing.ts";
import type { RecordDisk } from "./record_file.ts";
import { RecordStore, type RecordStoreOptions } from "./records.ts";
import { derivedKeys } from "./sealing.ts";

/** In-memory fake of the record file. Tests can change its content to simulate a disk that returns old or damaged data. */
export class MemoryRecordDisk implements RecordDisk {
  content: Uint8Array | undefined;
  damaged: Uint8Array | undefined;
  /** Makes the next writes fail with this error. */
  error: Error | undefined;
  appends = 0;
  /** Total number of bytes written by `append` and by `replace`. */
  readonly written = { appended: 0, replaced: 0 };

  async read(): Promise<Uint8Array | undefined> {
    return await Promise.resolve(this.content);
  }

  async append(bytes: Uint8Array): Promise<void> {
    await this.#write();
    this.appends++;
    this.written.appended += bytes.length;
    const before = this.content ?? new Uint8Array();
    this.content = new Uint8Array(before.length + bytes.length);
    this.content.set(before);
    this.content.set(bytes, before.length);
  }

  async replace(pieces: Iterable<Uint8Array>): Promise<number> {
    await this.#write();
    this.content = new Uint8Array(Buffer.concat([...pieces]));
    this.written.replaced += this.content.length;
    return this.content.length;
  }

  async setAside(): Promise<void> {
    this.damaged = await Promise.resolve(this.content);
  }

  async #write(): Promise<void> {
    await Promise.resolve();
    if (this.error !== undefined) throw this.error;
  }
}

/** Opens an in-memory store with a new node identity and an all-zero sealing key. */
export function memoryStore(parts: Partial<RecordStoreOptions> = {}): Promise<RecordStore> {
  return RecordStore.open({
    disk: new MemoryRecordDisk(),
    author: recordAuthor(memoryIdentity()),
    verify: verifyRecord,
    keys: derivedKeys(() => []),
    isEnforced: () => false,
    nowMs: Date.now,
    log: silentLog,
    ...parts,
  });
}
