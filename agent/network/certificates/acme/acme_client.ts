import { AbortScope } from "../../../../runtime/lib/async.ts";
import { parseRetryAfter, retry } from "../../../../runtime/lib/retry.ts";
import type { AccountKey, ExternalAccount } from "./account_key.ts";

/** Timeout of a request, milliseconds. */
const REQUEST_MS = 30_000;
/** Maximum number of attempts for a request whose nonce is rejected. The order then fails. */
export const MAX_NONCE_ATTEMPTS = 8;
/** Maximum size of a certificate authority's response, in bytes. A larger response fails the order. */
export const MAX_RESPONSE_BYTES = 262_144;
/** Maximum number of unused nonces that are cached for later requests. */
const MAX_NONCES = 16;
/** Upper limit for `Retry-After` delays, milliseconds. The longest rate limits of Let's Encrypt last a week. */
export const MAX_RETRY_AFTER_MS = 604_800_000;

export interface AcmeClientOptions {
  /** URL of the certificate authority's ACME directory. */
  directory: string;
  fetch: (url: string, init: RequestInit) => Promise<Response>;
  /** Returns the current time, in milliseconds since the epoch. */
  nowMs: () => number;
  /** Aborts all requests. */
  signal: AbortSignal;
}

/** An ACME account: its key, and its URL at the certificate authority. */
export interface Account {
  key: AccountKey;
  url: string;
}

/** A response of the certificate authority. */
interface Answer<T> {
  body: T;
  /** Value of the `Location` header; empty if there is none. */
  location: string;
  /** Delay before polling the same object again, from the `Retry-After` header, in milliseconds; undefined without this header. */
  retryAfterMs: number | undefined;
}

/** Client of a certificate authority (ACME, RFC 8555). All methods throw {@linkcode AcmeError}. */
export class AcmeClient {
  readonly #options: AcmeClientOptions;
  readonly #nonces: string[] = [];
  #directory?: Promise<Directory>;

  constructor(options: AcmeClientOptions) {
    this.#options = options;
  }

  /** Creates the account that belongs to a key, if it does not exist yet. Returns the account's URL. */
  async newAccount(
    key: AccountKey,
    { email, external }: { email?: string; external?: ExternalAccount },
  ): Promise<string> {
    const { newAccount: url, meta } = await this.directory();
    if (meta?.externalAccountRequired && external === undefined) {
      throw new AcmeError("the authority requires an external account: --acme-eab", {
        type: "externalAccountRequired",
      });
    }
    const request = {
      termsOfServiceAgreed: true,
      ...(email !== undefined && { contact: [`mailto:${email}`] }),
      ...(external !== undefined && { externalAccountBinding: key.bind(external, url) }),
    };
    return httpsUrl((await this.#post<unknown>({ key }, url, request)).location);
  }

  /** Replaces the key of an account (RFC 8555 §7.3.5). The authority refuses the old key afterwards. */
  async changeKey(account: Account, key: AccountKey): Promise<void> {
    const { keyChange: url } = await this.directory();
    if (url === undefined) throw new AcmeError("the authority cannot replace the key of an account");
    await this.#post(account, url, key.succeed(account, url));
  }

  /** Creates an order for a certificate. `replaces` is the ARI identifier of the certificate that is renewed (RFC 9773 §4.1). */
  async newOrder(
    account: Account,
    { name, replaces }: { name: string; replaces?: string },
  ): Promise<{ url: string; order: Order }> {
    const { newOrder, renewalInfo } = await this.directory();
    const request = { identifiers: [{ type: "dns", value: name }] };
    const isKnown = renewalInfo !== undefined && replaces !== undefined;
    const { body, location } = await this.#post<Order>(
      account,
      newOrder,
      isKnown ? { ...request, replaces } : request,
    );
    return { url: httpsUrl(location), order: body };
  }

  order(account: Account, url: string): Promise<Answer<Order>> {
    return this.#post<Order>(account, url);
  }

  authorization(account: Account, url: string): Promise<Answer<Authorization>> {
    return this.#post<Authorization>(account, url);
  }

  /** Requests the validation of a challenge. The response to the challenge must already be available. */
  async validate(account: Account, url: string): Promise<void> {
    await this.#post(account, url, {});
  }

  /** Requests the certificate of an order. `csr` is a PKCS#10 request in DER. */
  async finalize(account: Account, url: string, csr: Uint8Array): Promise<void> {
    await this.#post(account, url, { csr: csr.toBase64({ alphabet: "base64url", omitPadding: true }) });
  }

  /** Downloads a certificate chain, PEM. */
  async certificate(account: Account, url: string): Promise<string> {
    return (await this.#post<string>(account, url)).body;
  }

  /**
   * Returns the certificate's suggested renewal window (ARI, RFC 9773) and the delay before polling it again; undefined if the
   * certificate authority does not support ARI. `id` is the certificate's ARI identifier (RFC 9773 §4.1).
   */
  async renewalWindow(
    id: string,
  ): Promise<{ window: RenewalWindow; retryAfterMs: number | undefined } | undefined> {
    const { renewalInfo } = await this.directory();
    if (renewalInfo === undefined) return undefined;
    const { body, retryAfterMs } = await this.#send<{ suggestedWindow?: { start: string; end: string } }>(
      `${renewalInfo.replace(/\/$/, "")}/${id}`,
      { method: "GET" },
    );
    const [startMs, endMs] = [body.suggestedWindow?.start, body.suggestedWindow?.end].map((each) =>
      Date.parse(each ?? "")
    );
    if (!(startMs <= endMs)) throw new AcmeError("the authority's renewal information is malformed");
    return { window: { startMs, endMs }, retryAfterMs };
  }

  /** Returns the certificate authority's ACME directory. It is fetched once and then cached. */
  directory(): Promise<Directory> {
    return this.#directory ??= this.#send<Directory>(this.#options.directory, { method: "GET" }).then(
      ({ body }) => {
        if (
          ![body?.newNonce, body?.newAccount, body?.newOrder].every((url) => URL.canParse(url))
        ) {
          throw new AcmeError(`${this.#options.directory} is not an ACME directory`);
        }
        return body;
      },
    ).catch((error) => {
      this.#directory = undefined;
      throw error;
    });
  }

