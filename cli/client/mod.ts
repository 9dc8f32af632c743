/**
 * The client of an agent's API: address, token, TLS, timeouts, and the messages for failed calls.
 * A command calls a method as `api.client(Service).method(request)`; the agent implements the same generated `Service`.
 * failover.ts chooses the node of a context. names.ts resolves the names of applications and workloads. ssh_api.ts reaches an agent through ssh.
 */

import { X509Certificate } from "node:crypto";
import type { ClientHttp2Stream } from "node:http2";
import type { DescService } from "@bufbuild/protobuf";
import {
  type Client,
  Code,
  ConnectError,
  createClient,
  type Interceptor,
  type Transport,
} from "@connectrpc/connect";
import { API_CERT_FILE, pinOf } from "../../agent/api/tls/key_pin.ts";
import { parseToken } from "../../agent/api/tokens/token_text.ts";
import { WARNING_HEADER } from "../../agent/rpc/warning_header.ts";
import { bareHost, formatHostPort, isLoopback } from "../../runtime/lib/hosts.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { bareToken, normalizePem } from "../../runtime/lib/text_files/credentials.ts";
import { CommandError, exitCode, UsageError } from "../exit.ts";
import { EMPTY_TOKEN, hasEmptyToken } from "./empty_token.ts";
import { describeTarget, Failover, NoNodeError } from "./failover.ts";
import type { Http2Api } from "./http2_api.ts";
import { TlsRequiredError } from "./http2_exchange.ts";
import { checkLocalServer } from "./local_server.ts";
import { localTransport } from "./local_transport.ts";
import type { ServerAddress } from "../port_owners.ts";
import type { Interrupt } from "../interrupt.ts";
import type { Io } from "../io.ts";
import { type ClientOptions, DEFAULT_API } from "../options/mod.ts";
import { parseHostPort } from "../parse/host_port.ts";
import { parseSshDestination, type SshDestination } from "../parse/ssh_destination.ts";
import { printable } from "../output/mod.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { formOf, tagOf } from "../../runtime/lib/error_tags.ts";

/** Name of the API token file in the agent's data directory. */
export const TOKEN_FILE = "token";
/** Default timeout of a unary API call, in milliseconds. */
export const CALL_TIMEOUT_MS = 60_000;

/** Maximum length of an agent's error message in the output. */
const MAX_MESSAGE = 4_000;

/** Client for the API of an agent. */
export interface Api {
  /**
   * Returns a client for a gRPC service of the agent. The service definition is a parameter, so that each command loads only the
   * definitions that it uses. Unary calls without `timeoutMs` time out after {@linkcode CALL_TIMEOUT_MS}.
   */
  client<Service extends DescService>(service: Service): Client<Service>;
  /**
   * Opens an HTTP/2 stream for the gRPC method at `path`, authenticated with the API token. The caller encodes and decodes the
   * messages.
   */
  forward(path: string, headers: Record<string, string>): Promise<ClientHttp2Stream>;
  /**
   * Returns an error handler for a failed call, which throws the matching {@linkcode apiError}. `action` is
   * the message's prefix, such as `Cannot list images`. Pass `interrupt` if the call uses that interrupt's
   * signal.
   */
  failure(action: string, interrupt?: Interrupt): (error: unknown) => never;
  /** Address of the agent. It changes when a context fails over. */
  readonly address: string;
  /** Set if the address comes from a saved context: the context, and a description of the node for error messages. */
  readonly context?: ClientOptions["usedContext"] & { node: string };
  /** Whether the agent is on another machine, and is called without TLS or ssh. */
  readonly isUnencrypted?: boolean;
  /** Whether the user has given a token, so that the data directory's token is not used. */
  readonly hasGivenToken?: boolean;
}

/**
 * Returns a client for the API of the agent that the options select. The connection is opened by the first call. Throws
 * {@linkcode UsageError} for invalid options.
 */
export function connectApi(options: ClientOptions, io: Io): Api {
  const destination = sshDestination(options);
  const { http2, local, authorization, address, failover, isUnencrypted } = destination === undefined
    ? directRoute(options, io)
    : sshRoute(destination, { token: options.token, io });
  const transport: Transport = {
    unary: async (method, signal, timeoutMs = CALL_TIMEOUT_MS, ...rest) =>
      await (local ?? (await http2()).transport).unary(method, signal, timeoutMs, ...rest),
    stream: async (...call) => await (local ?? (await http2()).transport).stream(...call),
  };
  const api: Api = {
    client: (service) => createClient(service, transport),
    forward: async (path, headers) => (await http2()).request(path, { ...headers, ...authorization?.() }),
    failure: (action, interrupt) => (error) => {
      const failed = () => apiError(action, api, error);
      throw interrupt?.error(action, failed) ?? failed();
    },
    isUnencrypted,
    hasGivenToken: options.token !== undefined,
    get address() {
      return failover?.current.url.host ?? address;
    },
    get context() {
      const node = failover ? describeTarget(failover.current) : address;
      return options.usedContext && { ...options.usedContext, node };
    },
  };
  return api;
}

