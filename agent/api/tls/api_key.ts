import { Buffer } from "node:buffer";
import { createPrivateKey } from "node:crypto";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { RecordVersion } from "../../records/core/record.ts";
import { NO_VERSION, type Records } from "../../records/records.ts";
import { pinOf } from "./key_pin.ts";

const KEY = "certificate/api-key";

/**
 * Private key for the self-signed certificates of the agents' APIs. All nodes share it through an encrypted record. API tokens
 * contain the hash of this key (the pin), which is therefore valid for every node of the cluster.
 */
export class ApiKey {
  readonly #records: Pick<Records, "get" | "put" | "open" | "listen">;

  constructor(records: Pick<Records, "get" | "put" | "open" | "listen">) {
    this.#records = records;
  }

  /** Returns the key as PKCS#8 in DER. The first call in a cluster creates it. */
  async get(): Promise<Uint8Array> {
    const known = this.#records.get(KEY);
    if (known !== undefined) return this.#records.open(known);
    try {
      return await this.#put({ replaces: NO_VERSION });
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "precondition") throw error;
      return await this.get(); // another member was faster
    }
  }

  /** Rotates the key, for example because it may have leaked. */
  async replace(): Promise<void> {
    await this.#put({});
  }

  /** Returns the pin of the key, see {@linkcode pinOf}. */
  async pin(): Promise<string> {
    const key = Buffer.from(await this.get());
    return pinOf(createPrivateKey({ key, format: "der", type: "pkcs8" }));
  }

  /** Calls `changed` whenever this or another node replaces the key. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    return this.#records.listen(KEY, ({ value }) => value && changed());
  }

  async #put(options: { replaces?: RecordVersion }): Promise<Uint8Array> {
    // Imported on demand, because a new key is rarely needed.
    const { makeKey } = await import("../../peer/make_certificate.ts");
    const key = makeKey();
    await this.#records.put(KEY, key, { isSecret: true, ...options });
    return key;
  }
}
