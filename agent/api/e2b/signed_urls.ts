import { Mutex } from "async-mutex";
import { sha256 } from "../../../runtime/lib/digests.ts";
import { TokenBuckets } from "../../../runtime/lib/token_buckets.ts";
import { ANYONE } from "../../rpc/principal.ts";
import type { ClusterSandboxes, Listed } from "../../sandboxes/calls/mod.ts";
import { HttpError } from "../http/http_error.ts";
import type { AppContext } from "../http/route.ts";
import { isSameToken } from "../token.ts";
import type { AccessTokens } from "./access_tokens.ts";

/** Maximum burst of wrong signatures from one address in URLs that name no sandbox. Then one is allowed per second. */
export const MAX_WRONG_SIGNATURES = 20;

export interface SignedUrlsOptions {
  sandboxes: Pick<ClusterSandboxes, "list" | "open">;
  access: AccessTokens;
}

/** The sandbox that a request is for, and the access token that the request has proved to know. */
export interface Entry {
  id: string;
  accessToken: string;
}

/** Checks the URLs with which anybody can read or write one file. An SDK signs them with an access token. */
export class SignedUrls {
  readonly #options: SignedUrlsOptions;
  readonly #searching = new Mutex();
  readonly #wrong = new TokenBuckets(MAX_WRONG_SIGNATURES, 1);

  constructor(options: SignedUrlsOptions) {
    this.#options = options;
  }

  /** Throws an `HttpError`, or `not-found` if the sandbox with this id does not exist. */
  async check(c: AppContext, id: string | undefined): Promise<Entry> {
    const expiration = c.req.query("signature_expiration");
    // The SDKs' tests compare this message.
    if (expiration !== undefined && !(/^\d+$/.test(expiration) && Number(expiration) * 1_000 >= Date.now())) {
      throw new HttpError(401, "signature is already expired");
    }
    if (id === undefined) return await this.#searching.runExclusive(() => this.#search(c));
    const sandbox = await this.#options.sandboxes.open(id, { client: ANYONE, signal: c.env.signal });
    return this.#match(c, [(await sandbox.get()).sandbox]) ?? refuse();
  }

  /** With `E2B_SANDBOX_URL`, a signed URL does not name its sandbox, so all sandboxes are tried. */
  async #search(c: AppContext): Promise<Entry> {
    const { host, signal } = c.env;
    const use = { cost: 1, nowMs: performance.now() };
    if (this.#wrong.dueMs(host, use) > use.nowMs) {
      throw new HttpError(
        429,
        "Cannot check the URL: this address has sent too many wrong signatures; try later",
      );
    }
    const entry = this.#match(c, (await this.#options.sandboxes.list({ client: ANYONE, signal })).sandboxes);
    if (entry === undefined) this.#wrong.charge(host, use);
    return entry ?? refuse();
  }

  #match(c: AppContext, sandboxes: readonly Listed[]): Entry | undefined {
    const { path = "", username = "", signature = "", signature_expiration: expiration } = c.req.query();
    const operation = ["GET", "HEAD"].includes(c.req.method) ? "read" : "write";
    for (const { id, tokenNames } of sandboxes) {
      for (const accessToken of tokenNames.map((name) => this.#options.access.tokenFor(name, id))) {
        const signed = [path, operation, username, accessToken, expiration ?? []].flat().join(":");
        const wanted = `v1_${sha256(signed).toBase64({ omitPadding: true })}`;
        if (isSameToken(signature, wanted)) return { id, accessToken };
      }
    }
  }
}

function refuse(): never {
  throw new HttpError(
    401,
    "Cannot accept the URL: its signature is wrong, or its sandbox or token has ended",
  );
}
