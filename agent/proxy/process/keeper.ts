import { resolve } from "node:path";
import { sleep } from "../../../runtime/lib/async.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { Link } from "../rpc/link.ts";
import { SocketTransport } from "../rpc/socket_transport.ts";
import { ProxyChild } from "./child.ts";
import type { HostCalls } from "./host.ts";
import { Predecessors } from "./predecessors.ts";
import type { AgentCalls, FixedOptions } from "./protocol.ts";
import { CALL_MS, ProxyProcess } from "./proxy_process.ts";
import { checkedCalls } from "./reports.ts";
import { type ProxyProgram, proxyProgram, sandboxAdvice } from "./sandbox.ts";

/** A proxy process counts as hung if it does not respond to a ping within this many milliseconds. */
const HANG_MS = 10_000;
/**
 * Backoff between proxy restarts that follow each other within `STABLE_MS`, in milliseconds. The first
 * restart is immediate.
 */
const BACKOFF = { firstMs: 100, maxMs: 5_000 }, STABLE_MS = 60_000;

export interface KeeperOptions {
  stateDir: string;
  fixed: FixedOptions;
  agent: AgentCalls;
  /** Sends the state to a new proxy process, which has just become the current process. */
  restore(process: ProxyProcess): Promise<void>;
  /** Called with the pid of each new process, to move the process out of the agent's cgroup. */
  detach?(pid: number): Promise<void>;
  /**
   * How long a proxy process may take to respond to a ping before it counts as hung, in milliseconds.
   * Defaults to {@linkcode HANG_MS}; tests override it.
   */
  hangMs?: number;
  log: Log;
}

/**
 * Keeps one proxy process running. Adopts the process of an earlier agent or starts a new process, and
 * replaces the process when the connection to it closes.
 */
export class ProxyKeeper {
  /** The current proxy process. Undefined while the process is being replaced. */
  current?: ProxyProcess;
  /** The latest attempt to start or adopt a proxy process. Resolves once the process is ready. */
  ready!: Promise<ProxyProcess>;
  readonly predecessors: Predecessors;
  #program!: ProxyProgram;
  /**
   * Identifies this agent's build, network namespace and proxy options. A proxy process that an earlier agent
   * started is reused only if it has the same value.
   */
  #kind = "";
  readonly #hangMs: number;
  readonly #closing = new AbortController();
  #restarts = 0;
  /** Whether a proxy process from an earlier agent responded during {@linkcode open}. */
  hasFoundProcess = false;
  /** Why the last attempt to replace the proxy process failed. Undefined once an attempt has succeeded. */
  failure?: string;

  constructor(private readonly options: KeeperOptions) {
    this.#hangMs = options.hangMs ?? HANG_MS;
    this.predecessors = new Predecessors(options.log);
  }

  /**
   * Adopts a running proxy process, or begins to start a new process. Waits for the start only if an older
   * process is being replaced. Otherwise `ready` reports the outcome.
   */
  async open(): Promise<void> {
    const { stateDir, fixed } = this.options;
    this.#program = await proxyProgram(resolve(stateDir, "proxy-code"));
    this.#kind = JSON.stringify([this.#program.digest, Deno.readLinkSync("/proc/self/ns/net"), fixed]);
    this.ready = Promise.resolve(await this.#adopt() ?? this.#start()).then((process) =>
      this.#watch(process)
    );
    if (this.hasFoundProcess) await this.ready;
    else this.ready.catch(() => {}); // Avoid an unhandled rejection. Code that awaits `ready` still gets the error.
  }

  /** Stops replacing the proxy process when it fails. Returns the current proxy process. */
  async close(): Promise<ProxyProcess | undefined> {
    this.#closing.abort();
    await this.ready?.catch(() => {}); // Ignore a failed start of the proxy process. The code that awaits `ready`, or `#replace`, reports it.
    return this.current;
  }

  /**
   * Returns the running proxy process if it has this agent's build and options. All other running proxy
   * processes are registered to be replaced.
   */
  async #adopt(): Promise<ProxyProcess | undefined> {
    const { stateDir, log } = this.options;
    for (const child of await ProxyChild.all(stateDir)) {
      if (child.pid === undefined) {
        log.info("the previous proxy process has exited", { output: child.errorOutput });
        await child.stop();
        continue;
      }
      try {
        const how = { timeoutMs: this.#hangMs };
        if (this.current === undefined && child.kind === this.#kind) {
          this.current = await this.#attach(child, how);
          log.info("reconnected to the running proxy", { pid: child.pid });
        } else {
          const agent = { ...this.options.agent, ports() {} };
          await this.predecessors.add(await this.#attach(child, how, agent));
        }
        this.hasFoundProcess = true;
      } catch (error) {
        log.warn("cannot reconnect to the running proxy, starting another", { reason: reasonOf(error) });
        await child.stop(0);
      }
    }
    return this.current;
  }

  async #start(): Promise<ProxyProcess> {
    const { stateDir, restore, detach } = this.options;
    const child = ProxyChild.create(stateDir);
    try {
      child.kind = this.#kind;
      const process = this.current = await this.#attach(child, {
        program: this.#program,
        timeoutMs: CALL_MS,
      });
      await Promise.all([restore(process), ...child.pids.map((pid) => detach?.(pid))]);
      return process;
    } catch (cause) {
      this.current = undefined;
      const reason = [reasonOf(cause), child.errorOutput].filter(Boolean).join(": ");
      await child.stop(0);
      throw new Error(`Cannot start the proxy: ${reason}${sandboxAdvice(reason)}`, { cause });
    }
  }

  async #attach(
    child: ProxyChild,
    how: Parameters<ProxyChild["connect"]>[0],
    agent = this.options.agent,
  ): Promise<ProxyProcess> {
    const transport = new SocketTransport(await child.connect(how), { isTrusted: false });
    const link = new Link<HostCalls>(transport, checkedCalls(agent));
    const process = new ProxyProcess(child, link, this.#hangMs);
    await process.call("start", this.options.fixed);
    return process;
  }

  #watch(process: ProxyProcess): ProxyProcess {
    const { child, link } = process;
    const startedMs = performance.now();
    this.failure = undefined;
    void link.closed.then((reason) => {
      if (this.#closing.signal.aborted) return;
      this.current = undefined;
      if (performance.now() - startedMs > STABLE_MS) this.#restarts = 0;
      this.options.log.error("the proxy has failed, starting another", { reason, output: child.errorOutput });
      this.#replace(child);
    });
    return process;
  }

  #replace(failed?: ProxyChild): void {
    const { signal } = this.#closing;
    const restarts = this.#restarts++;
    this.ready = Promise.try(async () => {
      await failed?.stop(0);
      await sleep(restarts === 0 ? 0 : backoffMs(restarts - 1, BACKOFF), signal);
      return this.#watch(await this.#start());
    });
    this.ready.catch((error) => {
      if (signal.aborted) return;
      this.failure = reasonOf(error);
      this.options.log.error("the node has no proxy", { reason: this.failure });
      this.#replace();
    });
  }
}
