import { Buffer } from "node:buffer";
import { createPrivateKey, type KeyObject, X509Certificate } from "node:crypto";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import {
  type AcmeAccountRecord,
  AcmeAccountRecordSchema,
  type CertificateOrderRecord,
  CertificateOrderRecordSchema,
  DomainCertificateRecordSchema,
} from "../../../proto/gen/hypercore/v1/certificate_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";
import { AccountKey } from "./acme/account_key.ts";
import type { Validity } from "./renewal_time.ts";

const CERTIFICATE_PREFIX = "domain-certificate/";
const ORDER_PREFIX = "certificate-order/";
const REQUEST_PREFIX = "certificate-request/";
const ACCOUNT_PREFIX = "acme-account/";

/** Certificate of a domain, with its private key. */
export interface StoredCertificate extends Validity {
  name: string;
  /** Certificate chain, PEM. */
  chain: string;
  /** Private key, PEM. */
  key: string;
  /** Name of the certificate authority. */
  issuer: string;
  /** Time at which the certificate was stored, milliseconds since the epoch, by the clock of the node that stored it. */
  storedAtMs: number;
}

/** State of a domain's pending or failed certificate order. */
export type StoredOrder = Omit<CertificateOrderRecord, "$typeName">;

type OrderInit = MessageInitShape<typeof CertificateOrderRecordSchema>;

/** ACME account, as stored in the cluster's records. */
interface StoredAccount extends AcmeAccountRecord {
  /** Thumbprint of the account's key, see {@linkcode AccountKey.thumbprint}. */
  thumbprint: string;
}

type RecordAccess = Pick<Records, "get" | "list" | "read" | "put" | "remove" | "listen">;

/** Typed access to the encrypted records of domain certificates, certificate orders and ACME accounts, which all members store. */
export class CertificateRecords {
  readonly #records: RecordAccess;
  /** Cache of decoded records. */
  readonly #certificates = new WeakMap<StoredRecord, StoredCertificate>();
  readonly #accounts = new WeakMap<StoredRecord, StoredAccount>();

  constructor(records: RecordAccess) {
    this.#records = records;
  }

  /** Returns all certificates, ordered by name. */
  certificates(): StoredCertificate[] {
    return this.#records.list(CERTIFICATE_PREFIX).flatMap((record) => this.#certificate(record) ?? []);
  }

  certificate(name: string): StoredCertificate | undefined {
    const record = this.#records.get(keyOf(CERTIFICATE_PREFIX, name));
    return record && this.#certificate(record);
  }

  /** Stores a certificate. `key` is PKCS#8 in DER. Throws an Error if the certificate is malformed or does not match the key. */
  async putCertificate(
    name: string,
    { chain, key }: { chain: string; key: Uint8Array },
  ): Promise<StoredRecord> {
    if (!hasKey(chain, key)) {
      throw cannot(`use the certificate for "${name}"`, "failed", "it does not match its private key");
    }
    const value = toBinary(
      DomainCertificateRecordSchema,
      create(DomainCertificateRecordSchema, { chain, key: new Uint8Array(key) }),
    );
    return await this.#records.put(keyOf(CERTIFICATE_PREFIX, name), value, { isSecret: true });
  }

  async removeCertificate(name: string): Promise<void> {
    await this.#records.remove(keyOf(CERTIFICATE_PREFIX, name));
  }

