import { createCipheriv, createDecipheriv, createHmac, randomBytes } from "node:crypto";
import type { RequestFacts } from "../guard.ts";
import type { SessionList } from "./session_list.ts";

/** Lifetime of a browser session, milliseconds. */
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

  /** Opens a session for the client with the name `client` and a valid token. */
  async open(
    token: string,
    { client, host, isSecure }: { client: string; host: string; isSecure: boolean },
  ): Promise<BrowserSession> {
    const key = randomBytes(KEY_BYTES).toString("base64url");
    const nonce = randomBytes(NONCE_BYTES);
    const cipher = createCipheriv(CIPHER, this.#derive(key), nonce);
    const sealed = [nonce, cipher.update(token), cipher.final(), cipher.getAuthTag()];
    const value = sealed.map((part) => part.toString("hex")).join("");
    const nowMs = this.#nowMs();
    await this.#list.add(key, { client, expiresAtMs: nowMs + MAX_SESSION_MS }, nowMs);
    return { cookie: setCookie({ host, isSecure, value, maxAgeMs: MAX_SESSION_MS }), key };
  }

  /** Ends the session with a key, if it is open. Returns a `Set-Cookie` header that deletes the session cookie. */
  async close(key: string, { host, isSecure }: { host: string; isSecure: boolean }): Promise<string> {
    await this.#list.remove(key);
    return setCookie({ host, isSecure, value: "", maxAgeMs: 0 });
  }

  /** Returns the API token in a request's session; undefined if the request has no valid session. */
  readonly tokenOf = ({ host, cookie, sessionKey }: RequestFacts): string | undefined => {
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
      return undefined; // another session's cookie, or a forged one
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
