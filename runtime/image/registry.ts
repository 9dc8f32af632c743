import { sleep, untilAborted } from "../lib/async.ts";
import { RuntimeError } from "../lib/errors.ts";
import { answerChallenge, type Authorization, type CredentialStore, parseChallenges } from "./auth.ts";
import { boundedBytes, decoded } from "./body.ts";
import {
  type Endpoint,
  type EndpointOptions,
  endpointsOf,
  repositoriesUrl,
  requireAllowedTarget,
  requirePublicTarget,
} from "./endpoints.ts";
import {
  type Descriptor,
  digestOf,
  INDEX_TYPES,
  isDigest,
  MANIFEST_TYPES,
  manifestType,
  MAX_MANIFEST_BYTES,
} from "./manifest.ts";
import type { Reference } from "./reference.ts";
import {
  MAX_BLOB_ATTEMPTS,
  parseRetryAfter,
  retryDelayMs,
  StallGuard,
  TransientError,
  type Wait,
  withRetries,
} from "./retry.ts";

/**
 * Default stall timeout: how long a connection may receive no data before it counts as lost, in milliseconds.
 */
const STALL_TIMEOUT_MS = 30_000;
/** Maximum number of redirects that a request follows before it fails. */
const MAX_REDIRECTS = 5;
const MANIFEST_HEADERS = { accept: [...INDEX_TYPES, ...MANIFEST_TYPES].join(", ") };
/** Maximum size of a token server's response, in bytes. */
const MAX_TOKEN_BYTES = 1 << 20;
/** Maximum number of cached tokens. There is one token per repository; when the cache is full, the oldest token is evicted. */
export const MAX_CACHED_TOKENS = 256;

export interface RegistryClientOptions extends EndpointOptions {
  credentials: CredentialStore;
  stallTimeoutMs?: number;
  /** Waits before a retry; replaced in tests. */
  wait?: Wait;
}

/**
 * Manifest or index from a registry. `digest` is calculated from `bytes`. A request by digest fails if the calculated digest
 * differs.
 */
export interface FetchedManifest {
  bytes: Uint8Array;
  mediaType: string;
  digest: string;
  /** Endpoint that served the manifest; the image's blobs are requested there first. */
  endpoint: Endpoint;
  /** Query string for the next page of a referrers list; absent on the last page. */
  nextPage?: string;
}

/**
 * Client for pulling images according to the OCI distribution spec. Requests uncompressed responses, because digests refer to the
 * original bytes. Follows redirects itself, so that it does not send credentials to other servers. Has a stall timeout, but no
 * total timeout.
 */
export class RegistryClient implements Disposable {
  #options: RegistryClientOptions;
  readonly #http = Deno.createHttpClient({ poolIdleTimeout: 15_000 });
  readonly #tokens = new Map<string, Authorization>();
  readonly #stallTimeoutMs: number;
  readonly #wait: Wait;

  constructor(options: RegistryClientOptions) {
    this.#options = options;
    this.#stallTimeoutMs = options.stallTimeoutMs ?? STALL_TIMEOUT_MS;
    this.#wait = options.wait ?? sleep;
  }

  /** Sets the registry mirrors that all later requests use. */
  useMirrors(mirrors: RegistryClientOptions["mirrors"]): void {
    this.#options = { ...this.#options, mirrors };
  }

  [Symbol.dispose](): void {
    this.#http.close();
  }

  /**
   * Checks that a registry responds and accepts the configured credentials, if it requires any. Throws `unauthenticated` if it
   * rejects the credentials, and `unavailable` if it does not respond.
   */
  async check(registry: string, signal?: AbortSignal): Promise<void> {
    const reference = { registry, repository: "", name: registry };
    let failure: unknown;
    const { insecureRegistries } = this.#options;
    for (const endpoint of endpointsOf(reference, { insecureRegistries, mirrors: {} })) {
      try {
        return await withRetries(async () => {
          using _ = await this.#get(reference, endpoint, "", { headers: {}, signal });
        }, {
          what: `log in to registry "${registry}"`,
          wait: this.#wait,
          signal,
          isFinal: (error) => endpoint.hasPlainAlternative && !error.isAnswer,
        });
      } catch (error) {
        if (signal?.aborted) throw error;
        failure = preferred(failure, error, endpoint);
      }
    }
    throw failure;
  }

