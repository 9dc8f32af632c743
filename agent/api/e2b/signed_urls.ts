import { sha256 } from "../../../runtime/lib/digests.ts";
import { TokenBuckets } from "../../../runtime/lib/token_buckets.ts";
import { ANYONE } from "../../rpc/principal.ts";
import { type ClusterSandboxes, covers, type Listed, type SandboxCall } from "../../sandboxes/calls/mod.ts";
import { HttpError } from "../http/http_error.ts";
import type { AppContext } from "../http/route.ts";
import { isSameToken } from "../token.ts";
import type { AccessTokens } from "./access_tokens.ts";

/** Maximum burst of wrong signatures from one address. Then one is allowed per second, and other URLs get 429. */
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
    this.#requireTrust(c);
    const sandboxes = await this.#candidates(id, { client: ANYONE, signal: c.env.signal });
    // Other wrong signatures can have arrived meanwhile.
    this.#requireTrust(c);
    const { path = "", username = "", signature = "" } = c.req.query();
    const operation = ["GET", "HEAD"].includes(c.req.method) ? "read" : "write";
    for (const entry of this.#entries(sandboxes)) {
      const signed = [path, operation, username, entry.accessToken, expiration ?? []].flat().join(":");
      if (isSameToken(signature, `v1_${sha256(signed).toBase64({ omitPadding: true })}`)) return entry;
    }
    this.#wrong.charge(c.env.host, { cost: 1, nowMs: performance.now() });
    throw new HttpError(
      401,
      "Cannot accept the URL: its signature is wrong, or its sandbox or token has ended",
    );
  }

  #requireTrust({ env: { host } }: AppContext): void {
    const nowMs = performance.now();
    if (this.#wrong.dueMs(host, { cost: 1, nowMs }) <= nowMs) return;
    throw new HttpError(
      429,
      "Cannot check the URL: this address has sent too many wrong signatures; try later",
    );
  }

  /** With `E2B_SANDBOX_URL`, a signed URL does not name its sandbox, so it can be any. */
  async #candidates(id: string | undefined, call: SandboxCall): Promise<Listed[]> {
    const { sandboxes } = this.#options;
    if (id === undefined) return (await sandboxes.list(call)).sandboxes;
    return [(await (await sandboxes.open(id, call)).get()).sandbox];
  }

  /** Yields the access tokens of the claiming tokens, and then those of all tokens that can have connected. */
  *#entries(sandboxes: readonly Listed[]): Generator<Entry> {
    const { access } = this.#options;
    for (const { id, tokenName } of sandboxes) yield { id, accessToken: access.tokenFor(tokenName, id) };
    const owners = access.owners();
    for (const [pool, members] of Map.groupBy(sandboxes, ({ pool }) => pool)) {
      for (const { name } of owners.filter((owner) => covers(owner, pool))) {
        for (const { id } of members) yield { id, accessToken: access.tokenFor(name, id) };
      }
    }
  }
}
