import { hash as digest } from "node:crypto";
import { sha256 } from "../../../runtime/lib/digests.ts";
import { isSameSecret } from "../../../runtime/lib/same_secret.ts";
import { LOCAL, type Principal } from "../../rpc/principal.ts";
import type { ApiTokens, Credential } from "../tokens/api_tokens.ts";

export interface AccessTokensOptions {
  tokens: Pick<ApiTokens, "credentialOf" | "list">;
  /** The token in the data directory. Undefined if the API requires no token. */
  localToken: string | undefined;
}

/**
 * The tokens with which an SDK enters one sandbox. Each is derived from an API token and the sandbox's id, so any
 * node can check it, nothing is stored, and it ends with that API token.
 */
export class AccessTokens {
  readonly #options: AccessTokensOptions;

  constructor(options: AccessTokensOptions) {
    this.#options = options;
  }

  /** Returns a function for the access tokens of the API token with this name. If that is not valid, no node accepts them. */
  tokensOf(name: string): (sandboxId: string) => string {
    const hash = this.#credentialOf(name)?.hash ?? new Uint8Array();
    return (sandboxId) => derive(name, { sandboxId, hash });
  }

  /** Returns the owner of the API token from which an access token was derived, as long as both are valid. */
  principalOf(given: string, sandboxId: string): Principal | undefined {
    const name = given.slice(0, Math.max(given.lastIndexOf(":"), 0));
    const known = this.#credentialOf(name);
    return known && isSameSecret(given, derive(name, { ...known, sandboxId })) ? known.principal : undefined;
  }

  /** Returns the names and scopes of all API tokens that can have access tokens. */
  owners(): Pick<Principal, "name" | "scope">[] {
    const named = this.#options.tokens.list().filter(({ role }) => role !== "read");
    return [LOCAL, ...named.map(({ name, scope }) => ({ name, scope: scope || undefined }))];
  }

  #credentialOf(name: string): Credential | undefined {
    const { tokens, localToken } = this.#options;
    if (name !== LOCAL.name || localToken === undefined) return tokens.credentialOf(name);
    return { principal: LOCAL, hash: sha256(localToken) };
  }
}

/**
 * SHA-3 allows no length extension, so a prefixed key makes it a MAC. A signed URL can need this for every sandbox, and
 * Deno's HMAC is several times slower.
 */
function derive(name: string, { sandboxId, hash }: { sandboxId: string; hash: Uint8Array }): string {
  return `${name}:${digest("sha3-256", `${hash.toHex()} envd ${sandboxId}`, "base64url")}`;
}
