import { networkOf } from "../../../gossip/net/unauthenticated_connections.ts";
import { nodeModule } from "../../../runtime/deno/modules.ts";
import { latin1 } from "../http1/bytes.ts";
import { HttpError } from "../http_error.ts";
import { FairPool, type PoolUser } from "../io/fair_pool.ts";

/**
 * Maximum number of password checks that can wait in one worker. Clients share these slots fairly, and a
 * request that gets no slot is rejected with status 429 (Too Many Requests).
 */
export const MAX_WAITING_CHECKS = 64;
/**
 * Maximum number of accepted passwords that a worker caches. Beyond the limit, the oldest entry is dropped
 * and must be verified again.
 */
export const MAX_REMEMBERED = 4_096;
/**
 * Matches credentials of the Basic scheme (RFC 7617). The length is limited, because the time to compute an
 * apr1 hash grows with the length.
 */
const BASIC = /^basic +([+/a-z0-9]{1,1024}={0,2})$/i;

/** Checks a password against a hash in another thread. Resolves with undefined if that thread has failed. */
export type Verify = (password: string, hash: string) => Promise<boolean | undefined>;

/**
 * Checks the passwords of one worker's requests. A password is verified once, and then recognized by a salted
 * SHA-256. Clients are served round-robin, so a client that guesses passwords delays another client's first
 * request by only one check.
 */
export class PasswordChecks {
  readonly #salt = crypto.randomUUID();
  /**
   * Cache of accepted credentials, oldest first. Each entry is a digest of the credentials and the stored
   * password hash.
   */
  readonly #accepted = new Set<string>();
  /**
   * The password checks in progress, by digest of the credentials. Requests with the same credentials share
   * one check, because a browser sends many requests at once.
   */
  readonly #pending = new Map<string, Promise<boolean>>();
  readonly #slots = new FairPool(MAX_WAITING_CHECKS);
  /** The queued password checks by client. Clients are served in round-robin order. */
  readonly #turns = new Map<string, Set<() => Promise<void>>>();
  #isRunning = false;

  constructor(private readonly verify: Verify) {}

  /**
   * Reports whether an Authorization header has the name and password of one of `users`, which are lines of
   * an htpasswd file. Throws {@linkcode HttpError} 429 if too many checks are waiting, and 503 if the check
   * could not be run.
   */
  async accepts(
    authorization: string,
    { users, poolUser }: { users: readonly string[]; poolUser: PoolUser },
  ): Promise<boolean> {
    const credentials = credentialsOf(authorization);
    if (credentials === undefined) return false;
    const { name, password } = credentials;
    const user = users.find((line) => line.startsWith(`${name}:`));
    // An unknown name is checked against another user's hash, so that the response time does not reveal which
    // names exist.
    const line = user ?? users[0];
    const hash = line.slice(line.indexOf(":") + 1);
    const digest = nodeModule("node:crypto").createHash("sha256")
      .update(JSON.stringify([this.#salt, line, name, password])).digest("base64");
    if (this.#accepted.has(digest)) return true;
    if (!this.#pending.has(digest)) {
      const check = this.#inTurn(poolUser, () => this.verify(password, hash));
      this.#pending.set(digest, check.finally(() => this.#pending.delete(digest)));
    }
    if (!await this.#pending.get(digest) || user === undefined) return false;
    this.#accepted.add(digest);
    if (this.#accepted.size > MAX_REMEMBERED) this.#accepted.delete(this.#accepted.values().next().value!);
    return true;
  }

  async #inTurn(poolUser: PoolUser, verify: () => ReturnType<Verify>): Promise<boolean> {
    const { promise, resolve, reject } = Promise.withResolvers<boolean | undefined>();
    const crowded = () => new HttpError(429, "too many password checks are waiting");
    const client = networkOf(poolUser.client).network;
    const check = () => verify().then(resolve, reject);
    using slot = this.#slots.take(poolUser, {
      evict: () => {
        const checks = this.#turns.get(client);
        if (checks?.delete(check) && checks.size === 0) this.#turns.delete(client);
        reject(crowded());
      },
    });
    if (slot === undefined) throw crowded();
    this.#turns.set(client, (this.#turns.get(client) ?? new Set()).add(check));
    if (!this.#isRunning) void this.#run();
    const isRight = await promise;
    if (isRight === undefined) throw new HttpError(503, "the password cannot be checked");
    return isRight;
  }

  /** Runs the waiting password checks, one at a time. Never rejects. */
  async #run(): Promise<void> {
    this.#isRunning = true;
    // Run one password check per client in turn. The loop also visits the clients that are added to the map
    // while it runs.
    for (const [client, checks] of this.#turns) {
      const [check] = checks;
      checks.delete(check);
      await check();
      const left = this.#turns.get(client);
      this.#turns.delete(client);
      if (left?.size) this.#turns.set(client, left);
    }
    this.#isRunning = false;
  }
}

/**
 * Parses Basic credentials into the user name and the password, with one character per password byte. Returns
 * undefined if the header is malformed.
 */
function credentialsOf(authorization: string): { name: string; password: string } | undefined {
  const encoded = BASIC.exec(authorization)?.[1];
  if (encoded === undefined) return undefined;
  let bytes: Uint8Array;
  try {
    bytes = Uint8Array.fromBase64(encoded);
  } catch {
    return undefined;
  }
  const colon = bytes.indexOf(58);
  if (colon < 0) return undefined;
  return {
    name: new TextDecoder().decode(bytes.subarray(0, colon)),
    password: latin1(bytes, colon + 1, bytes.length),
  };
}
