import { AbortScope } from "../../../runtime/lib/async.ts";
import type { AcmeConfig } from "../../config.ts";
import { type Locks, releasing } from "../../cluster/state/locks.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import { AccountKey } from "./acme/account_key.ts";
import { type Account, type AcmeClient, AcmeError } from "./acme/acme_client.ts";
import { accountId, type CertificateRecords } from "./certificate_records.ts";

/**
 * Maximum time for which a rate limit pauses all certificate orders, in milliseconds. After that, only the domain that exceeded the
 * rate limit continues to wait.
 */
const MAX_PAUSE_MS = 600_000;

/** How long to wait for another node to create the ACME account, in milliseconds. */
const OTHER_NODE_MS = 30_000;

/** ACME error types with which certificate authorities reject a key that does not belong to the account. */
const WRONG_KEY = ["malformed", "unauthorized", "accountDoesNotExist"];

export interface AccountsOptions {
  config: Pick<AcmeConfig, "directory" | "email" | "external">;
  client: Pick<AcmeClient, "newAccount" | "changeKey">;
  certificateRecords: CertificateRecords;
  locks: Pick<Locks, "take">;
  /** Waits until all reachable members have applied a record. */
  replicate: (record: StoredRecord) => Promise<void>;
  nodeName: string;
  nowMs: () => number;
  signal: AbortSignal;
}

/** The cluster's ACME account, shared by all nodes. */
export class Accounts {
  readonly id: string;
  readonly #options: AccountsOptions;
  #opening?: Promise<Account>;

  constructor(options: AccountsOptions) {
    this.#options = options;
    this.id = accountId(options.config.directory, options.config.external?.kid);
  }

  /**
   * Time until which a rate limit pauses all certificate orders, in milliseconds since the epoch; zero if they were never paused.
   */
  get pausedUntilMs(): number {
    const { certificateRecords, nowMs } = this.#options;
    const untilMs = Number(certificateRecords.accounts().get(this.id)?.pausedUntilMs ?? 0);
    // Ignore a pause of certificate orders that ends implausibly far in the future. It must have been
    // recorded by a node whose clock was ahead.
    return untilMs > nowMs() + 2 * MAX_PAUSE_MS ? 0 : untilMs;
  }

  /** Returns the cluster's ACME account, and creates it if necessary. */
  open(): Promise<Account> {
    return this.#opening ??= this.#open().finally(() => this.#opening = undefined);
  }

  /** Registers the ACME account again with the same key, after the certificate authority has deleted it. */
  async restore(): Promise<void> {
    const known = this.#options.certificateRecords.accounts().get(this.id);
    await this.#create(known?.key ?? await newKey());
  }

  /**
   * Replaces the key of the ACME account. The authority rejects the old key if somebody else has replaced it,
   * or if an earlier call was interrupted. In that case, creates a new account and returns the reason for the
   * rejection. Throws {@linkcode AcmeError}.
   */
  async replaceKey(): Promise<{ account: string; refusal: string }> {
    const { config: { directory }, client, certificateRecords, replicate } = this.#options;
    const [account, der] = [await this.open(), await newKey()];
    try {
      await client.changeKey(account, new AccountKey(der));
    } catch (error) {
      if (!(error instanceof AcmeError) || !WRONG_KEY.includes(error.type)) throw error;
      return { account: (await this.#create(der)).url, refusal: error.message };
    }
    const { url } = account;
    await replicate(
      await certificateRecords.putAccount(this.id, { directory, key: new Uint8Array(der), url }),
    );
    return { account: url, refusal: "" };
  }

  /** Pauses all certificate orders after a rate limit, for at most {@linkcode MAX_PAUSE_MS}. */
  async pause(durationMs: number): Promise<void> {
    const { certificateRecords, nowMs } = this.#options;
    const known = certificateRecords.accounts().get(this.id);
    if (known === undefined) return;
    const untilMs = nowMs() + Math.min(durationMs, MAX_PAUSE_MS);
    await certificateRecords.putAccount(this.id, { ...known, pausedUntilMs: BigInt(Math.ceil(untilMs)) });
  }

  async #open(): Promise<Account> {
    const { certificateRecords, locks, nodeName, signal } = this.#options;
    const known = this.#known();
    if (known !== undefined) return known;
    const lock = await locks.take(`acme-account/${this.id}`, nodeName);
    if (lock.kind === "held") {
      using scope = new AbortScope([signal], { timeoutMs: OTHER_NODE_MS });
      await certificateRecords.accountKnown(this.id, scope.signal).catch((cause) => {
        throw new Error(`${lock.holder} has not created the account with the certificate authority yet`, {
          cause,
        });
      });
      return this.#known()!;
    }
    await using _lock = releasing(lock);
    return this.#known() ?? await this.#create(await newKey());
  }

  #known(): Account | undefined {
    const known = this.#options.certificateRecords.accounts().get(this.id);
    return known && { key: new AccountKey(known.key), url: known.url };
  }

  async #create(der: Uint8Array): Promise<Account> {
    const { config, client, certificateRecords, replicate } = this.#options;
    const key = new AccountKey(der);
    const url = await client.newAccount(key, config);
    const account = { directory: config.directory, key: new Uint8Array(der), url };
    await replicate(await certificateRecords.putAccount(this.id, account));
    return { key, url };
  }
}

async function newKey(): Promise<Uint8Array> {
  // Imported on demand, because a new key is rarely needed.
  const { makeKey } = await import("../../cluster/peer/make_certificate.ts");
  return makeKey();
}