  /**
   * Sends a signed request; without `payload`, a POST-as-GET request. Retries with a new nonce if the nonce is rejected, up to
   * {@linkcode MAX_NONCE_ATTEMPTS} attempts.
   */
  async #post<T>(
    account: Pick<Account, "key"> & Partial<Account>,
    url: string,
    payload?: unknown,
  ): Promise<Answer<T>> {
    const post = async () => {
      const nonce = this.#nonces.pop() ?? await this.#newNonce();
      const body = JSON.stringify(account.key.sign(payload, { url, nonce, accountUrl: account.url }));
      return await this.#send<T>(url, {
        method: "POST",
        headers: { "content-type": "application/jose+json" },
        body,
      });
    };
    return await retry(post, {
      isRetryable: (error) => error instanceof AcmeError && error.type === "badNonce",
      maxAttempts: MAX_NONCE_ATTEMPTS,
    });
  }

  async #newNonce(): Promise<string> {
    const { newNonce } = await this.directory();
    await this.#send(newNonce, { method: "HEAD" });
    const nonce = this.#nonces.pop();
    // A concurrent request may have used up the nonce that was just fetched. Throw the error type `badNonce`,
    // which makes the ACME client retry.
    if (nonce === undefined) throw new AcmeError("the authority sent no nonce", { type: "badNonce" });
    return nonce;
  }

  async #send<T>(url: string, init: RequestInit): Promise<Answer<T>> {
    const { host } = new URL(httpsUrl(url));
    using scope = new AbortScope([this.#options.signal], { timeoutMs: REQUEST_MS });
    let response: Response;
    let text: string;
    try {
      response = await this.#options.fetch(url, { ...init, signal: scope.signal, redirect: "error" });
      text = await readText(response);
    } catch (cause) {
      const { message } = cause as Error;
      throw new AcmeError(`cannot reach the authority at ${host}: ${message}`, { cause });
    }
    const nonce = response.headers.get("replay-nonce");
    if (nonce !== null && this.#nonces.length < MAX_NONCES) this.#nonces.push(nonce);
    const askedMs = parseRetryAfter(response.headers.get("retry-after"), this.#options.nowMs());
    const retryAfterMs = askedMs && Math.min(askedMs, MAX_RETRY_AFTER_MS);
    const isJson = /^application\/(\w+\+)?json\b/.test(response.headers.get("content-type") ?? "");
    let body: unknown = text;
    try {
      if (isJson) body = JSON.parse(text);
    } catch (cause) {
      throw new AcmeError(`the response of ${host} is malformed`, { cause });
    }
    if (!response.ok) {
      throw AcmeError.of(isJson ? body : undefined, { status: response.status, retryAfterMs });
    }
    return { body: body as T, location: response.headers.get("location") ?? "", retryAfterMs };
  }
}

/**
 * Validates a URL from the certificate authority. Throws {@linkcode AcmeError} unless the scheme is HTTPS, because `fetch` would
 * also read local files from `file:` URLs.
 */
function httpsUrl(url: string): string {
  if (URL.parse(url)?.protocol === "https:") return url;
  throw new AcmeError(`the authority sent "${url.slice(0, 100)}" instead of an HTTPS URL`);
}

async function readText(response: Response): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  let bytes = 0;
  for await (const chunk of response.body ?? []) {
    bytes += chunk.length;
    if (bytes > MAX_RESPONSE_BYTES) throw new Error(`its response has more than ${MAX_RESPONSE_BYTES} bytes`);
    text += decoder.decode(chunk, { stream: true });
  }
  return text + decoder.decode();
}

/** Resources of an ACME server (RFC 8555 §7.1), with only the fields that this client uses. */

/** URLs of a certificate authority's ACME operations. */
export interface Directory {
  newNonce: string;
  newAccount: string;
  newOrder: string;
  keyChange?: string;
  /** Base URL for ARI (RFC 9773); absent if the certificate authority does not support it. */
  renewalInfo?: string;
  meta?: { externalAccountRequired?: boolean };
}

export interface Order {
  status: "pending" | "ready" | "processing" | "valid" | "invalid";
  authorizations: string[];
  finalize: string;
  /** URL of the certificate; absent until the order is valid. */
  certificate?: string;
  error?: unknown;
}

export interface Authorization {
  status: "pending" | "valid" | "invalid" | "deactivated" | "expired" | "revoked";
  challenges: Challenge[];
}

export interface Challenge {
  type: string;
  url: string;
  token: string;
  status: "pending" | "processing" | "valid" | "invalid";
  error?: unknown;
}

/** Renewal window that a certificate authority suggests for a certificate (ARI, RFC 9773 §4.2), in milliseconds since the epoch. */
export interface RenewalWindow {
  startMs: number;
  endMs: number;
}

const PREFIX = "urn:ietf:params:acme:error:";

export interface AcmeErrorOptions extends ErrorOptions {
  /** ACME error type without its prefix, such as `rateLimited` (RFC 8555 §6.7); empty after a server or connection error. */
  type?: string;
  /** Minimum delay before the next attempt, from the `Retry-After` header, milliseconds. */
  retryAfterMs?: number;
}

/** Error of a certificate authority: a failed request or a rejected order. The message is the reason. */
export class AcmeError extends Error {
  override readonly name = "AcmeError";
  readonly type: string;
  readonly retryAfterMs: number | undefined;

  constructor(reason: string, { type = "", retryAfterMs, ...options }: AcmeErrorOptions = {}) {
    super(reason, options);
    this.type = type;
    this.retryAfterMs = retryAfterMs;
  }

  /**
   * Converts a problem document (RFC 7807) to an error. If the document has no ACME error type, `type` is empty for server errors
   * (status 5xx) and "malformed" for all other errors.
   */
  static of(
    problem: unknown,
    { status, retryAfterMs }: { status?: number; retryAfterMs?: number } = {},
  ): AcmeError {
    const { type, detail, subproblems } = (problem ?? {}) as Record<string, unknown>;
    const reasons = [detail, ...(Array.isArray(subproblems) ? subproblems.map((each) => each?.detail) : [])]
      .filter((each) => typeof each === "string" && each !== "");
    const fallback = status !== undefined && status >= 500 ? "" : "malformed";
    const text = reasons.length > 0 ? reasons.join("; ") : `the authority responded with status ${status}`;
    return new AcmeError(text.slice(0, MAX_REASON_LENGTH), {
      type: typeof type === "string" && type.startsWith(PREFIX) ? type.slice(PREFIX.length) : fallback,
      retryAfterMs,
    });
  }
}

const MAX_REASON_LENGTH = 500;
