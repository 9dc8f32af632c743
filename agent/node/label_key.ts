/**
 * The key that encrypts the labels of workloads in containerd's database. It belongs to the node, so it needs
 * no cluster, and a rotation of the cluster's keys does not affect it.
 *
 * @module
 */
import { randomBytes } from "node:crypto";
import { Mutex } from "async-mutex";
import { cannot, reasonOf } from "../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../runtime/lib/files.ts";
import { FORMATS } from "../../runtime/lib/formats.ts";
import { decryptBytes, encryptBytes } from "../cluster/records/sealing.ts";
import type { LabelCipher, WorkloadLabels } from "../workloads/labels.ts";
import { markDataFormat } from "./data_format.ts";

/** File in the data directory with the key, in hexadecimal. It is created for the first workload with labels. */
export const LABEL_KEY_FILE = "labels.key";
const KEY_BYTES = 32;
const CONTEXT = "hypercore/container-labels/1";

export class LabelKey implements LabelCipher {
  readonly #dataDir: string;
  readonly #path: string;
  readonly #writes = new Mutex();
  #key: Uint8Array | undefined;

  private constructor(dataDir: string) {
    this.#dataDir = dataDir;
    this.#path = `${dataDir}/${LABEL_KEY_FILE}`;
  }

  /** Reads the key, if there is one. Throws `failed` if its file is damaged. */
  static async open(dataDir: string): Promise<LabelKey> {
    const opened = new LabelKey(dataDir);
    const text = (await readIfExists(opened.#path))?.trim();
    if (text !== undefined && (text.length !== 2 * KEY_BYTES || /[^0-9a-f]/.test(text))) {
      const reason = "the file is damaged; restore it from a copy of the data directory";
      throw cannot(`read the key in "${opened.#path}"`, "failed", reason);
    }
    opened.#key = text === undefined ? undefined : Uint8Array.fromHex(text);
    return opened;
  }

  /** Stores a new key for the first labels. */
  async prepare(labels: WorkloadLabels): Promise<void> {
    if (Object.keys(labels).length === 0) return;
    await this.#writes.runExclusive(async () => {
      if (this.#key !== undefined) return;
      // A release that reads only earlier formats would adopt the container without its labels.
      await markDataFormat(this.#dataDir, FORMATS.data);
      const key = new Uint8Array(randomBytes(KEY_BYTES));
      await writeAtomically(this.#path, `${key.toHex()}\n`);
      this.#key = key;
    });
  }

  seal(labels: WorkloadLabels): string | undefined {
    if (this.#key === undefined || Object.keys(labels).length === 0) return undefined;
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
