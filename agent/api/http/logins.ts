import { dirname } from "node:path";
import { createCipheriv, createDecipheriv, createHmac, randomBytes } from "node:crypto";
import { Mutex } from "async-mutex";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, syncDirectory } from "../../../runtime/lib/files.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { type AuthHeaders, bearerOf } from "../guard.ts";

/** Lifetime of a browser session, milliseconds. The user must then log in again. */
export const MAX_SESSION_MS = 24 * 3_600_000;

const CIPHER = "aes-256-gcm";
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const KEY_BYTES = 32;

export interface BrowserSession {
  /** Value of the `Set-Cookie` header. */
  cookie: string;
  /** Value of the `Hypercore-Session` header, which every request of the session must contain. */
  key: string;
}

/**
 * Browser sessions of one agent. The session cookie contains the API token, encrypted with a key derived from a secret of the agent
 * and a session key. The agent stores only which sessions are open.
 *
 * Browsers send cookies to all ports of a host, including those of workloads. A workload cannot use such a cookie, because only
 * pages of the dashboard's origin can read the session key.
 */
export class BrowserSessions {
  readonly #secret: string;
  readonly #list: SessionList;
  readonly #nowMs: () => number;

  /** `secret` is the API token in the data directory. */
  constructor(secret: string, list: SessionList, nowMs = Date.now) {
    this.#secret = secret;
    this.#list = list;
    this.#nowMs = nowMs;
  }

