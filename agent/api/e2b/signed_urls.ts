import { createHash } from "node:crypto";
import { sleep } from "../../../runtime/lib/async.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import { isSameSecret } from "../../../runtime/lib/same_secret.ts";
import { SharedRuns } from "../../../runtime/lib/shared_runs.ts";
import { ANYONE } from "../../rpc/principal.ts";
import { type ClusterSandboxes, covers, type Listed } from "../../sandboxes/calls/mod.ts";
import { HttpError } from "../http/http_error.ts";
import type { AppContext } from "../http/route.ts";
import type { AccessTokens } from "./access_tokens.ts";

/**
 * After a wrong signature, the next check for its address waits this many times as long as the search took. That bounds
 * the CPU time of an address, and rejects no valid URL of another tenant who shares it.
 */
const REST_FACTOR = 4;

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
  /** By the client's address. */
  readonly #searches = new KeyedLock();
  readonly #lists = new SharedRuns(() =>
    this.#options.sandboxes.list({ client: ANYONE, signal: new AbortController().signal })
  );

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
    const { host, signal } = c.env;
    const sandboxes = await this.#candidates(id, signal);
    return await this.#searches.run(host, async () => {
      const beganMs = performance.now();
      const entry = this.#signer(c, sandboxes);
      if (entry !== undefined) return entry;
      await sleep(REST_FACTOR * (performance.now() - beganMs));
      const reason = "its signature is wrong, its sandbox or token has ended, or the sandbox's node is away";
      throw new HttpError(401, `Cannot accept the URL: ${reason}`);
    }, { signal });
  }

  /** With `E2B_SANDBOX_URL`, a signed URL does not name its sandbox, so it can be any. */
  async #candidates(id: string | undefined, signal: AbortSignal): Promise<Listed[]> {
    if (id === undefined) return (await this.#lists.run()).sandboxes;
    return [(await (await this.#options.sandboxes.open(id, { client: ANYONE, signal })).get()).sandbox];
  }

  #signer({ req }: AppContext, sandboxes: readonly Listed[]): Entry | undefined {
    const { path = "", username = "", signature = "" } = req.query();
    const expiration = req.query("signature_expiration");
    const operation = ["GET", "HEAD"].includes(req.method) ? "read" : "write";
    const start = createHash("sha256").update(`${path}:${operation}:${username}:`);
    return this.#entries(sandboxes).find(({ accessToken }) => {
      const hash = start.copy().update([accessToken, expiration ?? []].flat().join(":")).digest("base64");
      return isSameSecret(signature, `v1_${hash.replace("=", "")}`);
    });
  }

  /** Yields the access tokens of the claiming tokens, and then those of all others that can have connected. */
  *#entries(sandboxes: readonly Listed[]): Generator<Entry> {
    const { access } = this.#options;
    for (const [name, claimed] of Map.groupBy(sandboxes, ({ tokenName }) => tokenName)) {
      yield* entriesOf(claimed, access.tokensOf(name));
    }
    const owners = access.owners();
    for (const [pool, members] of Map.groupBy(sandboxes, ({ pool }) => pool)) {
      for (const { name } of owners.filter((owner) => covers(owner, pool))) {
        yield* entriesOf(members.filter(({ tokenName }) => tokenName !== name), access.tokensOf(name));
      }
    }
  }
}

function entriesOf(sandboxes: readonly Listed[], tokenOf: (id: string) => string): Iterable<Entry> {
  return sandboxes.values().map(({ id }) => ({ id, accessToken: tokenOf(id) }));
}