/** The transports for connecting to an agent, directly or through ssh. */
interface Route extends Pick<Api, "address" | "isUnencrypted"> {
  /** Returns the HTTP/2 connection to the agent, which supports every kind of API call. */
  http2(): Promise<Http2Api>;
  /** A transport whose code loads faster. Set only if the agent is on this machine and uses no TLS. */
  local?: Transport;
  /** Returns the headers with the API token; absent if the connection adds them. */
  authorization?(): Record<string, string>;
  failover?: Failover;
}

function directRoute(options: ClientOptions, io: Io): Route {
  const { url, isLocal, trust, authorization, ...endpoint } = apiEndpoint(options, io);
  // The data directory's token is protected by the agent's lock instead.
  const checkServer = options.token === undefined ? undefined : endpoint.checkServer;
  const onWarning = warningPrinter(io);
  const interceptors = [passWarnings(onWarning), addHeaders(authorization)];
  const failover = isLocal ? undefined : failoverOf(url, { options, io });
  const http2Options = { ...trust, interceptors, checkServer, failover, onConnect: io.onConnect };
  let opened: Promise<Http2Api> | undefined;
  const http2 = () =>
    opened ??= import("./http2_api.ts").then(({ openHttp2Api }) =>
      openHttp2Api(url, { ...http2Options, env: isLocal ? {} : io.environment() })
    );
  const local = isLocal && url.protocol === "http:"
    ? localTransport(url, {
      authorization,
      checkServer,
      onWarning,
      onConnect: io.onConnect,
    })
    : undefined;
  const isUnencrypted = !isLocal && url.protocol === "http:";
  return { http2, local, authorization, address: url.host, failover, isUnencrypted };
}

/**
 * Returns the failover of a context that uses TLS and a token from `token create`. The token in a node's data
 * directory is valid only on that node.
 */
function failoverOf(url: URL, { options, io }: { options: ClientOptions; io: Io }): Failover | undefined {
  const { usedContext, api, apiPin, token = "" } = options;
  const tokenPin = parseToken(token)?.pin;
  if (usedContext === undefined || url.protocol !== "https:" || tokenPin === undefined) return undefined;
  // Commands that call this machine's agent also use this machine's files and its Docker.
  const needsOwnNode = usedContext.needsOwnNode ||
    Deno.networkInterfaces().some(({ address }) => address === bareHost(url));
  const context = { name: usedContext.name, api, token };
  return new Failover(url, { context, pin: apiPin ?? tokenPin, needsOwnNode, io });
}

function sshRoute(destination: SshDestination, { token, io }: { token?: string; io: Io }): Route {
  const options = { token, io, interceptors: [passWarnings(warningPrinter(io))] };
  return {
    http2: async () => (await import("./ssh_api.ts")).openSshApi(destination, options),
    address: `ssh://${destination.login}`,
  };
}

/**
 * Returns the URL of an agent's API, what verifies its certificate (`trust`) or, on loopback without TLS, the owner of its port
 * (`checkServer`), and a function for the headers with the token. Throws {@linkcode UsageError} for invalid options.
 */
export function apiEndpoint(options: ClientOptions, io: Io) {
  const url = apiUrl(options);
  const isLocal = isLoopback(bareHost(url));
  const token = options.token ?? (isLocal ? tokenFromFile(options.dataDir, io) : undefined);
  if (!token && hasEmptyToken(io)) throw new UsageError(EMPTY_TOKEN);
  const ownPin = options.apiPin ?? (isLocal ? localPin(options.dataDir, io) : undefined);
  const pin = ownPin ?? parseToken(token ?? "")?.pin;
  // Never send a token unencrypted to another machine. A local agent may listen only on loopback, where it
  // uses no TLS.
  const hasTls = ownPin !== undefined || (token !== undefined && !isLocal);
  if (hasTls && !namesScheme(options)) url.protocol = "https:";
  const usesPin = pin !== undefined && options.apiCa === undefined && url.protocol === "https:";
  // Without TLS, send the token from the token file only while the agent holds its lock on that file. The
  // lock shows that the agent is running, so no other program can be listening on its port. Each call checks
  // again, because it may open a new connection.
  const needsLock = options.token === undefined && url.protocol === "http:";
  const authorization = (): Record<string, string> =>
    token === undefined || (needsLock && !io.isLocked(`${options.dataDir}/${TOKEN_FILE}`))
      ? {}
      : { authorization: `Bearer ${token}` };
  const ca = options.apiCa === undefined ? undefined : readCa(options.apiCa, io);
  const checkServer = isLocal && url.protocol === "http:"
    ? (server: ServerAddress) => checkLocalServer(server, io)
    : undefined;
  return { url, isLocal, trust: { pin: usesPin ? pin : undefined, ca }, authorization, checkServer };
}

