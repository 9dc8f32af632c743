import { sleep } from "../../../runtime/lib/async.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { type ArgumentsOf, Link } from "../rpc/link.ts";
import { MAX_MESSAGE_BYTES, SocketTransport } from "../rpc/socket_transport.ts";
import type { ProxyOptions, ReplaceableProxy } from "../types.ts";
import { ProxyCalls } from "./calls.ts";
import { type AgentCalls, type FixedOptions, MAX_UNATTENDED_MS } from "./protocol.ts";

/** How often a proxy without an agent tries to connect to one, in milliseconds. */
const CONNECT_MS = 100;
/** How often the proxy checks whether it must exit, in milliseconds. */
const CHECK_MS = 2_000;
/**
 * Maximum size of the log and access log entries that are buffered for the next agent, in characters. Further
 * entries are counted and dropped.
 */
export const MAX_BACKLOG_CHARS = MAX_MESSAGE_BYTES / 2;

/** All methods that an agent can call in the proxy process. */
export type HostCalls = ProxyCalls & Pick<ProxyHost, "start" | "ping">;

export interface HostOptions {
  /** Connects to the agent. Throws if no agent is listening. */
  connect(): Promise<Pick<Deno.Conn, "read" | "write" | "close">>;
  /**
   * Reports whether this proxy process's directory was deleted, so that no agent can find the process any
   * more.
   */
  isAbandoned(): boolean;
  openProxy(options: ProxyOptions): Promise<ReplaceableProxy>;
}

/** The main thread of the proxy process. It serves successive agents, and decides when the process exits. */
export class ProxyHost {
  readonly log: Log = {
    debug: (...entry) => this.#record("log", "debug", ...entry),
    info: (...entry) => this.#record("log", "info", ...entry),
    warn: (...entry) => this.#record("log", "warn", ...entry),
    error: (...entry) => this.#record("log", "error", ...entry),
  };
  readonly #ended = Promise.withResolvers<string>();
  #isEnding = false;
  #link?: Link<AgentCalls>;
  #opening?: Promise<void>;
  #proxy?: ReplaceableProxy;
  #calls?: ProxyCalls;
  /**
   * Resolves once the last `restore` has finished. Later calls wait for this, because `restore` would undo
   * their changes.
   */
  #restored: Promise<unknown> = Promise.resolve();
  #ports: readonly number[] = [];
  #isAlone = false;
  #heardMs = performance.now();
  #backlog = { entries: [] as (() => void)[], chars: 0, dropped: 0 };

  constructor(private readonly options: HostOptions) {}

  /**
   * Serves until the proxy must exit, then finishes the requests in flight. Returns the reason for exiting.
   */
  async run(): Promise<string> {
    using _checks = repeat(() => this.#check(), { everyMs: CHECK_MS });
    const attending = this.#attend();
    const reason = await this.#ended.promise;
    await this.#proxy?.[Symbol.asyncDispose]();
    this.#link?.close(reason);
    await attending;
    return reason;
  }

  end(reason: string): void {
    this.#isEnding = true;
    this.#ended.resolve(reason);
  }

  /**
   * The first call that each agent makes to the proxy process. Starts the proxy's worker threads, unless an
   * earlier agent has already started them.
   */
  async start(options: FixedOptions): Promise<void> {
    await (this.#opening ??= this.#open(options));
    this.#link?.notify("ports", this.#ports);
    this.#flush();
  }

  /**
   * Tells the proxy that the agent is alive. `isAlone` says whether the node is the only node in the cluster,
   * and is undefined while the agent does not know yet.
   */
  ping(isAlone: boolean | undefined): void {
    this.#isAlone = isAlone ?? this.#isAlone;
    // Postpone the timeout after which a proxy without an agent exits. Do so only for a fully started agent,
    // which knows `isAlone`. An agent that crashes during every start would otherwise keep the proxy running
    // with outdated routes.
    if (isAlone !== undefined) this.#heardMs = performance.now();
    this.#flush();
  }

  async #open({ accessLog, ...options }: FixedOptions): Promise<void> {
    const { log } = this;
    this.#proxy = await this.options.openProxy({
      ...options,
      accessLog: accessLog && { ...accessLog, write: (lines) => this.#record("access", lines) },
      onStale: (route) => this.#link?.isCongested || this.#link?.notify("stale", route),
      onPorts: (ports) => {
        this.#ports = ports;
        this.#link?.notify("ports", ports);
      },
      log,
    });
    this.#proxy.lookUp = async (client, name) => {
      if (this.#link?.isCongested !== false) throw new Error("the agent does not respond");
      return await this.#link.call("lookUp", client, name) as string[];
    };
    const onWanted = (address: string) => this.#link?.notify("wanted", address);
    this.#calls = new ProxyCalls(this.#proxy, { onWanted, log });
  }

  async #attend(): Promise<void> {
    while (!this.#isEnding) {
      const conn = await this.options.connect().catch(() => undefined);
      if (this.#isEnding) return conn?.close();
      if (conn !== undefined) {
        const transport = new SocketTransport(conn, { isTrusted: true });
        this.#link = new Link(transport, (method, args) => this.#serve(method, args));
        await this.#link.closed;
        this.#link = undefined;
        await this.#calls?.setNames({ isUpdating: false, probes: [] });
      }
      if (!this.#calls?.hasWork()) this.end("it has no agent and nothing to serve");
      if (!this.#isEnding) await sleep(CONNECT_MS);
    }
  }

  #serve(method: string, args: unknown[]): unknown {
    if (method === "start" || method === "ping") return Reflect.apply(this[method], this, args);
    const calls = this.#calls!;
    const result = this.#restored.then(() => Reflect.apply(calls[method as keyof ProxyCalls], calls, args));
    if (method === "restore") this.#restored = result.catch(() => {}); // Later calls wait until `restore` has finished, and run even if it has failed. The agent gets the error of `restore` through `result`.
    return result;
  }

  #check(): void {
    void this.#calls?.isDone().then((isDone) => isDone && this.end("it was replaced"));
    if (this.options.isAbandoned()) this.end("its directory was deleted");
    if (!this.#isAlone && performance.now() - this.#heardMs >= MAX_UNATTENDED_MS) {
      this.end(`its agent was down for ${MAX_UNATTENDED_MS / 60_000} minutes`);
    }
  }

  /** Sends a log or access log entry to the agent, or buffers the entry until an agent can receive it. */
  #record<Name extends "log" | "access">(name: Name, ...args: ArgumentsOf<AgentCalls[Name]>): void {
    const send = () => this.#link?.notify(name, ...args);
    const backlog = this.#backlog;
    if (this.#link?.isCongested === false && backlog.chars === 0) return send();
    backlog.chars += JSON.stringify(args).length;
    if (backlog.chars <= MAX_BACKLOG_CHARS) backlog.entries.push(send);
    else backlog.dropped++;
  }

  #flush(): void {
    if (this.#link?.isCongested !== false) return;
    const { entries, dropped } = this.#backlog;
    this.#backlog = { entries: [], chars: 0, dropped: 0 };
    if (dropped > 0) {
      this.log.warn("the proxy has dropped parts of its logs while no agent read them", { dropped });
    }
    for (const send of entries) send();
  }
}
