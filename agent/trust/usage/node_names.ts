import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { Meter } from "./meter.ts";
import { type NameOwners, OWNER_PREFIX } from "./owners.ts";

/** Number of names in a list beyond which the pattern of a scope stands for the scope's further names. */
export const MAX_LISTED_NAMES = 256;

/** All names that a node has had since `sinceMs`, in milliseconds since the epoch. */
export interface NameList {
  sinceMs: number;
  names: string[];
}

export interface NodeNamesOptions {
  nodeId: string;
  records: Pick<Records, "get" | "put" | "remove" | "read">;
  owners: Pick<NameOwners, "patternOf">;
  /** From when the list is complete, unless the node has published one before. */
  sinceMs: number;
}

export interface Renewal {
  present(): Promise<readonly string[]>;
  meter: Pick<Meter, "save" | "countedMs">;
  send(): Promise<boolean>;
}

/**
 * Publishes the names that this node has had since it last copied its sums to another node. If the node is
 * lost, only their usage is missing. The list is a cluster record, so all members know a new name at once.
 */
export class NodeNames {
  readonly #options: NodeNamesOptions;
  readonly #writing = new Semaphore(1);
  #sinceMs: number;
  #names: Set<string>;
  /** The names since the newest copy was begun. */
  #recent = new Set<string>();

  constructor(options: NodeNamesOptions) {
    const stored = namesOn(options.records, options.nodeId);
    this.#options = options;
    this.#sinceMs = stored?.sinceMs ?? options.sinceMs;
    this.#names = new Set(stored?.names);
  }

  /** Adds names to the list. Resolves when the list is stored. */
  async add(names: readonly string[]): Promise<void> {
    const { size } = this.#names;
    for (const name of names) {
      const isFull = this.#recent.size >= MAX_LISTED_NAMES && !this.#recent.has(name);
      const entry = isFull ? this.#options.owners.patternOf(name) ?? name : name;
      this.#recent.add(entry);
      this.#names.add(entry);
    }
    if (this.#names.size > size) await this.#publish();
  }

  /**
   * Adds the `present` names, saves the sums, and sends them. If `send` returns true, the sums are safe, and the
   * earlier names are dropped.
   */
  async renew({ present, meter, send }: Renewal): Promise<void> {
    this.#recent = new Set();
    await this.add(await present());
    await meter.save();
    const { countedMs } = meter;
    if (await send()) {
      if (this.#recent.size < this.#names.size || countedMs < this.#sinceMs) this.#sinceMs = countedMs;
      this.#names = new Set(this.#recent);
    }
    await this.#publish();
  }

  async #publish(): Promise<void> {
    using _permit = await this.#writing.acquire();
    const { records, nodeId } = this.#options;
    const text = JSON.stringify({ sinceMs: this.#sinceMs, names: [...this.#names].sort() });
    if (text === JSON.stringify(namesOn(records, nodeId))) return;
    // An outdated list would hide a gap. Without a list, a gap concerns all names.
    await records.put(keyOf(nodeId), new TextEncoder().encode(text)).catch(() =>
      records.remove(keyOf(nodeId))
    );
  }
}

/** Returns the list that a node has published; undefined if it has none, like a node of release 0.6.0. */
export function namesOn(records: Pick<Records, "get" | "read">, nodeId: string): NameList | undefined {
  const record = records.get(keyOf(nodeId));
  return record && records.read(record, (value): NameList => JSON.parse(new TextDecoder().decode(value)));
}

function keyOf(nodeId: string): RecordKey {
  return `${OWNER_PREFIX}@nodes/${nodeId}`;
}