/**
 * Returns the ssh destination of `--api ssh://…`, or undefined for other addresses. Throws {@linkcode
 * UsageError} if it is malformed.
 */
export function sshDestination({ api }: Pick<ClientOptions, "api">): SshDestination | undefined {
  if (!api?.startsWith("ssh://")) return undefined;
  try {
    return parseSshDestination(api);
  } catch (cause) {
    throw new UsageError(`--api: ${(cause as Error).message}`, { cause });
  }
}

/** Returns the URL of the agent's API. Replaces a wildcard address such as `0.0.0.0` by the loopback address. */
export function apiUrl(options: Pick<ClientOptions, "api" | "grpcBindAddr">): URL {
  if (options.api !== undefined && namesScheme(options)) {
    if (!URL.canParse(options.api)) throw new UsageError(`--api: "${printable(options.api)}" is not a URL`);
    const url = new URL(options.api);
    if (url.protocol !== "http:" && url.protocol !== "https:") {
      throw new UsageError(`--api: "${printable(options.api)}" is not an http, https or ssh URL`);
    }
    if (url.pathname !== "/" || url.search !== "" || url.username !== "") {
      throw new UsageError(`--api: "${printable(options.api)}" must have only a scheme, host and port`);
    }
    return url;
  }
  try {
    const { host, port } = parseHostPort(options.api ?? options.grpcBindAddr ?? DEFAULT_API);
    const reachable = host === "0.0.0.0" ? "127.0.0.1" : host === "::" ? "::1" : host;
    return new URL(`http://${formatHostPort({ host: reachable, port })}`);
  } catch (error) {
    throw new UsageError(`--api: ${(error as Error).message}`, { cause: error });
  }
}

function namesScheme({ api }: Pick<ClientOptions, "api">): boolean {
  return api?.includes("://") === true;
}

/**
 * Converts the error of a call to the agent into a {@linkcode CommandError} with a one-line message and an exit code.
 */
export function apiError(
  action: string,
  api: Api,
  error: unknown,
  code: number = exitCode.failed,
): CommandError {
  if (error instanceof CommandError) return error;
  const failure = ConnectError.from(error);
  const staysOnNode = api.context?.needsOwnNode && isConnectionError(failure);
  const isWhole = hasWholeMessage(failure);
  const reason = (isWhole ? printable(failure.rawMessage, MAX_MESSAGE) : callReason(failure, api)) +
    (staysOnNode ? "; this command concerns that node, so no other was tried" : "");
  return new CommandError(reason, code, { subject: isWhole ? undefined : action, cause: error });
}

/** Reports whether the message of a failed call names the failed action, and is shown as it is. */
function hasWholeMessage(error: ConnectError): boolean {
  const { cause, code } = error;
  if (cause instanceof CommandError || cause instanceof RuntimeError && cause.isWhole) return true;
  // The agent's message for a rejected token does not say how to pass one, unless a running call has lost its access.
  return code === Code.Unauthenticated ? tagOf(error) === "access-lost" : formOf(error) === "whole";
}

/** Reports whether an error arose on this side of the connection. The agent's own errors arrive without a cause. */
function isConnectionError({ cause, code }: ConnectError): boolean {
  return cause !== undefined && code !== Code.Canceled;
}