  /** Opens a browser session for the client named `client`. `token` must be a valid API token. */
  async open(
    token: string,
    { client, host, isSecure }: { client: string; host: string; isSecure: boolean },
  ): Promise<BrowserSession> {
    const key = randomBytes(KEY_BYTES).toString("base64url");
    const nonce = randomBytes(NONCE_BYTES);
    const cipher = createCipheriv(CIPHER, this.#derive(key), nonce);
    const sealed = [nonce, cipher.update(token), cipher.final(), cipher.getAuthTag()];
    const value = sealed.map((part) => part.toHex()).join("");
    const nowMs = this.#nowMs();
    await this.#list.add(key, { client, expiresAtMs: nowMs + MAX_SESSION_MS }, nowMs);
    return { cookie: setCookie({ host, isSecure, value, maxAgeMs: MAX_SESSION_MS }), key };
  }

  /**
   * Closes the session with the given key, if it is open. Returns a `Set-Cookie` header that deletes the
   * session cookie.
   */
  async close(key: string, { host, isSecure }: { host: string; isSecure: boolean }): Promise<string> {
    await this.#list.remove(key);
    return setCookie({ host, isSecure, value: "", maxAgeMs: 0 });
  }

  /** Returns the API token in a request's session; undefined if the request has no valid session. */
  readonly tokenOf = ({ host, cookie, sessionKey }: AuthHeaders): string | undefined => {
    if (!sessionKey || !this.#list.has(sessionKey, this.#nowMs())) return undefined;
    const value = readCookie(cookie ?? "", cookieName(host ?? ""));
    if (!value || !/^([0-9a-f]{2})+$/.test(value)) return undefined;
    const sealed = Uint8Array.fromHex(value);
    if (sealed.length < NONCE_BYTES + TAG_BYTES) return undefined;
    try {
      const cipher = createDecipheriv(CIPHER, this.#derive(sessionKey), sealed.subarray(0, NONCE_BYTES));
      cipher.setAuthTag(sealed.subarray(-TAG_BYTES));
      return cipher.update(sealed.subarray(NONCE_BYTES, -TAG_BYTES), undefined, "utf8") +
        cipher.final("utf8");
    } catch {
      return undefined; // decryption fails if the cookie belongs to another session, or is forged
    }
  };

  #derive(key: string): Uint8Array {
    return createHmac("sha256", this.#secret).update(`browser session ${key}`).digest();
  }
}

function setCookie(
  { host, isSecure, value, maxAgeMs }: { host: string; isSecure: boolean; value: string; maxAgeMs: number },
): string {
  const attributes = `Max-Age=${maxAgeMs / 1000}; Path=/; HttpOnly; SameSite=Strict${
    isSecure ? "; Secure" : ""
  }`;
  return `${cookieName(host)}=${value}; ${attributes}`;
}

/** Returns the name of the session cookie. It contains the port, because browsers send a host's cookies to all of its ports. */
function cookieName(host: string): string {
  return `hypercore-${/:(\d+)$/.exec(host)?.[1] ?? "session"}`;
}

function readCookie(header: string, name: string): string | undefined {
  return header.split("; ").find((each) => each.startsWith(`${name}=`))?.slice(name.length + 1);
}

/** Name of the file with the open browser sessions in the data directory. */
export const SESSIONS_FILE = "sessions.json";
/**
 * Maximum number of open browser sessions per token on a node. At the limit, a new login closes the token's
 * oldest session.
 */
export const MAX_BROWSER_SESSIONS = 32;

/** The client that owns a session, and the session's expiry time in milliseconds since the epoch. */
interface Session {
  client: string;
  expiresAtMs: number;
}

/**
 * The open browser sessions, indexed by a hash of the session key. A session that is not listed is invalid.
 */
export class SessionList {
  #sessions = new Map<string, Session>();
  #storage: { file: JsonFile<Map<string, Session>, [string, Session][]>; log: Log } | undefined;
  readonly #saving = new Mutex();
  #isChanged = false;

  /**
   * Loads the session list from a file, so that sessions survive restarts of the agent. If the file cannot be
   * read, browsers must log in again.
   */
  static async open(dataDir: string, log: Log): Promise<SessionList> {
    const list = new SessionList();
    const file = new JsonFile(`${dataDir}/${SESSIONS_FILE}`, {
      onDamage: "throw",
      decode: (stored: [string, Session][]) =>
        new Map(stored.map(([id, { client, expiresAtMs }]) => [id, { client, expiresAtMs }])),
    });
    list.#storage = { file, log };
    list.#sessions =
      await file.read().catch(onFailure(log).warn("cannot read the sessions of the dashboard")) ?? new Map();
    return list;
  }

  /** Reports whether the session with the given key is open at `nowMs`. */
  has(key: string, nowMs: number): boolean {
    return (this.#sessions.get(sha256Hex(key))?.expiresAtMs ?? 0) > nowMs;
  }

  /** Adds a session, and removes expired ones. */
  add(key: string, session: Session, nowMs: number): Promise<void> {
    for (const [id, { expiresAtMs }] of this.#sessions) if (expiresAtMs <= nowMs) this.#sessions.delete(id);
    const own = [...this.#sessions].filter(([, { client }]) => client === session.client);
    if (own.length >= MAX_BROWSER_SESSIONS) this.#sessions.delete(own[0][0]);
    this.#sessions.set(sha256Hex(key), session);
    return this.#save();
  }

  /**
   * Removes a session immediately. Resolves once the removal is durable, and throws an Error if a restart
   * could still bring the session back.
   */
  async remove(key: string): Promise<void> {
    if (this.#sessions.delete(sha256Hex(key))) await this.#save();
  }

  #save(): Promise<void> {
    this.#isChanged = true;
    return this.#saving.runExclusive(() => this.#write());
  }

  async #write(): Promise<void> {
    if (this.#storage === undefined || !this.#isChanged) return;
    const { file, log } = this.#storage;
    this.#isChanged = false;
    try {
      await file.write([...this.#sessions]);
    } catch (error) {
      log.warn(
        "cannot store the sessions of the dashboard; users must log in again after the agent restarts",
        {
          reason: reasonOf(error),
        },
      );
      this.#isChanged = true;
      // If the session list cannot be written, delete the outdated file, because it may list a session that
      // has been closed. Deleting works even on a full disk.
      await Deno.remove(file.path).catch(ignoreMissing);
      await syncDirectory(dirname(file.path));
    }
  }
}

/** Lifetime of a login code, in milliseconds. */
export const MAX_CODE_MS = 300_000;
/**
 * Maximum number of unused login codes per token. At the limit, a new code replaces the token's oldest code.
 */
export const MAX_CODES = 100;
const CODE_BYTES = 24;

/** One-time login codes for links to the dashboard. They replace API tokens, which would otherwise appear in the links. */
export class LoginCodes {
  readonly #codes = new Map<string, { token: string; client: string; expiresAtMs: number }>();
  readonly #nowMs: () => number;

  constructor(nowMs = Date.now) {
    this.#nowMs = nowMs;
  }

  /**
   * Returns a new one-time login code that stands for `token`, a valid API token of the client named
   * `client`.
   */
  create(token: string, client: string): string {
    const nowMs = this.#nowMs();
    for (const [code, { expiresAtMs }] of this.#codes) if (expiresAtMs <= nowMs) this.#codes.delete(code);
    const own = [...this.#codes].filter(([, each]) => each.client === client);
    if (own.length >= MAX_CODES) this.#codes.delete(own[0][0]);
    const code = randomBytes(CODE_BYTES).toString("base64url");
    this.#codes.set(code, { token, client, expiresAtMs: nowMs + MAX_CODE_MS });
    return code;
  }

  /**
   * Replaces a valid login code in the `Authorization` header with the API token for which it was created, and invalidates the
   * code. Without a valid code, returns the headers unchanged.
   */
  redeem(auth: AuthHeaders): AuthHeaders {
    const code = bearerOf(auth) ?? "";
    const found = this.#codes.get(code);
    this.#codes.delete(code);
    if (found === undefined || found.expiresAtMs <= this.#nowMs()) return auth;
    return { ...auth, authorization: `Bearer ${found.token}` };
  }
}
