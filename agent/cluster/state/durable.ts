import { Mutex } from "async-mutex";
import { isDiskFull, reasonOf } from "../../../runtime/lib/errors.ts";
import {
  ignoreMissing,
  makeDirectory,
  overwriteFile,
  readIfExists,
  syncDirectory,
  writeAtomically,
} from "../../../runtime/lib/files.ts";
import type { Log } from "../../../runtime/lib/log.ts";

const INCARNATION_FILE = "incarnation";
/**
 * Exists while the node is cordoned. During a drain, it contains a {@linkcode StoredDrain} as JSON. Release
 * 0.4.0 ignores the content.
 */
const CORDON_FILE = "cordoned";
const PEERS_FILE = "had-peers";
const LEFT_BEHIND_FILE = "left-behind";
const TOMBSTONE_FILE = "tombstones.json";
/** Delay before retrying a failed write of the tombstones, for example on a full disk, in milliseconds. */
const RETRY_MS = 5_000;

/** An operator's request to move all workloads off this node. */
export interface StoredDrain {
  /** How long a workload without a health check must run on its new node, in milliseconds. */
  minUptimeMs?: number;
  /** Name of the client that asked for the drain, for the audit logs. */
  by?: string;
}

/** Persistent state of a node's cluster membership, in small files in the data directory. */
export class DurableState {
  readonly #dir: string;
  readonly #log: Log;
  readonly #cordonWrites = new Mutex();
  #isCordoned: boolean;
  #drain: StoredDrain | undefined;
  #hadPeers: boolean;
  #saving: Promise<void> | undefined;
  #unsaved: (() => string) | undefined;
  /** Timer for retrying a failed write of the tombstones. Set until a write succeeds. */
  #retry: ReturnType<typeof setTimeout> | undefined;

  private constructor(dir: string, options: { cordon: string | undefined; hadPeers: boolean; log: Log }) {
    this.#dir = dir;
    this.#hadPeers = options.hadPeers;
    this.#log = options.log;
    this.#isCordoned = options.cordon !== undefined;
    this.#drain = options.cordon?.trim() ? parseDrain(options.cordon, options.log) : undefined;
  }

  /**
   * Reads the part of this node's cluster state that survives restarts, such as whether it is cordoned.
   * Creates `dir` if necessary. Throws an Error that contains the path.
   */
  static async open(dir: string, log: Log): Promise<DurableState> {
    try {
      await makeDirectory(dir, { mode: 0o700 });
    } catch (cause) {
      throw new Error(`Cannot make "${dir}": ${reasonOf(cause)}`, { cause });
    }
    const cordon = await readIfThere(`${dir}/${CORDON_FILE}`);
    const hadPeers = await readIfThere(`${dir}/${PEERS_FILE}`) !== undefined;
    return new DurableState(dir, { cordon, hadPeers, log });
  }

  /**
   * Determines and stores the incarnation of this agent, a number that increases with each start. It is the
   * current time in milliseconds since the Unix epoch, or the previous incarnation plus 1 if the clock was
   * set back.
   *
   * A full disk is not an error. If a later run then chooses too low a number, the other members report the
   * higher one, and that run raises its incarnation.
   */
  async incarnation(nowMs: number): Promise<bigint> {
    const path = `${this.#dir}/${INCARNATION_FILE}`;
    const before = Number(await readIfThere(path) ?? 0);
    const next = Math.max(nowMs, Number.isSafeInteger(before) ? before + 1 : 0);
    try {
      await writeWhole(path, `${next}\n`);
    } catch (error) {
      if (!isDiskFull(error)) throw error;
      await overwriteFile(path, `${next}\n`).catch(() => {
        this.#log.warn("cannot store the count of this agent's starts: the disk is full", { path });
      });
    }
    return BigInt(next);
  }

  /** Whether this node has ever seen another member. */
  get hadPeers(): boolean {
    return this.#hadPeers;
  }