function callReason(error: ConnectError, api: Api): string {
  const text = printable(error.rawMessage, MAX_MESSAGE);
  // Show the agent's own message as it is: "connection refused" in it is about another server, such as a
  // registry.
  if (formOf(error) === "reason") return text;
  const { address, context } = api;
  const place = context === undefined ? address : `${context.node} of context "${context.name}"`;
  /** Returns how to give other flags. A context has to be saved again. */
  const pass = (flags: string): string =>
    context === undefined
      ? flags
      : `"${commandLine`hypercore context add ${context.name}`}" again with ${flags}`;
  if (error.cause instanceof NoNodeError) {
    return `no node of context "${context?.name}" can be reached:${error.cause.message}`;
  }
  if (/ECONNREFUSED|connection refused/i.test(text)) {
    return context === undefined
      ? `no agent answers at ${place}; start one with "hypercore agent" or name another with --api`
      : `no agent answers at ${place}; start the agent, or run ${pass("another --api")}`;
  }
  if (/ENOTFOUND|EAI_AGAIN|failed to lookup/i.test(text)) {
    return `the host name of ${place} cannot be resolved`;
  }
  if (
    /ECONNRESET|EPIPE|socket hang up|ended by the other|closed|GOAWAY|missing trailer/i.test(text) &&
    error.code !== Code.InvalidArgument
  ) {
    const check =
      `; check the port and the scheme, which is https:// for an API that other machines can reach`;
    return `the connection to ${place} broke: ${text}${api.isUnencrypted ? check : ""}`;
  }
  if (error.cause instanceof TlsRequiredError) {
    const flags = `${commandLine`--api https://${address}`} and --token`;
    return `${place} accepts only TLS: use ${context === undefined ? "sudo, or " : ""}${pass(flags)}`;
  }
  if (/wrong version number/i.test(text)) {
    return `${place} does not use TLS; ${
      pass(commandLine`--api http://${address}`)
    } sends the token unencrypted`;
  }
  if (/NoApplicationProtocol|no application protocol/i.test(text)) {
    return `${place} is not the gRPC port of an agent (8000 by default); use ${pass("another --api")}`;
  }
  if (/self-signed certificate|unable to verify/i.test(text)) {
    return `the certificate of ${place} is not trusted; give --api-pin, which "hypercore node info" prints there, ` +
      "or --api-ca";
  }
  switch (error.code) {
    case Code.Unauthenticated:
      if (context === undefined && api.hasGivenToken) {
        return `${place} requires a valid token, and rejects the one in --token or HYPERCORE_TOKEN; ` +
          "if it has expired or was removed, ask an administrator for a new one";
      }
      return context === undefined
        ? `${place} requires a valid token; pass --token, set HYPERCORE_TOKEN, or use sudo on that machine`
        : `${place} requires a valid token; run ${pass("a valid --token")}`;
    case Code.Unimplemented:
      return `the agent at ${place} does not offer this call (another version?)`;
    case Code.DeadlineExceeded:
      return `${place} did not answer in time`;
    default:
      if (text === "") return `${place} answered "${Code[error.code]}"`;
      return context !== undefined && isConnectionError(error) ? `${place}: ${text}` : text;
  }
}

/** Returns a function that prints each distinct warning of the agent once. */
function warningPrinter(io: Io): (warning: string) => Promise<void> {
  const printed = new Set<string>();
  return async (warning) => {
    if (printed.has(warning)) return;
    printed.add(warning);
    await io.err(`warning: ${printable(warning, MAX_MESSAGE)}\n`);
  };
}

function passWarnings(onWarning: (warning: string) => Promise<void>): Interceptor {
  return (next) => async (request) => {
    const response = await next(request);
    const warning = response.header.get(WARNING_HEADER);
    if (warning !== null) await onWarning(warning);
    return response;
  };
}

function addHeaders(headers: () => Record<string, string>): Interceptor {
  return (next) => (request) => {
    for (const [name, value] of Object.entries(headers())) request.header.set(name, value);
    return next(request);
  };
}

function tokenFromFile(dataDir: string, io: Io): string | undefined {
  try {
    const token = bareToken(io.readTextFile(`${dataDir}/${TOKEN_FILE}`));
    return token === "" ? undefined : token;
  } catch (error) {
    // Proceed without a token. If the agent requires one, the error explains how to provide it.
    if (error instanceof Deno.errors.NotFound || error instanceof Deno.errors.PermissionDenied) {
      return undefined;
    }
    throw new CommandError(
      `Cannot read the token "${dataDir}/${TOKEN_FILE}": ${(error as Error).message}; ` +
        "check that disk, or run the command on another node",
      1,
      { cause: error },
    );
  }
}

/** Returns the public-key pin of the local agent's self-signed API certificate; undefined if it has none. */
function localPin(dataDir: string, io: Io): string | undefined {
  try {
    const certificate = io.readTextFile(`${dataDir}/${API_CERT_FILE}`);
    return pinOf(new X509Certificate(certificate).publicKey);
  } catch {
    return undefined; // No public key can be pinned, because the local API has no self-signed certificate, or this user cannot read the data directory.
  }
}

function readCa(path: string, io: Io): string {
  try {
    return normalizePem(io.readTextFile(path));
  } catch (error) {
    throw new UsageError(`--api-ca: cannot read "${path}": ${(error as Error).message}`, { cause: error });
  }
}
