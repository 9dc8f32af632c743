import { sleep, untilAborted } from "../lib/async.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { answerChallenge, type Authorization, type CredentialStore, parseChallenges } from "./auth.ts";
import { bufferFor } from "./blocks.ts";
import { boundedBytes, decoded } from "./body.ts";
import {
  type ConnectionOptions,
  RegistryConnections,
  type RegistryRequest,
  TlsError,
} from "./connections.ts";
import {
  type Endpoint,
  type EndpointOptions,
  endpointsOf,
  repositoriesUrl,
  requireAllowedTarget,
  requirePublicTarget,
} from "./endpoints.ts";
import { isRejection, type Login, type SharedLogins, withLogin } from "./logins.ts";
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
import { refusal, temporaryFailure } from "./refusals.ts";
import {
  MAX_BLOB_ATTEMPTS,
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
/** Maximum number of times that a request is repeated with other tokens: twice for each server on its way. */
const MAX_AUTHENTICATIONS = 2 * (MAX_REDIRECTS + 1);
const MANIFEST_HEADERS = { accept: [...INDEX_TYPES, ...MANIFEST_TYPES].join(", ") };
/** Maximum size of a token server's response, in bytes. */
const MAX_TOKEN_BYTES = 1 << 20;
/** Maximum number of cached tokens. There is one token per repository and server; when the cache is full, the oldest token is evicted. */
export const MAX_CACHED_TOKENS = 256;

export interface RegistryClientOptions extends EndpointOptions, ConnectionOptions {
  /** The node's own logins. */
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

export interface BlobOptions {
  endpoint: Endpoint;
  offset: number;
  /** Whether each chunk needs to be valid only until the next one is requested, which saves CPU time. */
  reusesMemory?: boolean;
  signal?: AbortSignal;
}

/** A GET or HEAD request for a path of a repository. */
interface RepositoryRequest {
  reference: Reference;
  endpoint: Endpoint;
  path: string;
  method?: string;
  headers: Record<string, string>;
  signal?: AbortSignal;
}

type Outgoing = Omit<RegistryRequest, "signal"> & { signal?: AbortSignal };

/**
 * Client for pulling images according to the OCI distribution spec. Requests uncompressed responses, because digests refer to the
 * original bytes. Follows redirects itself, so that it does not send credentials to other servers. Has a stall timeout, but no
 * total timeout.
 */
export class RegistryClient implements Disposable {
  #options: RegistryClientOptions;
  #shared?: SharedLogins;
  readonly #connections: RegistryConnections;
  readonly #tokens = new Map<string, Authorization & Pick<Login, "isFallback">>();
  readonly #stallTimeoutMs: number;
  readonly #wait: Wait;

  constructor(options: RegistryClientOptions) {
    this.#options = options;
    this.#connections = new RegistryConnections(options);
    this.#stallTimeoutMs = options.stallTimeoutMs ?? STALL_TIMEOUT_MS;
    this.#wait = options.wait ?? sleep;
  }

  /** Sets the registry mirrors that all later requests use. */
  useMirrors(mirrors: RegistryClientOptions["mirrors"]): void {
    this.#options = { ...this.#options, mirrors };
  }

  /** Sets the cluster's logins, which take precedence over the node's own. */
  shareLogins(logins: SharedLogins): void {
    this.#shared = logins;
  }

  [Symbol.dispose](): void {
    this.#connections[Symbol.dispose]();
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
        if (signal?.aborted || speaksOnlyTls(endpoint, error)) throw error;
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
          if (speaksOnlyTls(endpoint, error)) break;
          continue;
        }
        // The registry may just not support HEAD. If the error has another cause, the GET below reports it.
      }
      return (await this.manifest(reference, target, { signal })).digest;
    }
    const reason = `${silence?.message}`;
    throw cannot(`reach registry "${reference.registry}"`, "unavailable", reason, { cause: silence });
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
            throw cannot(what, "failed", `the manifest's digest is ${digest}, not ${expected}`);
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
        if (signal?.aborted || speaksOnlyTls(endpoint, error)) throw error;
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
    options: BlobOptions,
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
    options: BlobOptions,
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
        const chunks = options.reusesMemory ? exchange.blocks(bufferFor(descriptor.size)) : exchange.chunks();
        for await (const chunk of chunks) {
          const rest = skip >= chunk.length ? undefined : skip > 0 ? chunk.subarray(skip) : chunk;
          skip = Math.max(0, skip - chunk.length);
          if (rest === undefined) continue;
          if (position + rest.length > descriptor.size) {
            throw cannot(what, "failed", `it is larger than the ${descriptor.size} bytes announced`);
          }
          position += rest.length;
          failures = 0;
          yield rest;
        }
        if (position < descriptor.size) throw new TransientError("the connection ended early");
      } catch (error) {
        if (!(error instanceof TransientError)) throw error;
        if (++failures >= MAX_BLOB_ATTEMPTS) {
          throw cannot(what, "unavailable", error.message, { cause: error });
        }
        await this.#wait(retryDelayMs(failures, Math.random(), error.afterMs), signal);
      }
    }
  }

  /**
   * Sends a GET or HEAD request for a path of the repository. Authenticates, follows redirects, and throws for every
   * status except 200 and 206.
   */
  #get(
    reference: Reference,
    endpoint: Endpoint,
    path: string,
    options: Pick<RepositoryRequest, "method" | "headers" | "signal">,
  ): Promise<Exchange> {
    return withLogin((login) => this.#getAs(login, { reference, endpoint, path, ...options }), {
      reference,
      host: endpoint.credentialsHost,
      shared: this.#shared,
      own: this.#options.credentials,
      signal: options.signal,
    });
  }

  /** Like `#get`, with one login. Each server that the request is redirected to gets only the token that was issued for it. */
  async #getAs(login: Login, request: RepositoryRequest): Promise<Exchange> {
    const { reference, endpoint, path, method, headers, signal } = request;
    const base = repositoriesUrl(endpoint);
    const url = new URL(reference.repository === "" ? base : `${base}${reference.repository}/${path}`);
    const keyOf = ({ origin }: URL) => `${endpoint.baseUrl}/${reference.repository} ${origin}`;
    // Expiry is checked only for cached tokens. A newly issued token is always used, because some registries
    // issue tokens with a very short lifetime.
    const fresh = new Map<string, Authorization>();
    const authorize = (url: URL) =>
      fresh.get(keyOf(url)) ?? (login.isFallback ? undefined : this.#cachedToken(keyOf(url), reference));
    for (let round = 0;; round++) {
      const exchange = await this.#follow(url, {
        registry: endpoint.credentialsHost,
        method,
        headers,
        signal,
      }, authorize);
      const { response, response: { status }, authorization } = exchange;
      if (status === 200 || status === 206) return exchange;
      using _ = exchange;
      const key = keyOf(exchange.url);
      const mayRepeat = !fresh.has(key) && round < MAX_AUTHENTICATIONS;
      if (authorization !== undefined && mayRepeat && (status === 400 || status === 403)) {
        // Some registries respond with 400 or 403 instead of 401 to a token that expired early.
        this.#tokens.delete(key);
        continue;
      }
      // After "429 Too Many Requests", drop the cached token so that the retry authenticates again. A user
      // may have logged in meanwhile to get a higher rate limit.
      if (status === 401 || status === 403 || status === 429) this.#tokens.delete(key);
      // A login is for the registry that the image names. The target of a redirect gets neither that login nor
      // its own, or any registry could hand out the private images of all others.
      const isRedirected = exchange.url.origin !== url.origin;
      try {
        if (status !== 401 || !mayRepeat || isRedirected && reference.repository === "") {
          throw await exchange.guard(
            refusal(response, { reference, path, authorization: authorization?.kind }),
          );
        }
        const token = await this.#authenticate(exchange, {
          ...request,
          login: isRedirected ? undefined : login,
        });
        fresh.set(key, token);
        if (this.#tokens.size >= MAX_CACHED_TOKENS) this.#tokens.delete(this.#tokens.keys().next().value!);
        this.#tokens.set(key, { ...token, isFallback: login.isFallback });
      } catch (error) {
        throw isRedirected && isRejection(error)
          ? redirectRejected(error, { reference, host: exchange.url.host })
          : error;
      }
    }
  }

  #cachedToken(key: string, reference: Reference): Authorization | undefined {
    const token = this.#tokens.get(key);
    if (token === undefined || token.expiresAtMs <= Date.now()) return undefined;
    return token.isFallback && !this.#shared?.allowsFallback(reference) ? undefined : token;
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

  /** Answers the challenge of a response. Without `login`, the server is the target of a redirect, and is asked anonymously. */
  async #authenticate(
    { response, url: challenger }: Exchange,
    { reference, endpoint, login, signal }: RepositoryRequest & { login?: Login },
  ): Promise<Authorization> {
    const registry = login === undefined ? challenger.host : endpoint.credentialsHost;
    // A redirect can lead to a repository with another name.
    const redirected = login === undefined
      ? /^\/v2\/(.+)\/\w+\/[^/]+$/.exec(challenger.pathname)?.[1]
      : undefined;
    const challenge = parseChallenges(response.headers.get("www-authenticate") ?? "")[0];
    if (challenge === undefined) {
      const reason = "it offers no supported authentication scheme";
      throw cannot(`use registry "${registry}"`, "unauthenticated", reason);
    }
    return await answerChallenge(challenge, {
      registry,
      repository: redirected ?? reference.repository,
      credentials: await login?.credentials(),
      nowMs: Date.now(),
      signal,
      fetch: async (url, init) => {
        await this.#requireAllowed(challenger, url, { what: "names a token service at", signal });
        const outgoing = { ...init, registry: endpoint.credentialsHost, signal };
        const exchange = init.method === "POST"
          ? await this.#send(url, outgoing)
          : await this.#follow(url, outgoing);
        // Close the HTTP request when this function returns. The response's body has been read completely by
        // then.
        using _ = exchange;
        const temporary = await exchange.guard(temporaryFailure(exchange.response, "the token service"));
        if (temporary !== undefined) throw temporary;
        const bytes = decoded(
          await exchange.guard(boundedBytes(exchange.response, MAX_TOKEN_BYTES, "the token")),
          { coding: exchange.response.headers.get("content-encoding"), maxBytes: MAX_TOKEN_BYTES },
        );
        return new Response(new Uint8Array(bytes), { status: exchange.response.status });
      },
    });
  }

  /**
   * Sends a request, and follows its redirects. An `authorization` among the headers stays with the first origin.
   * `authorize` returns the token for each URL on the way.
   */
  async #follow(
    start: URL,
    init: Outgoing,
    authorize?: (url: URL) => Authorization | undefined,
  ): Promise<Exchange> {
    let url = start;
    let headers = init.headers;
    for (let hops = 0;; hops++) {
      const token = authorize?.(url);
      const exchange = await this.#send(url, {
        ...init,
        headers: { ...headers, ...token && { authorization: token.value } },
      });
      exchange.authorization = token;
      const location = exchange.response.headers.get("location");
      if (![301, 302, 303, 307, 308].includes(exchange.response.status) || location === null) return exchange;
      using _ = exchange;
      const next = URL.parse(location, url);
      if (next === null) {
        const reason = "it redirects to something that is not a URL";
        throw cannot(`reach registry "${start.host}"`, "failed", reason);
      }
      if (hops >= MAX_REDIRECTS) {
        throw cannot(`reach registry "${start.host}"`, "failed", `more than ${MAX_REDIRECTS} redirects`);
      }
      await this.#requireAllowed(url, next, { what: "redirects to", signal: init.signal });
      if (next.origin !== url.origin) {
        const { authorization: _secret, ...others } = headers;
        headers = others;
      }
      url = next;
    }
  }

  async #send(url: URL, init: Outgoing): Promise<Exchange> {
    const exchange = new Exchange(this.#stallTimeoutMs, init.signal);
    try {
      // Prevents compressed responses. Deno would decompress them, but digests refer to the original bytes.
      const headers = { ...init.headers, "accept-encoding": "identity", "user-agent": "hypercore" };
      exchange.url = url;
      exchange.response = await exchange.guard(
        this.#connections.send(url, { ...init, headers, signal: exchange.signal }),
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
 * Reports whether an error of an HTTPS endpoint shows that plain HTTP need not be tried, because the same port
 * speaks TLS. A host without a port has two ports, of which only the plain one may be the registry.
 */
function speaksOnlyTls({ baseUrl, hasPlainAlternative }: Endpoint, error: unknown): boolean {
  if (!hasPlainAlternative || !/:\d+$/.test(baseUrl)) return false;
  const reason = error instanceof RuntimeError && error.cause instanceof TransientError ? error.cause : error;
  return !(reason instanceof TransientError) || reason.isAnswer || reason instanceof TlsError;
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
  url!: URL;
  /** The token that the request was sent with. */
  authorization?: Authorization;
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

  /** Like {@linkcode chunks}, but reads each chunk into the memory of `buffer`, if the body is a byte stream. */
  async *blocks(buffer: Uint8Array<ArrayBuffer>): AsyncIterable<Uint8Array> {
    let reader: ReadableStreamBYOBReader;
    try {
      reader = this.response.body!.getReader({ mode: "byob" });
    } catch {
      return yield* this.chunks();
    }
    for (let free = buffer;;) {
      const { value, done } = await this.guard(reader.read(free));
      if (done) return;
      yield value;
      free = new Uint8Array(value.buffer);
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
    throw cannot(what, "failed", "the registry sent another range than was asked for");
  }
  return Number(start);
}

/** Returns the error for a request that the target of a redirect has rejected. No login could change that. */
function redirectRejected(
  cause: RuntimeError,
  { reference, host }: { reference: Reference; host: string },
): RuntimeError {
  const remedy =
    "Logins do not follow redirects, so use that host in the name of a private image, and log in to that host";
  const reason = `${cause.reason}. Registry "${reference.registry}" redirects to "${host}". ${remedy}`;
  return new RuntimeError("precondition", reason, { action: cause.action, cause });
}
