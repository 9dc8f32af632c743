import { AbortScope } from "../../runtime/lib/async.ts";
import type { RegistryEndpoint } from "../config.ts";

/** Timeout of a request to the beacon registry, milliseconds. */
export const REGISTRY_CALL_MS = 5_000;
/** Maximum size of a response of the beacon registry, bytes. */
export const MAX_REGISTRY_ANSWER_BYTES = 65_536;

/** Client of an external beacon registry. Both methods throw an Error with the reason on failure or abort. */
export interface RegistryClient {
  /** Checks whether the registry responds. */
  health(signal: AbortSignal): Promise<void>;
  /** Registers this node; `registration` is JSON. */
  register(registration: string, signal: AbortSignal): Promise<void>;
}

/** Returns a client for a beacon registry. The endpoint determines the protocol: HTTP or TCP. */
export function registryClient(endpoint: RegistryEndpoint): RegistryClient {
  return endpoint.kind === "http" ? httpClient(endpoint.base) : tcpClient(endpoint);
}

/** Returns a client for a registry over HTTP. It uses `GET /health` and `POST /register`; any 2xx status means success. */
function httpClient(base: string): RegistryClient {
  const call = async (path: string, init: RequestInit, signal: AbortSignal) => {
    using scope = new AbortScope([signal], { timeoutMs: REGISTRY_CALL_MS });
    try {
      const response = await fetch(`${base}${path}`, { ...init, redirect: "manual", signal: scope.signal });
      await response.body?.cancel();
      if (!response.ok) throw new Error(`it answers ${path} with status ${response.status}`);
    } catch (error) {
      throw whyNot(error, { scope, signal });
    }
  };
  return {
    health: (signal) => call("/health", {}, signal),
    register: (body, signal) =>
      call("/register", { method: "POST", headers: { "content-type": "application/json" }, body }, signal),
  };
}

/**
 * Returns a client for a registry over TCP. It opens a connection per request, and sends and receives one line of JSON. The
 * response `{"ok":true}` means success.
 */
function tcpClient({ host, port }: { host: string; port: number }): RegistryClient {
  const call = async (line: string, signal: AbortSignal) => {
    using scope = new AbortScope([signal], { timeoutMs: REGISTRY_CALL_MS });
    try {
      const answer = JSON.parse(await exchange({ host, port }, line, scope.signal));
      if (answer?.ok !== true) {
        const reason = typeof answer?.error === "string" ? answer.error.slice(0, 200) : "it does not say why";
        throw new Error(`it refused: ${reason}`);
      }
    } catch (error) {
      throw whyNot(error, { scope, signal });
    }
  };
  return {
    health: (signal) => call('{"type":"health"}', signal),
    register: (registration, signal) => call(`{"type":"register","registration":${registration}}`, signal),
  };
}

async function exchange(
  address: { hostname?: string; host: string; port: number },
  line: string,
  signal: AbortSignal,
): Promise<string> {
  // The signal also cancels a pending connect.
  using connection = await Deno.connect({ hostname: address.host, port: address.port, signal });
  const close = () => {
    try {
      connection.close();
    } catch {
      // Already closed.
    }
  };
  signal.addEventListener("abort", close, { once: true });
  try {
    const bytes = new TextEncoder().encode(`${line}\n`);
    for (let sent = 0; sent < bytes.length;) sent += await connection.write(bytes.subarray(sent));
    const answer = new Uint8Array(MAX_REGISTRY_ANSWER_BYTES);
    for (let length = 0; length < answer.length;) {
      const read = await connection.read(answer.subarray(length));
      const end = answer.subarray(length, length + (read ?? 0)).indexOf(10);
      if (end >= 0) return new TextDecoder().decode(answer.subarray(0, length + end));
      if (read === null) throw new Error("it closed the connection without an answer");
      length += read;
    }
    throw new Error(`its answer is longer than ${MAX_REGISTRY_ANSWER_BYTES} bytes`);
  } finally {
    signal.removeEventListener("abort", close);
  }
}

function whyNot(error: unknown, { scope, signal }: { scope: AbortScope; signal: AbortSignal }): Error {
  if (scope.signal.aborted && !signal.aborted) return new Error(`no answer within ${REGISTRY_CALL_MS} ms`);
  return error instanceof Error ? error : new Error(String(error));
}
