import { Buffer } from "node:buffer";
import { userInfo } from "node:os";
import { AbortScope } from "../lib/async.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { isObject } from "../lib/json.ts";
import { decodeText } from "../lib/text_files/decode.ts";
import { parseJsonFile } from "../lib/text_files/json.ts";
import { boundedText } from "./body.ts";
import { explanationOf } from "./explanation.ts";

/** Timeout for a Docker credential helper, in milliseconds. */
const HELPER_TIMEOUT_MS = 10_000;
const MAX_HELPER_ANSWER_BYTES = 64 << 10;
const MAX_CONFIG_FILE_BYTES = 1 << 20;

/** Credentials for a registry; an identity token is exchanged for access tokens. */
export type Credentials =
  | { kind: "basic"; username: string; password: string }
  | { kind: "identity-token"; token: string };

/** Returns the credentials for a registry host; `undefined` means anonymous. */
export type CredentialStore = (registry: string, signal?: AbortSignal) => Promise<Credentials | undefined>;

/** A parsed `WWW-Authenticate` challenge (RFC 9110 §11.6.1). */
export interface Challenge {
  scheme: "basic" | "bearer";
  parameters: Record<string, string>;
}

/** Parses a `WWW-Authenticate` header. Returns the supported challenges, bearer first. */
export function parseChallenges(header: string): Challenge[] {
  const challenges: Challenge[] = [];
  // In the header, each authentication scheme is followed by comma-separated name=value parameters. A word
  // without "=" starts the next scheme.
  const token = /([A-Za-z0-9!#$%&'*+.^_`|~-]+)(?:\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,"]+)))?/g;
  let current: Challenge | undefined;
  for (const match of header.matchAll(token)) {
    const [, word, quoted, plain] = match;
    const value = quoted?.replace(/\\(.)/g, "$1") ?? plain;
    if (value !== undefined) {
      if (current) current.parameters[word.toLowerCase()] = value;
      continue;
    }
    const scheme = word.toLowerCase();
    current = scheme === "basic" || scheme === "bearer" ? { scheme, parameters: {} } : undefined;
    if (current) challenges.push(current);
  }
  return challenges.sort((a, b) => (a.scheme === "bearer" ? 0 : 1) - (b.scheme === "bearer" ? 0 : 1));
}

/** Returns the value of an `Authorization: Basic` header. */
export function basicAuthorization(username: string, password: string): string {
  return `Basic ${Buffer.from(`${username}:${password}`, "utf8").toBase64()}`;
}

/** Returns the path of Docker's configuration for this process's user, which contains registry credentials. */
export function dockerConfigFile(): string {
  return `${Deno.env.get("DOCKER_CONFIG") || `${homeDirectory()}/.docker`}/config.json`;
}

/** Returns the home directory of this process's user. systemd sets HOME only for services with `User=`. */
function homeDirectory(): string {
  return Deno.env.get("HOME") || userInfo().homedir;
}

/**
 * Returns a store that reads credentials from Docker's `config.json`. Tries `credHelpers` first, then `credsStore`, then `auths`.
 * Reads the file for each pull, so that a `docker login` takes effect immediately. If the file does not exist, access is anonymous.
 * Error messages contain no secrets.
 */
export function dockerConfigCredentials(configFile: string): CredentialStore {
  return async (registry, signal) => {
    const config = await readConfig(configFile);
    if (config === undefined) return undefined;
    const keys = registry === "docker.io"
      ? ["https://index.docker.io/v1/", "index.docker.io", "docker.io"]
      : [registry, `https://${registry}`, `http://${registry}`];
    const own = keys.find((key) => config.credHelpers?.[key] !== undefined);
    const helper = own === undefined ? config.credsStore : config.credHelpers![own];
    if (helper) {
      const found = await askHelper(helper, { server: own ?? keys[0], signal });
      if (found) return found;
    }
    for (const key of keys) {
      const entry = config.auths?.[key] ?? config.auths?.[`${key}/`];
      const credentials = entry && fromEntry(entry, registry, configFile);
      if (credentials) return credentials;
    }
    return undefined;
  };
}

type AuthEntry = Readonly<Record<string, string>>;

interface DockerConfig {
  /** Credentials by registry, with the fields `auth`, `username`, `password`, `identitytoken`. */
  auths?: Readonly<Record<string, AuthEntry>>;
  credHelpers?: Readonly<Record<string, string>>;
  credsStore?: string;
}

async function readConfig(file: string): Promise<DockerConfig | undefined> {
  const refuse = (reason: string): never => {
    throw cannot(`read registry credentials "${file}"`, "precondition", reason);
  };
  let value: unknown;
  try {
    const { size } = await Deno.stat(file);
    if (size > MAX_CONFIG_FILE_BYTES) return refuse(`it is larger than ${MAX_CONFIG_FILE_BYTES} bytes`);
    value = parseJsonFile(decodeText(await Deno.readFile(file)));
  } catch (cause) {
    if (cause instanceof Deno.errors.NotFound || cause instanceof Deno.errors.NotADirectory) return undefined;
    if (cause instanceof RuntimeError) throw cause;
    throw cannot(`read registry credentials "${file}"`, "precondition", (cause as Error).message, { cause });
  }
  if (!isObject(value)) return refuse("it is not a JSON object");
  const { auths = {}, credHelpers = {}, credsStore } = value;
  if (!isObject(auths) || !Object.values(auths).every(isStringRecord)) {
    return refuse("auths is not in Docker's format");
  }
  if (!isStringRecord(credHelpers)) return refuse("credHelpers is not in Docker's format");
  if (credsStore !== undefined && typeof credsStore !== "string") return refuse("credsStore is not a string");
  return { auths: auths as Record<string, AuthEntry>, credHelpers, credsStore };
}

function isStringRecord(value: unknown): value is Record<string, string> {
  return isObject(value) && Object.values(value).every((item) => typeof item === "string");
}

function fromEntry(
  entry: AuthEntry,
  registry: string,
  file: string,
): Credentials | undefined {
  if (entry.identitytoken) return { kind: "identity-token", token: entry.identitytoken };
  if (entry.username) return { kind: "basic", username: entry.username, password: entry.password ?? "" };
  if (!entry.auth) return undefined;
  const decoded = Buffer.from(entry.auth, "base64").toString("utf8").replace(/\0+$/, "");
  const colon = decoded.indexOf(":");
  if (colon < 1) {
    const reason = "auth is not base64 of user:password";
    throw cannot(`use the credentials for "${registry}" in "${file}"`, "precondition", reason);
  }
  return { kind: "basic", username: decoded.slice(0, colon), password: decoded.slice(colon + 1) };
}

/** Runs `docker-credential-<helper> get` (docker/docker-credential-helpers protocol). */
async function askHelper(
  helper: string,
  options: { server: string; signal?: AbortSignal },
): Promise<Credentials | undefined> {
  const { server, signal } = options;
  const refuse = (reason: string, cause?: unknown): never => {
    throw cannot(`ask credential helper "${helper}"`, "precondition", reason, { cause });
  };
  if (!/^[A-Za-z0-9_-]+$/.test(helper)) return refuse("its name may contain only letters, digits, _ and -");
  const program = `docker-credential-${helper}`;
  using deadline = new AbortScope([], { timeoutMs: HELPER_TIMEOUT_MS });
  const ending = signal ? AbortSignal.any([signal, deadline.signal]) : deadline.signal;
  try {
    const child = new Deno.Command(program, {
      args: ["get"],
      env: { HOME: homeDirectory() },
      stdin: "piped",
      stdout: "piped",
      stderr: "null",
      signal: ending,
    }).spawn();
    const writer = child.stdin.getWriter();
    // Ignore write errors. A credential helper may exit without reading its input, and its output is still
    // valid.
    await writer.write(new TextEncoder().encode(server)).then(() => writer.close()).catch(() => undefined);
    // A killed helper's child processes may keep its output open, so reading is aborted too.
    const output = child.stdout.pipeThrough(new TransformStream(), { signal: ending });
    const [text, { code }] = await Promise.all([
      boundedText(new Response(output), MAX_HELPER_ANSWER_BYTES).catch((error) => {
        if (ending.aborted) return "";
        throw error;
      }),
      child.status,
    ]);
    if (signal?.aborted) throw cannot(`ask credential helper "${helper}"`, "canceled", "canceled");
    if (deadline.signal.aborted) return refuse(`no response within ${HELPER_TIMEOUT_MS} ms`);
    if (code !== 0) {
      return /credentials not found/i.test(text) ? undefined : refuse(`exit code ${code}`);
    }
    const { Username, Secret } = JSON.parse(text) as { Username?: unknown; Secret?: unknown };
    if (typeof Username !== "string" || typeof Secret !== "string") {
      return refuse("its output has no Username and Secret");
    }
    // Some helpers, such as pass, respond with empty fields if they have no login.
    if (Secret === "") return undefined;
    return Username === "<token>"
      ? { kind: "identity-token", token: Secret }
      : { kind: "basic", username: Username, password: Secret };
  } catch (cause) {
    if (cause instanceof RuntimeError) throw cause;
    if (cause instanceof Deno.errors.NotFound) return refuse(`${program} is not on PATH`, cause);
    if (cause instanceof SyntaxError) return refuse("its output is not JSON");
    return refuse((cause as Error).message, cause);
  }
}

const MAX_TOKEN_RESPONSE_BYTES = 1 << 20;
/** Default lifetime of a token, milliseconds (distribution spec, token authentication). */
const DEFAULT_LIFETIME_MS = 60_000;
/** Safety margin, in milliseconds. A token is replaced this long before it expires, so that it does not expire in flight. */
const EXPIRY_MARGIN_MS = 10_000;

/** The value of an `Authorization` header, and the time at which that value expires. */
export interface Authorization {
  value: string;
  expiresAtMs: number;
  /**
   * How the header authenticates: "password" contains the password itself, "token" is a token that was issued
   * for credentials, and "anonymous" is a token that was issued without credentials.
   */
  kind: "password" | "token" | "anonymous";
}

/** Sends an HTTP request to the token server for {@linkcode answerChallenge}. */
export type TokenFetch = (
  url: URL,
  init: { method?: "POST"; headers: Record<string, string>; body?: string },
) => Promise<Response>;

/**
 * Returns the `Authorization` header that answers a registry's challenge. For the scheme `basic`, the header contains the
 * credentials. For `bearer`, it contains a pull token from the token server. If the credentials are an identity token, the pull
 * token is requested with an OAuth2 refresh. Throws `unauthenticated` if the challenge requires other credentials, or if the token
 * server rejects them.
 */
export async function answerChallenge(
  challenge: Challenge,
  context: {
    registry: string;
    /** Repository to pull from; empty to authenticate for the registry as a whole. */
    repository: string;
    credentials: Credentials | undefined;
    nowMs: number;
    fetch: TokenFetch;
    signal?: AbortSignal;
  },
): Promise<Authorization> {
  const { registry, credentials, nowMs } = context;
  if (challenge.scheme === "basic") {
    if (credentials?.kind !== "basic") {
      throw cannot(`use registry "${registry}"`, "unauthenticated", "it requires a user name and password");
    }
    const value = basicAuthorization(credentials.username, credentials.password);
    return { value, expiresAtMs: Infinity, kind: "password" };
  }
  const { realm, service } = challenge.parameters;
  // A login requests no scope. The scope in the registry's challenge may be just an example that names a
  // nonexistent repository.
  const scope = context.repository === ""
    ? ""
    : challenge.parameters.scope || `repository:${context.repository}:pull`;
  const url = parseRealm(realm, registry);
  const response = credentials?.kind === "identity-token"
    ? await context.fetch(url, {
      method: "POST",
      headers: { "content-type": "application/x-www-form-urlencoded" },
      body: new URLSearchParams({
        grant_type: "refresh_token",
        refresh_token: credentials.token,
        client_id: "hypercore",
        ...(scope ? { scope } : {}),
        ...(service ? { service } : {}),
      }).toString(),
    })
    : await context.fetch(withQuery(url, { service, scope }), {
      headers: credentials === undefined
        ? {}
        : { authorization: basicAuthorization(credentials.username, credentials.password) },
    });
  const kind = credentials === undefined ? "anonymous" : "token";
  return await readToken(response, { registry, nowMs, realmHost: url.host, kind });
}

async function readToken(
  response: Response,
  context: { registry: string; realmHost: string; nowMs: number; kind: "token" | "anonymous" },
): Promise<Authorization> {
  const refuse = (reason: string, code: "unauthenticated" | "unavailable"): never => {
    throw cannot(`get a token for registry "${context.registry}" from "${context.realmHost}"`, code, reason);
  };
  if (response.status === 401 || response.status === 403) {
    const reason = context.kind === "anonymous"
      ? "the repository does not exist, or needs a login"
      : "the credentials were rejected";
    return refuse(`${reason} (status ${response.status}${await explanationOf(response)})`, "unauthenticated");
  }
  if (response.status !== 200) {
    return refuse(`status ${response.status}${await explanationOf(response)}`, "unavailable");
  }
  const text = await boundedText(response, MAX_TOKEN_RESPONSE_BYTES);
  let body: Record<string, unknown> | null;
  try {
    body = JSON.parse(text) as Record<string, unknown> | null;
  } catch {
    // The body may contain a token, so it is not quoted.
    return refuse("the response is not JSON", "unavailable");
  }
  const token = body?.token || body?.access_token;
  if (typeof token !== "string" || !/^[\x21-\x7e]+$/.test(token)) {
    return refuse("the response contains no token", "unavailable");
  }
  // Many servers omit `expires_in` or send zero. The time of issue is ignored, because clocks differ.
  const lifetimeMs = Number(body?.expires_in) * 1000;
  return {
    kind: context.kind,
    value: `Bearer ${token}`,
    expiresAtMs: context.nowMs +
      Math.max(0, (lifetimeMs > 0 ? lifetimeMs : DEFAULT_LIFETIME_MS) - EXPIRY_MARGIN_MS),
  };
}

function parseRealm(realm: string | undefined, registry: string): URL {
  try {
    return new URL(realm ?? "");
  } catch (cause) {
    throw cannot(`use registry "${registry}"`, "unavailable", "its token realm is not a URL", { cause });
  }
}

function withQuery(url: URL, query: Record<string, string | undefined>): URL {
  const result = new URL(url);
  for (const [name, value] of Object.entries(query)) {
    if (value) result.searchParams.set(name, value);
  }
  return result;
}
