/**
 * The key that encrypts the labels of workloads in containerd's database. It belongs to the node, so it needs
 * no cluster, and a rotation of the cluster's keys does not affect it.
 *
 * Release 0.5.0 would adopt such a container without its labels. So a node stores labels unencrypted until
 * all members are upgraded, and raises its data format before it encrypts the first one.
 *
 * @module
 */
import { randomBytes } from "node:crypto";
import { Mutex } from "async-mutex";
import { cannot, reasonOf } from "../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import { SEALED_LABELS_DATA_FORMAT } from "../../runtime/lib/formats.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { decryptBytes, encryptBytes } from "../cluster/records/sealing.ts";
import type { LabelCipher, WorkloadLabels } from "../workloads/labels.ts";
import { markDataFormat, readDataFormat } from "./data_format.ts";

/** File in the data directory with the key, in hexadecimal. It exists once this node has seen all members upgraded. */
export const LABEL_KEY_FILE = "labels.key";
const KEY_BYTES = 32;
const CONTEXT = "hypercore/container-labels/1";

/** `unknown` means that no member is known to run an earlier release, but not all have announced theirs. */
export type Releases = "upgraded" | "mixed" | "unknown";

export interface LabelKeyOptions {
  dataDir: string;
  /** Returns the releases of the members. Waits until this node has joined its cluster. */
  releases: (signal: AbortSignal) => Promise<Releases>;
  log: Log;
}

export class LabelKey implements LabelCipher {
  readonly #options: LabelKeyOptions;
  readonly #path: string;
  readonly #writes = new Mutex();
  #key: Uint8Array | undefined;
  #isConverted = false;

  private constructor(options: LabelKeyOptions) {
    this.#options = options;
    this.#path = `${options.dataDir}/${LABEL_KEY_FILE}`;
  }

  /** Reads the key, if there is one. Throws `failed` if its file is damaged. */
  static async open(options: LabelKeyOptions): Promise<LabelKey> {
    const opened = new LabelKey(options);
    const text = (await readIfExists(opened.#path))?.trim();
    if (text !== undefined && (text.length !== 2 * KEY_BYTES || /[^0-9a-f]/.test(text))) {
      const reason = "the file is damaged; restore it from a copy of the data directory";
      throw cannot(`read the key in "${opened.#path}"`, "failed", reason);
    }
    opened.#key = text === undefined ? undefined : Uint8Array.fromHex(text);
    opened.#isConverted = Number(await readDataFormat(options.dataDir) ?? 0) >= SEALED_LABELS_DATA_FORMAT;
    return opened;
  }

  /** Reports whether this node may encrypt labels. A member that is down after the upgrade does not prevent it. */
  isAllowed(releases: Releases): boolean {
    return this.#isConverted || releases === "upgraded" ||
      (releases === "unknown" && this.#key !== undefined);
  }

  /** Stores a new key, unless there is one. Earlier releases ignore the file. */
  async create(): Promise<void> {
    await this.#writes.runExclusive(async () => {
      if (this.#key !== undefined) return;
      const key = new Uint8Array(randomBytes(KEY_BYTES));
      await writeAtomically(this.#path, `${key.toHex()}\n`);
      this.#key = key;
    });
  }

  async prepare(labels: WorkloadLabels, signal: AbortSignal): Promise<void> {
    const { dataDir, releases, log } = this.#options;
    if (Object.keys(labels).length === 0) return;
    if (!this.#isConverted && !this.isAllowed(await releases(signal))) return;
    await this.create();
    if (this.#isConverted) return;
    await markDataFormat(dataDir, SEALED_LABELS_DATA_FORMAT);
    if (!this.#isConverted) log.info("this node encrypts labels, and cannot go back to release 0.5.0");
    this.#isConverted = true;
  }

  seal(labels: WorkloadLabels): string | undefined {
    if (!this.#isConverted || this.#key === undefined || Object.keys(labels).length === 0) return undefined;
    const content = new TextEncoder().encode(JSON.stringify(labels));
    return encryptBytes(content, { key: this.#key, context: CONTEXT }).toBase64();
  }

  unseal(text: string): WorkloadLabels {
    try {
      if (this.#key === undefined) throw new Error("the file is missing");
      const content = decryptBytes(Uint8Array.fromBase64(text), { key: this.#key, context: CONTEXT });
      return JSON.parse(new TextDecoder().decode(content));
    } catch (cause) {
      const reason = `${reasonOf(cause)}; restore that file, and restart the agent`;
      throw cannot(`decrypt the labels of a workload with "${this.#path}"`, "failed", reason, { cause });
    }
  }
}