  /** Returns all stored certificate orders, by domain. */
  orders(): Map<string, StoredOrder> {
    const names = [ORDER_PREFIX, REQUEST_PREFIX].flatMap((prefix) => this.#records.list(prefix).map(nameOf));
    return new Map(names.flatMap((name) => {
      const order = this.order(name);
      return order === undefined ? [] : [[name, order]];
    }));
  }

  order(name: string): StoredOrder | undefined {
    const order = this.#order(ORDER_PREFIX, name);
    const request = this.#order(REQUEST_PREFIX, name);
    if (request === undefined || request.requestedMs <= (order?.requestedMs ?? 0n)) return order;
    const { failures, failureKind, problem, nextAttemptMs, requestedMs } = request;
    return { ...order ?? request, failures, failureKind, problem, nextAttemptMs, requestedMs };
  }

  /** Returns the encrypted record of a domain's certificate order, for replication. */
  orderRecord(name: string): StoredRecord | undefined {
    return this.#records.get(keyOf(ORDER_PREFIX, name));
  }

  putOrder(name: string, order: OrderInit): Promise<StoredRecord> {
    return this.#putOrder(ORDER_PREFIX, name, order);
  }

  /**
   * Requests a new certificate for a domain. It is ordered without waiting for the renewal time or for the backoff after earlier
   * failures.
   */
  async requestOrder(name: string, nowMs: number): Promise<void> {
    // Store the request in a record of its own, so that a concurrent update of the domain's certificate order
    // cannot overwrite it, for example after a partition. Give it a later time than the previous request,
    // even if this node's clock is behind.
    const previousMs = Number(this.order(name)?.requestedMs ?? 0n);
    await this.#putOrder(REQUEST_PREFIX, name, { requestedMs: BigInt(Math.max(nowMs, previousMs + 1)) });
  }

  /**
   * Removes the record of a domain's completed certificate order, and the record that a client requested it.
   * A request that is newer than `requestedMs` is kept, because it asks for another certificate.
   */
  async removeOrder(name: string, requestedMs: bigint): Promise<void> {
    await this.#records.remove(keyOf(ORDER_PREFIX, name));
    const request = this.#order(REQUEST_PREFIX, name);
    if (request !== undefined && request.requestedMs <= requestedMs) {
      // A newer request may be on its way to the disk.
      const key = keyOf(REQUEST_PREFIX, name);
      await this.#records.remove(key, { basis: this.#records.get(key)!.version });
    }
  }

  /** Returns all accounts by id. Omits accounts whose record cannot be decoded. */
  accounts(): Map<string, StoredAccount> {
    return new Map(
      this.#records.list(ACCOUNT_PREFIX).flatMap((record) => {
        const account = this.#readOnce(this.#accounts, record, (value) => {
          const stored = fromBinary(AcmeAccountRecordSchema, value);
          return { ...stored, thumbprint: new AccountKey(stored.key).thumbprint };
        });
        return account === undefined ? [] : [[record.key.slice(ACCOUNT_PREFIX.length), account]];
      }),
    );
  }

  /** Returns the key thumbprint of each ACME account, by account id. */
  thumbprints(): Map<string, string> {
    return new Map([...this.accounts()].map(([id, { thumbprint }]) => [id, thumbprint]));
  }

  async putAccount(
    id: string,
    account: MessageInitShape<typeof AcmeAccountRecordSchema>,
  ): Promise<StoredRecord> {
    const value = toBinary(AcmeAccountRecordSchema, create(AcmeAccountRecordSchema, account));
    return await this.#records.put(`${ACCOUNT_PREFIX}${id}`, value, { isSecret: true });
  }

  /** Resolves once this node has received the record of an ACME account. Rejects if `signal` aborts first. */
  async accountKnown(id: string, signal: AbortSignal): Promise<void> {
    await this.known(`${ACCOUNT_PREFIX}${id}`, { counter: 1, signal });
  }

  /**
   * Resolves once this node has received version `counter` of a record, or a later version. Rejects if
   * `signal` aborts first.
   */
  async known(key: string, { counter, signal }: { counter: number; signal: AbortSignal }): Promise<void> {
    if ((this.#records.get(key)?.version.counter ?? 0) >= counter) return;
    const { promise, resolve } = Promise.withResolvers<void>();
    const stop = this.#records.listen(key, (record) => record.version.counter >= counter && resolve());
    await untilAborted(promise, signal).finally(stop);
  }

  /**
   * Registers listeners for changes by any member of the cluster: `certificates` is called after a change of a certificate,
   * `orders` after a change of an order or account. Returns a function that removes them.
   */
  listen({ certificates, orders }: { certificates?: () => void; orders: () => void }): () => void {
    const stops = [ORDER_PREFIX, REQUEST_PREFIX, ACCOUNT_PREFIX].map((prefix) =>
      this.#records.listen(prefix, orders)
    );
    if (certificates !== undefined) stops.push(this.#records.listen(CERTIFICATE_PREFIX, certificates));
    return () => stops.forEach((stop) => stop());
  }

  #order(prefix: Prefix, name: string): StoredOrder | undefined {
    const record = this.#records.get(keyOf(prefix, name));
    return record && this.#records.read(record, (value) => fromBinary(CertificateOrderRecordSchema, value));
  }

  async #putOrder(prefix: Prefix, name: string, order: OrderInit): Promise<StoredRecord> {
    const value = toBinary(CertificateOrderRecordSchema, create(CertificateOrderRecordSchema, order));
    return await this.#records.put(keyOf(prefix, name), value, { isSecret: true });
  }

  #certificate(record: StoredRecord): StoredCertificate | undefined {
    return this.#readOnce(this.#certificates, record, (value) => {
      const { chain, key } = fromBinary(DomainCertificateRecordSchema, value);
      return { name: nameOf(record), key: pemOf(key), storedAtMs: record.atMs, ...describe(chain) };
    });
  }

  /** Decrypts and decodes a record like {@linkcode Records.read}, and caches the result in `known`. */
  #readOnce<T extends object>(
    known: WeakMap<StoredRecord, T>,
    record: StoredRecord,
    decode: (value: Uint8Array) => T,
  ): T | undefined {
    const result = known.get(record) ?? this.#records.read(record, decode);
    if (result !== undefined) known.set(record, result);
    return result;
  }
}

/** Returns the id of an ACME account: a hash of the authority's directory URL and the key id of the external account binding. */
export function accountId(directory: string, kid = ""): string {
  return sha256Hex(JSON.stringify([directory, kid])).slice(0, 16);
}

type Prefix = typeof CERTIFICATE_PREFIX | typeof ORDER_PREFIX | typeof REQUEST_PREFIX;

/** Returns the record key for a domain. The `*` of a wildcard domain is replaced by `+`, because record keys cannot contain `*`. */
function keyOf(prefix: Prefix, name: string): RecordKey {
  return `${prefix}${name.replace("*", "+")}`;
}

function nameOf({ key }: StoredRecord): string {
  return key.slice(key.indexOf("/") + 1).replace("+", "*");
}

/** Reports whether a certificate (PEM) matches a private key (PKCS#8 in DER). */
export function hasKey(chain: string, key: Uint8Array): boolean {
  return new X509Certificate(chain).checkPrivateKey(privateKey(key));
}

function describe(chain: string): Omit<StoredCertificate, "name" | "key" | "storedAtMs"> {
  const { issuer, validFrom, validTo, serialNumber } = new X509Certificate(chain);
  const field = (name: string) => new RegExp(`^${name}=(.*)$`, "m").exec(issuer)?.[1];
  return {
    chain,
    issuer: [field("O"), field("CN")].filter((each) => each !== undefined).join(" "),
    notBeforeMs: Date.parse(validFrom),
    notAfterMs: Date.parse(validTo),
    serialNumber,
  };
}

function pemOf(der: Uint8Array): string {
  return String(privateKey(der).export({ type: "pkcs8", format: "pem" }));
}

function privateKey(der: Uint8Array): KeyObject {
  return createPrivateKey({ key: Buffer.from(der), format: "der", type: "pkcs8" });
}