  /**
   * Fetches a manifest or index by tag or digest. Tries the registry's mirrors in order, and then the
   * registry itself. If `endpoint` is set to the server that provided the image's index, the search starts
   * there.
   */
  manifest(
    reference: Reference,
    target: string,
    options: { endpoint?: Endpoint; signal?: AbortSignal } = {},
  ): Promise<FetchedManifest> {
    return this.#document(reference, `manifests/${target}`, options);
  }

  /**
   * Returns the digest to which the registry resolves a reference. Uses a HEAD request, which registries do
   * not count as a pull, and fetches the manifest only if the response has no digest. Throws `unavailable`
   * without retries if no endpoint responds.
   */
  async resolve(reference: Reference, signal?: AbortSignal): Promise<string> {
    const request = { method: "HEAD", headers: MANIFEST_HEADERS, signal };
    const target = reference.digest ?? reference.tag!;
    let silence: TransientError | undefined;
    for (const endpoint of endpointsOf(reference, this.#options)) {
      try {
        using exchange = await this.#get(reference, endpoint, `manifests/${target}`, request);
        const digest = exchange.response.headers.get("docker-content-digest") ?? "";
        if (isDigest(digest)) return digest;
      } catch (error) {
        if (signal?.aborted) throw error;
        if (error instanceof TransientError && !error.isAnswer) {
          silence = error;
          continue;
        }
        // The registry may just not support HEAD. If the error has another cause, the GET below reports it.
      }
      return (await this.manifest(reference, target, { signal })).digest;
    }
    throw new RuntimeError(
      "unavailable",
      `Cannot reach registry "${reference.registry}": ${silence?.message}`,
      { cause: silence },
    );
  }

  /**
   * Fetches a page of a digest's referrers, i.e. an index of the manifests that refer to it (OCI distribution spec, "Listing
   * Referrers"). `page` is the `nextPage` of the previous page. Throws `not-found` if the registry has no referrers API.
   */
  referrers(
    reference: Reference,
    digest: string,
    options: { page?: string; signal?: AbortSignal } = {},
  ): Promise<FetchedManifest> {
    return this.#document(reference, `referrers/${digest}${options.page ?? ""}`, { signal: options.signal });
  }

  async #document(
    reference: Reference,
    path: string,
    { endpoint: first, signal }: { endpoint?: Endpoint; signal?: AbortSignal },
  ): Promise<FetchedManifest> {
    const what = `pull image "${reference.name}"`;
    const [, expected] = /^manifests\/(sha256:.*)/.exec(path) ?? [];
    let failure: unknown;
    const all = endpointsOf(reference, this.#options);
    for (const endpoint of first === undefined ? all : fallbacks(first, all)) {
      try {
        return await withRetries(async () => {
          using exchange = await this.#get(reference, endpoint, path, {
            headers: MANIFEST_HEADERS,
            signal,
          });
          const { headers } = exchange.response;
          const bytes = decoded(
            await exchange.guard(boundedBytes(exchange.response, MAX_MANIFEST_BYTES, "the manifest")),
            { coding: headers.get("content-encoding"), maxBytes: MAX_MANIFEST_BYTES },
          );
          const digest = digestOf(bytes);
          if (expected !== undefined && digest !== expected) {
            throw new RuntimeError(
              "failed",
              `Cannot ${what}: the manifest's digest is ${digest}, not ${expected}`,
            );
          }
          const mediaType = manifestType(bytes, headers.get("content-type") ?? "", reference.name);
          return { bytes, digest, mediaType, endpoint, nextPage: nextPageOf(headers.get("link")) };
        }, {
          what,
          wait: this.#wait,
          signal,
          // Do not retry this registry endpoint in two cases. If a server does not respond to HTTPS, it
          // probably supports only plain HTTP, which is tried next. If a registry mirror timed out, further
          // timeouts would delay the pull for minutes.
          isFinal: ({ isAnswer, isStall }) =>
            endpoint.hasPlainAlternative && !isAnswer || endpoint.isMirror && isStall,
        });
      } catch (error) {
        if (signal?.aborted) throw error;
        failure = preferred(failure, error, endpoint);
      }
    }
    throw failure;
  }

  /**
   * Streams a blob from `offset` to its end. Reconnects and resumes after a lost or stalled connection. The number of consecutive
   * attempts without received data is limited. If a mirror cannot serve the blob, tries the next endpoints. Ends after exactly
   * `descriptor.size` bytes.
   */
  async *blob(
    reference: Reference,
    descriptor: Descriptor,
    options: { endpoint: Endpoint; offset: number; signal?: AbortSignal },
  ): AsyncIterable<Uint8Array> {
    let position = options.offset;
    let failure: unknown;
    for (const endpoint of fallbacks(options.endpoint, endpointsOf(reference, this.#options))) {
      try {
        for await (
          const chunk of this.#blobFrom(reference, descriptor, { ...options, endpoint, offset: position })
        ) {
          position += chunk.length;
          yield chunk;
        }
        return;
      } catch (error) {
        if (options.signal?.aborted) throw error;
        failure = preferred(failure, error, endpoint);
      }
    }
    throw failure;
  }

  async *#blobFrom(
    reference: Reference,
    descriptor: Descriptor,
    options: { endpoint: Endpoint; offset: number; signal?: AbortSignal },
  ): AsyncIterable<Uint8Array> {
    const what = `pull image "${reference.name}": blob ${descriptor.digest}`;
    const { endpoint, signal } = options;
    let position = options.offset;
    for (let failures = 0; position < descriptor.size;) {
      try {
        const headers: Record<string, string> = position > 0 ? { range: `bytes=${position}-` } : {};
        const path = `blobs/${descriptor.digest}`;
        using exchange = await this.#get(reference, endpoint, path, { headers, signal });
        let skip = position - startOf(exchange.response, position, what);
        for await (const chunk of exchange.chunks()) {
          const rest = skip >= chunk.length ? undefined : skip > 0 ? chunk.subarray(skip) : chunk;
          skip = Math.max(0, skip - chunk.length);
          if (rest === undefined) continue;
          if (position + rest.length > descriptor.size) {
            throw new RuntimeError(
              "failed",
              `Cannot ${what}: it is larger than the ${descriptor.size} bytes announced`,
            );
          }
          position += rest.length;
          failures = 0;
          yield rest;
        }
        if (position < descriptor.size) throw new TransientError("the connection ended early");
      } catch (error) {
        if (!(error instanceof TransientError)) throw error;
        if (++failures >= MAX_BLOB_ATTEMPTS) {
          throw new RuntimeError("unavailable", `Cannot ${what}: ${error.message}`, { cause: error });
        }
        await this.#wait(retryDelayMs(failures, Math.random(), error.afterMs), signal);
      }
    }
  }

  /**
   * Sends a GET or HEAD request for a path of the repository. Authenticates, follows redirects, and throws for every
   * status except 200 and 206.
   */
  async #get(
    reference: Reference,
    endpoint: Endpoint,
    path: string,
    options: { method?: string; headers: Record<string, string>; signal?: AbortSignal },
  ): Promise<Exchange> {
    const base = repositoriesUrl(endpoint);
    const url = new URL(reference.repository === "" ? base : `${base}${reference.repository}/${path}`);
    const tokenKey = `${endpoint.baseUrl}/${reference.repository}`;
    const cached = this.#tokens.get(tokenKey);
    // Expiry is checked only for cached tokens. A newly issued token is always used, because some registries
    // issue tokens with a very short lifetime.
    let token = cached !== undefined && cached.expiresAtMs > Date.now() ? cached : undefined;
    for (let isFresh = false;;) {
      const exchange = await this.#follow(url, {
        method: options.method,
        headers: { ...options.headers, ...(token === undefined ? {} : { authorization: token.value }) },
        signal: options.signal,
      });
      const { status } = exchange.response;
      if (status === 200 || status === 206) return exchange;
      using _ = exchange;
      if (status === 401 && !isFresh) {
        token = await this.#authenticate(exchange.response, {
          reference,
          endpoint,
          tokenKey,
          signal: options.signal,
        });
        isFresh = true;
        continue;
      }
      if (token !== undefined && !isFresh && (status === 400 || status === 403)) {
        // Some registries respond with 400 or 403 instead of 401 to a token that expired early.
        this.#tokens.delete(tokenKey);
        token = undefined;
        continue;
      }
      // After "429 Too Many Requests", drop the cached token so that the retry authenticates again. A user
      // may have logged in meanwhile to get a higher rate limit.
      if (status === 429) this.#tokens.delete(tokenKey);
      throw refusal(exchange.response, reference, path, token?.kind);
    }
  }

  /**
   * Throws `precondition` if the server at `from` is not allowed to send the client to the URL `to`, for
   * example by a redirect.
   */
  async #requireAllowed(
    from: URL,
    to: URL,
    { what, signal }: { what: string; signal?: AbortSignal },
  ): Promise<void> {
    const options = { insecureRegistries: this.#options.insecureRegistries, what };
    requireAllowedTarget(from, to, options);
    await untilAborted(requirePublicTarget(from, to, options), signal);
  }

  async #authenticate(
    response: Response,
    context: { reference: Reference; endpoint: Endpoint; tokenKey: string; signal?: AbortSignal },
  ): Promise<Authorization> {
    const { reference, endpoint, tokenKey, signal } = context;
    const registry = endpoint.credentialsHost;
    const challenge = parseChallenges(response.headers.get("www-authenticate") ?? "")[0];
    if (challenge === undefined) {
      throw new RuntimeError(
        "unauthenticated",
        `Cannot use registry "${registry}": it offers no supported authentication scheme`,
      );
    }
    const authorization = await answerChallenge(challenge, {
      registry,
      repository: reference.repository,
      credentials: await this.#options.credentials(registry, signal),
      nowMs: Date.now(),
      signal,
      fetch: async (url, init) => {
        await this.#requireAllowed(new URL(endpoint.baseUrl), url, {
          what: "names a token service at",
          signal,
        });
        const headers = init.headers as Record<string, string>;
        const exchange = init.method === "POST"
          ? await this.#send(url, { ...init, signal })
          : await this.#follow(url, { headers, signal });
        // Close the HTTP request when this function returns. The response's body has been read completely by
        // then.
        using _ = exchange;
        const temporary = temporaryFailure(exchange.response, "the token service");
        if (temporary !== undefined) throw temporary;
        const bytes = decoded(
          await exchange.guard(boundedBytes(exchange.response, MAX_TOKEN_BYTES, "the token")),
          { coding: exchange.response.headers.get("content-encoding"), maxBytes: MAX_TOKEN_BYTES },
        );
        return new Response(new Uint8Array(bytes), { status: exchange.response.status });
      },
    });
    this.#tokens.delete(tokenKey);
    if (this.#tokens.size >= MAX_CACHED_TOKENS) this.#tokens.delete(this.#tokens.keys().next().value!);
    this.#tokens.set(tokenKey, authorization);
    return authorization;
  }

  async #follow(
    start: URL,
    init: { method?: string; headers: Record<string, string>; signal?: AbortSignal },
  ): Promise<Exchange> {
    let url = start;
    let headers = init.headers;
    for (let hops = 0;; hops++) {
      const exchange = await this.#send(url, { ...init, headers });
      const location = exchange.response.headers.get("location");
      if (![301, 302, 303, 307, 308].includes(exchange.response.status) || location === null) return exchange;
      using _ = exchange;
      const next = URL.parse(location, url);
      if (next === null) {
        throw new RuntimeError(
          "failed",
          `Cannot reach registry "${start.host}": it redirects to something that is not a URL`,
        );
      }
      if (hops >= MAX_REDIRECTS) {
        throw new RuntimeError(
          "failed",
          `Cannot reach registry "${start.host}": more than ${MAX_REDIRECTS} redirects`,
        );
      }
      await this.#requireAllowed(url, next, { what: "redirects to", signal: init.signal });
      if (next.origin !== url.origin) {
        const { authorization: _secret, ...others } = headers;
        headers = others;
      }
      url = next;
    }
  }

  async #send(url: URL, init: Omit<RequestInit, "signal"> & { signal?: AbortSignal }): Promise<Exchange> {
    const exchange = new Exchange(this.#stallTimeoutMs, init.signal);
    try {
      const headers = new Headers(init.headers);
      // Prevents compressed responses. Deno would decompress them, but digests refer to the original bytes.
      headers.set("accept-encoding", "identity");
      headers.set("user-agent", "hypercore");
      exchange.response = await exchange.guard(
        fetch(url, { ...init, headers, redirect: "manual", client: this.#http, signal: exchange.signal }),
      );
    } catch (error) {
      exchange[Symbol.dispose]();
      throw error;
    }
    return exchange;
  }
}

/** Returns the endpoints to try for content of an image: `first` and, if it is a mirror, the endpoints after it in `all`. */
function fallbacks(first: Endpoint, all: readonly Endpoint[]): Endpoint[] {
  if (!first.isMirror) return [first];
  return [first, ...all.slice(all.findIndex((endpoint) => endpoint.baseUrl === first.baseUrl) + 1)];
}

/**
 * Returns the more informative of two errors from different endpoints. Prefers an error response to a missing response, and an
 * error of the registry to an error of a mirror. `endpoint` is the source of the later error.
 */
function preferred(earlier: unknown, later: unknown, endpoint: Endpoint): unknown {
  if (earlier === undefined || endpoint.isMirror) return later;
  const isSilence = later instanceof RuntimeError && later.code === "unavailable";
  const wasAnswer = earlier instanceof RuntimeError && earlier.code !== "unavailable";
  return isSilence && wasAnswer ? earlier : later;
}

/** An HTTP request and its response, with a stall timeout. Disposal aborts both. */
export class Exchange extends StallGuard {
  response!: Response;

  /** Yields the response body. The timeout applies only while waiting for the peer, not while the consumer is busy. */
  async *chunks(): AsyncIterable<Uint8Array> {
    const reader = this.response.body?.getReader();
    if (reader === undefined) return;
    for (;;) {
      const { value, done } = await this.guard(reader.read());
      if (done) return;
      yield value;
    }
  }
}

/** Returns the query string for the next page from a `Link` header (RFC 8288); undefined on the last page. */
function nextPageOf(link: string | null): string | undefined {
  const url = /<([^>]*)>\s*;\s*rel="?next"?/.exec(link ?? "")?.[1];
  return url === undefined ? undefined : URL.parse(url, "http://registry")?.search;
}

/**
 * Returns the offset in the blob at which the response to a range request starts. This is zero if the server ignored the range and
 * sends the whole blob.
 */
export function startOf(response: Response, wanted: number, what: string): number {
  if (response.status === 200) return 0;
  const start = /^bytes (\d+)-/.exec(response.headers.get("content-range") ?? "")?.[1];
  if (start === undefined || Number(start) > wanted) {
    throw new RuntimeError("failed", `Cannot ${what}: the registry sent another range than was asked for`);
  }
  return Number(start);
}

/**
 * Returns a retryable error if a response's status indicates an overload or an outage. That includes the
 * non-standard statuses above 511 that CDNs use. `server` names the sender in the error.
 */
function temporaryFailure({ status, headers }: Response, server: string): TransientError | undefined {
  if (status < 500 && status !== 408 && status !== 429) return undefined;
  const afterMs = parseRetryAfter(headers.get("retry-after"), Date.now());
  const hint = status === 429 ? " (too many requests; a login can raise the limit)" : "";
  return new TransientError(`${server} responded with status ${status}${hint}`, { afterMs, isAnswer: true });
}

/**
 * Returns the error for a registry's response with a status other than 200 and 206. `path` is the requested path in the
 * repository. A `reference` without a repository means that the request only checked the credentials. `authorization` is absent if the
 * request had none.
 */
export function refusal(
  response: Response,
  reference: Reference,
  path: string,
  authorization?: Authorization["kind"],
): Error {
  const { status } = response;
  const isLogin = reference.repository === "";
  const what = isLogin
    ? `Cannot log in to registry "${reference.registry}"`
    : `Cannot pull image "${reference.name}"`;
  const temporary = temporaryFailure(response, "the registry");
  if (temporary !== undefined) return temporary;
  if (status === 401 || status === 403) {
    const reason = authorization === undefined
      ? "the registry requires credentials"
      : isLogin || authorization === "password"
      ? "the registry rejected the credentials"
      // Registries do not reveal whether the repository is missing or access is denied.
      : `the repository does not exist, or ${
        authorization === "anonymous" ? "needs a login" : "the credentials give no access to it"
      }`;
    return new RuntimeError("unauthenticated", `${what}: ${reason} (status ${status})`);
  }
  if (status === 404 && !isLogin) {
    return new RuntimeError(
      "not-found",
      `${what}: the registry has no ${
        path.startsWith("manifests/") ? "such image" : path.replace("blobs/", "blob ")
      }`,
    );
  }
  return new RuntimeError("failed", `${what}: the registry responded with status ${status}`);
}