  /** Records permanently that this node has seen another member. */
  notePeers(): void {
    if (this.#hadPeers) return;
    this.#hadPeers = true;
    writeWhole(`${this.#dir}/${PEERS_FILE}`, "\n").catch((error) => {
      this.#log.error("cannot save to disk that this node belongs to a cluster with other members", {
        error: String(error),
      });
    });
  }

  /**
   * Stores the ids of the members that are still running when this agent stops. Throws an Error that contains
   * the path.
   */
  async saveLeftBehind(nodeIds: readonly string[]): Promise<void> {
    if (nodeIds.length > 0) await writeWhole(`${this.#dir}/${LEFT_BEHIND_FILE}`, nodeIds.join("\n"));
  }

  /** Returns the ids that the previous agent has stored with {@linkcode saveLeftBehind}, and deletes them. */
  async takeLeftBehind(): Promise<string[]> {
    const path = `${this.#dir}/${LEFT_BEHIND_FILE}`;
    const text = await readIfThere(path);
    if (text === undefined) return [];
    await Deno.remove(path);
    await syncDirectory(this.#dir);
    return text.split("\n");
  }

  get isCordoned(): boolean {
    return this.#isCordoned;
  }

  /** The unfinished drain of this node, if any. */
  get drain(): StoredDrain | undefined {
    return this.#drain;
  }

  /** Cordons the node, and stores `drain` if it is given. An earlier drain stays otherwise. */
  cordon(drain?: StoredDrain): Promise<void> {
    return this.#cordonWrites.runExclusive(() => this.#writeCordon(drain ?? this.#drain));
  }

  /** Deletes `drain`, unless another drain has replaced it. The node stays cordoned. */
  finishDrain(drain: StoredDrain): Promise<void> {
    return this.#cordonWrites.runExclusive(() =>
      this.#drain === drain ? this.#writeCordon(undefined) : undefined
    );
  }

  /** Uncordons the node, and deletes its drain. */
  uncordon(): Promise<void> {
    return this.#cordonWrites.runExclusive(async () => {
      await Deno.remove(`${this.#dir}/${CORDON_FILE}`).then(() => syncDirectory(this.#dir), ignoreMissing);
      this.#isCordoned = false;
      this.#drain = undefined;
    });
  }

  async #writeCordon(drain: StoredDrain | undefined): Promise<void> {
    await writeWhole(`${this.#dir}/${CORDON_FILE}`, `${drain === undefined ? "" : JSON.stringify(drain)}\n`);
    this.#isCordoned = true;
    this.#drain = drain;
  }

  /**
   * Returns the stored tombstones; undefined if there are none. A damaged file is set aside, which is safe
   * because the other members have the tombstones too.
   */
  async tombstones(): Promise<string | undefined> {
    const path = `${this.#dir}/${TOMBSTONE_FILE}`;
    const text = await readIfThere(path);
    try {
      if (text !== undefined) JSON.parse(text);
      return text;
    } catch (error) {
      await Deno.rename(path, `${path}.damaged`);
      this.#log.error("the list of stopped workloads is damaged, and was set aside", {
        path,
        error: String(error),
      });
    }
  }

  /** Stores the tombstones that `read` serializes. Calls during a write are coalesced into one further write. */
  saveTombstones(read: () => string): void {
    this.#unsaved = read;
    this.#saving ??= this.#save();
  }

  async #save(): Promise<void> {
    for (let read = this.#unsaved; read !== undefined; read = this.#unsaved) {
      this.#unsaved = undefined;
      clearTimeout(this.#retry);
      try {
        await writeWhole(`${this.#dir}/${TOMBSTONE_FILE}`, read());
        this.#retry = undefined;
      } catch (error) {
        if (this.#retry === undefined) {
          this.#log.error("cannot store the list of stopped workloads", { error: String(error) });
        }
        this.#retry = setTimeout(() => this.saveTombstones(read), RETRY_MS);
      }
    }
    this.#saving = undefined;
  }

  /** Waits for pending writes of tombstones, and cancels any retry of a failed write. */
  async flush(): Promise<void> {
    await this.#saving;
    clearTimeout(this.#retry);
  }
}

function parseDrain(text: string, log: Log): StoredDrain | undefined {
  try {
    const { minUptimeMs, by } = JSON.parse(text);
    return { minUptimeMs, by };
  } catch (error) {
    log.warn("the stored drain is damaged, so the node is only cordoned", { reason: reasonOf(error) });
  }
}

function readIfThere(path: string): Promise<string | undefined> {
  return readIfExists(path).catch((cause) => {
    throw new Error(`Cannot read "${path}": ${reasonOf(cause)}`, { cause });
  });
}

function writeWhole(path: string, text: string): Promise<void> {
  return writeAtomically(path, text).catch((cause) => {
    throw new Error(`Cannot write "${path}": ${reasonOf(cause)}`, { cause });
  });
}
