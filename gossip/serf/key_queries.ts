import { elementAt } from "../../runtime/lib/elements.ts";
import { DecodeError } from "../codec/error.ts";
import { type Keyring, KeyringError } from "../codec/keyring.ts";
import { MsgpackReader } from "../codec/msgpack_reader.ts";
import { decodeKeyRequest, encodeKeyResponse, type KeyResponse } from "../codec/serf_internal.ts";
import { SerfType } from "../codec/serf_messages.ts";
import { equalBytes } from "../codec/text.ts";

/** Operations on the gossip keys of all members, each performed by a query. */
export type KeyOperation = "install-key" | "use-key" | "remove-key" | "list-keys";

export interface KeyManagerOptions {
  keyring: Keyring | undefined;
  /** If set, queries that would change the key ring are rejected with this text as the error. */
  changeRefusal?: string;
  /** Called with all keys of the gossip key ring after each change of the ring, to persist them. */
  changed(keys: Uint8Array[]): void;
}

/** Answers Serf's key queries, and applies them to the key ring. */
export class KeyManager {
  readonly #options: KeyManagerOptions;

  constructor(options: KeyManagerOptions) {
    this.#options = options;
  }

  /** Replaces the key ring of this node only. Throws {@linkcode KeyringError} if a key is invalid. */
  reset(keys: readonly Uint8Array[]): void {
    const { keyring } = this.#options;
    if (keyring === undefined) throw new KeyringError("gossip is not encrypted");
    keyring.replace(keys);
    this.#options.changed(keyring.keys());
  }

  /** Performs the operation that a key query requests. Returns the encoded response, of at most `limit` bytes. */
  handle(operation: KeyOperation, query: { payload: Uint8Array; limit: number }): Uint8Array {
    const response = this.#apply(operation, query.payload);
    let encoded = encodeKeyResponse(response);
    while (encoded.length > query.limit && response.keys.length > 0) {
      response.keys.pop();
      response.message = "truncated key list response";
      encoded = encodeKeyResponse(response);
    }
    return encoded;
  }

  #apply(operation: KeyOperation, payload: Uint8Array): KeyResponse {
    const refuse = (message: string): KeyResponse => ({ result: false, message, keys: [], primaryKey: "" });
    const { keyring, changeRefusal } = this.#options;
    if (keyring === undefined) return refuse("No keyring to modify (encryption not enabled)");
    try {
      if (operation === "list-keys") {
        return {
          result: true,
          message: "",
          keys: keyring.keys().map((key) => key.toBase64()),
          primaryKey: keyring.primary.toBase64(),
        };
      }
      if (changeRefusal !== undefined) return refuse(changeRefusal);
      if (payload[0] !== SerfType.keyRequest) return refuse("the query holds no key request");
      const key = decodeKeyRequest(new MsgpackReader().reset(payload, 1));
      const before = keyring.keys();
      if (operation === "install-key") keyring.install(key);
      else if (operation === "use-key") keyring.use(key);
      else keyring.remove(key);
      if (!sameKeys(before, keyring.keys())) this.#options.changed(keyring.keys());
      return { result: true, message: "", keys: [], primaryKey: "" };
    } catch (error) {
      if (error instanceof KeyringError || error instanceof DecodeError) return refuse(error.message);
      throw error;
    }
  }
}

function sameKeys(a: readonly Uint8Array[], b: readonly Uint8Array[]): boolean {
  return a.length === b.length && a.every((key, i) => equalBytes(key, elementAt(b, i)));
}
