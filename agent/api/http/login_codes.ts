import { randomBytes } from "node:crypto";
import { bearerOf, type RequestFacts } from "../guard.ts";

/** Lifetime of a login code, in milliseconds. */
export const MAX_CODE_MS = 300_000;
/** Maximum number of unused login codes of one token. Beyond it, its oldest one is evicted. */
export const MAX_CODES = 100;
const CODE_BYTES = 24;

/** One-time login codes for links to the dashboard. They replace API tokens, which would otherwise appear in the links. */
export class LoginCodes {
  readonly #codes = new Map<string, { token: string; client: string; expiresAtMs: number }>();
  readonly #nowMs: () => number;

  constructor(nowMs = Date.now) {
    this.#nowMs = nowMs;
  }

  /** Returns a new code for the valid API token of the client with the name `client`. */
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
  redeem(facts: RequestFacts): RequestFacts {
    const code = bearerOf(facts) ?? "";
    const found = this.#codes.get(code);
    this.#codes.delete(code);
    if (found === undefined || found.expiresAtMs <= this.#nowMs()) return facts;
    return { ...facts, authorization: `Bearer ${found.token}` };
  }
}
