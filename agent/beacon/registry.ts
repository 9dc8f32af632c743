import { systemRandom } from "../../gossip/mod.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { type RegistryClient, registryClient } from "./registry_client.ts";
import type { RegistryEndpoint } from "../config.ts";
import { endpointText } from "./registry_endpoint.ts";
import { RegistryLink, type RegistryState } from "./registry_link.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/** Options for {@linkcode Registry}. */
export interface RegistryOptions {
  endpoint: RegistryEndpoint;
  /** Returns the registration as JSON. Called for each registration, so that it contains the current beacon. */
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
  #work: Promise<void> = Promise.resolve();
  #wasConnected: boolean | undefined;

  constructor(options: RegistryOptions) {
    this.#options = options;
    this.#client = registryClient(options.endpoint);
  }

  /** Starts the registration and periodic health checks. */
  start(): void {
    this.#arm();
  }

  get state(): RegistryState {
    return this.#link.state;
  }

  /** Schedules a registration after a change of the beacon. */
  changed(): void {
    this.#link.changed();
    this.#arm();
  }

  /** Cancels the running request and waits for its end. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort(new Error("the agent is stopping"));
    clearTimeout(this.#timer);
    await this.#work;
  }

  #arm(): void {
    clearTimeout(this.#timer);
    if (this.#closing.signal.aborted) return;
    const delayMs = Math.max(0, this.#link.nextMs - performance.now());
    this.#timer = setTimeout(() => {
      this.#work = this.#work.then(() => this.#round());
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

  /** Logs and reports when the connection to the registry is established or lost. */
  #say(): void {
    const { state } = this.#link;
    const isConnected = state.kind === "connected";
    if (isConnected === this.#wasConnected) return;
    this.#wasConnected = isConnected;
    const { log, endpoint, onState } = this.#options;
    const registry = endpointText(endpoint);
    if (state.kind === "connected") log.info("the beacon registry knows this node", { registry });
    else log.warn("no beacon registry: going on without it", { registry, reason: state.reason });
    onState?.(isConnected);
  }
}
