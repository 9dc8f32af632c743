import { Mutex } from "async-mutex";
import { type Random, systemRandom } from "../../../gossip/mod.ts";
import type { BeaconMetadata } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { asError, reasonOf } from "../../../runtime/lib/errors.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { connectTcp } from "../../../runtime/lib/tcp.ts";
import type { RegistryEndpoint } from "../../config.ts";
import { type NodeIdentity, rotationText } from "./identity.ts";
import { endpointText } from "./registry_endpoint.ts";

export interface RegistryOptions {
  endpoint: RegistryEndpoint;
  /**
   * Returns the JSON with which this node registers at the beacon registry. Called anew each time, so that
   * the JSON contains the node's current beacon.
   */
  registration: () => string;
  onState?: (isConnected: boolean) => void;
  log: Log;
}

/** Keeps this node registered with an external beacon registry. Failures do not affect the node. */
export class Registry implements AsyncDisposable {
  readonly #options: RegistryOptions;
  readonly #client: RegistryClient;
  readonly #link = new RegistryLink({ random: systemRandom() });
  readonly #closing = new AbortController();
  #timer: ReturnType<typeof setTimeout> | undefined;
  readonly #work = new Mutex();
  #wasConnected: boolean | undefined;

  constructor(options: RegistryOptions) {
    this.#options = options;
    this.#client = registryClient(options.endpoint);
  }

  /**
   * Starts registering this node with the external beacon registry, and checking the registry's health
   * periodically.
   */
  start(): void {
    this.#arm();
  }

  get state(): RegistryState {
    return this.#link.state;
  }

  /**
   * Schedules a new registration with the beacon registry, after this node's beacon (its signed status
   * summary) has changed.
   */
  changed(): void {
    this.#link.changed();
    this.#arm();
  }

  /** Cancels the request in progress and waits for it to finish. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new Error("the agent is stopping"));
    clearTimeout(this.#timer);
    await this.#work.waitForUnlock();
  }

  #arm(): void {
    clearTimeout(this.#timer);
    if (this.#closing.signal.aborted) return;
    const delayMs = Math.max(0, this.#link.nextMs - performance.now());
    this.#timer = setTimeout(() => {
      void this.#work.runExclusive(() => this.#round());
    }, delayMs);
  }

  async #round(): Promise<void> {
    const { signal } = this.#closing;
    try {
      let task = this.#link.due(performance.now());
      if (task === "health") {
        await this.#client.health(signal);
        task = this.#link.healthy(performance.now());
      }
      if (task === "register") {
        await this.#client.register(this.#options.registration(), signal);
        this.#link.registered(performance.now());
      }
    } catch (error) {
      if (signal.aborted) return;
      this.#link.failed(reasonOf(error), performance.now());
    }
    this.#say();
    this.#arm();
  }

  /** Logs when the connection to the beacon registry is established or lost, and calls `onState`. */
  #say(): void {
    const { state } = this.#link;
    const isConnected = state.kind === "connected";
    if (isConnected === this.#wasConnected) return;
    this.#wasConnected = isConnected;
    const { log, endpoint, onState } = this.#options;
    const registry = endpointText(endpoint);
    if (state.kind === "connected") log.info("registered with the beacon registry", { registry });
    else {
      log.warn("cannot reach the beacon registry, continuing without it", {
        registry,
        reason: state.reason,
      });
    }
    onState?.(isConnected);
  }
}

/** Interval between health checks of the beacon registry while this node is registered, in milliseconds. */
export const HEALTH_MS = 30_000;
/**
 * How often this node registers again with the beacon registry, in milliseconds, in case the registry has
 * lost the registration.
 */
export const REGISTER_MS = 300_000;
/** Minimum interval between registrations, in milliseconds. It limits how often changes of the beacon are sent to the registry. */
export const CHANGED_MS = 10_000;
/** First and maximum delay of the exponential backoff after failures, milliseconds. Jitter reduces a delay by up to half. */
export const REGISTRY_BACKOFF = { firstMs: 1_000, maxMs: 300_000 } as const;

/** Kind of request to the external beacon registry: a health check, or the registration of this node. */
export type RegistryTask = "health" | "register";

/** State of the connection to the beacon registry. */
export type RegistryState =
  | { kind: "connected" }
  /** This node is not registered with the beacon registry, and continues without it. */
  | { kind: "disconnected"; reason: string };

/** Schedules requests to the beacon registry. A pure state machine; `nowMs` is a monotonic time. */
export class RegistryLink {
  readonly #random: Random;
  #state: RegistryState = { kind: "disconnected", reason: "it was not asked yet" };
  #dueMs = 0;
  #registeredMs = -Infinity;
  #failures = 0;
  #isChanged = false;

  constructor(options: { random: Random }) {
    this.#random = options.random;
  }

  get state(): RegistryState {
    return this.#state;
  }

  /**
   * Returns the request to the beacon registry that is due now, if any. While the registry is disconnected, a
   * health check must succeed before this node registers.
   */
  due(nowMs: number): RegistryTask | undefined {
    if (this.#state.kind === "disconnected") return nowMs >= this.#dueMs ? "health" : undefined;
    if (nowMs >= this.#registerMs) return "register";
    return nowMs >= this.#dueMs ? "health" : undefined;
  }

  /** Time at which the next request to the registry is due, on the monotonic clock. */
  get nextMs(): number {
    return this.#state.kind === "disconnected" ? this.#dueMs : Math.min(this.#dueMs, this.#registerMs);
  }

  /**
   * Schedules a new registration with the external registry, after this node's beacon (its published
   * metadata) has changed.
   */
  changed(): void {
    this.#isChanged = true;
  }

  /**
   * Handles a successful health check of the beacon registry. Returns `register` if this node is not
   * registered there and must register now.
   */
  healthy(nowMs: number): RegistryTask | undefined {
    this.#dueMs = nowMs + HEALTH_MS;
    return this.#state.kind === "disconnected" ? "register" : undefined;
  }

  /** Handles a successful registration of this node with the beacon registry. */
  registered(nowMs: number): void {
    this.#state = { kind: "connected" };
    this.#failures = 0;
    this.#isChanged = false;
    this.#registeredMs = nowMs;
    this.#dueMs = nowMs + HEALTH_MS;
  }

  /** Records that a request to the beacon registry has failed, and schedules a retry with backoff. */
  failed(reason: string, nowMs: number): void {
    this.#state = { kind: "disconnected", reason };
    const pauseMs = backoffMs(this.#failures, REGISTRY_BACKOFF);
    this.#failures++;
    this.#dueMs = nowMs + pauseMs * (1 - this.#random.float() / 2);
  }

  get #registerMs(): number {
    return this.#registeredMs + (this.#isChanged ? CHANGED_MS : REGISTER_MS);
  }
}

/** Content of a registration with the external beacon registry. */
export interface RegistrationInfo {
  nodeName: string;
  version: string;
  beacon: BeaconMetadata;
  nowMs: number;
}

/**
 * Formats a registration with the external beacon registry: `{"registration":TEXT,"signature":BASE64}`. TEXT is canonical JSON,
 * which the node signs in the context `hypercore/register/1`. Fractions are strings, because this canonical JSON has only integers.
 */
export function registrationText(identity: NodeIdentity, info: RegistrationInfo): string {
  const { nodeName, version, beacon, nowMs } = info;
  const registration = canonicalJson({
    agent_version: version,
    at_ms: Math.round(nowMs),
    beacon: {
      at_ms: Number(beacon.timestamp),
      capabilities: beacon.nodeCapabilities,
      jitter_ms: String(beacon.jitterMs),
      latency_ms: String(beacon.latencyMs),
      packet_loss: String(beacon.packetLoss),
      price_per_gb: String(beacon.pricePerGb),
      queue_depth: beacon.queueDepth,
      reputation_score: beacon.reputationScore,
      signature: beacon.nodeSignature.toBase64(),
      starting_reputation: String(beacon.startingReputation),
    },
    key: identity.publicKey.toBase64(),
    name: nodeName,
    node: identity.nodeId,
    rotations: identity.rotations.map(rotationText),
  });
  const signature = identity.sign("hypercore/register/1", new TextEncoder().encode(registration));
  return canonicalJson({ registration, signature: signature.toBase64() });
}

/** Timeout of a request to the beacon registry, milliseconds. */
const REGISTRY_CALL_MS = 5_000;
/** Maximum size of a response from the beacon registry, in bytes. A larger response counts as a failure. */
export const MAX_REGISTRY_ANSWER_BYTES = 65_536;

/** Client of an external beacon registry. Both methods throw an Error with the reason on failure or abort. */
export interface RegistryClient {
  /** Checks whether the registry responds. */
  health(signal: AbortSignal): Promise<void>;
  /** Registers this node with the external registry. `registration` is the request's body, in JSON. */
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
      if (!response.ok) throw new Error(`it responded to ${path} with status ${response.status}`);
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
  address: { host: string; port: number },
  line: string,
  signal: AbortSignal,
): Promise<string> {
  // Pass the signal here, so that an abort also cancels a connection attempt that is still pending.
  using connection = await connectTcp({ hostname: address.host, port: address.port, signal });
  const close = () => {
    try {
      connection.close();
    } catch {
      // Ignore the error, which means that the connection was already closed.
    }
  };
  signal.addEventListener("abort", close, { once: true });
  try {
    await writeAll(connection, new TextEncoder().encode(`${line}\n`));
    const answer = new Uint8Array(MAX_REGISTRY_ANSWER_BYTES);
    for (let length = 0; length < answer.length;) {
      const read = await connection.read(answer.subarray(length));
      const end = answer.subarray(length, length + (read ?? 0)).indexOf(10);
      if (end >= 0) return new TextDecoder().decode(answer.subarray(0, length + end));
      if (read === null) throw new Error("it closed the connection without a response");
      length += read;
    }
    throw new Error(`its response is longer than ${MAX_REGISTRY_ANSWER_BYTES} bytes`);
  } finally {
    signal.removeEventListener("abort", close);
  }
}

function whyNot(error: unknown, { scope, signal }: { scope: AbortScope; signal: AbortSignal }): Error {
  if (scope.signal.aborted && !signal.aborted) return new Error(`no response within ${REGISTRY_CALL_MS} ms`);
  return asError(error);
}
