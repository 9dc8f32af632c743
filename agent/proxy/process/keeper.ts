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

/** Time after which a process that does not answer a ping counts as hanging, milliseconds. */
const HANG_MS = 10_000;
/** Delays between starts that follow each other within `STABLE_MS`, milliseconds. The first one has none. */
const BACKOFF = { firstMs: 100, maxMs: 5_000 }, STABLE_MS = 60_000;

export interface KeeperOptions {
  stateDir: string;
  fixed: FixedOptions;
  agent: AgentCalls;
  /** Gives the state to a new process, which has just become the current one. */
  restore(process: ProxyProcess): Promise<void>;
  /** Called with each new pid, to move it out of the agent's cgroup. */
  detach?(pid: number): Promise<void>;
  /** Replaces {@linkcode HANG_MS}; for tests. */
  hangMs?: number;
  log: Log;
}

/** Keeps one proxy process running: adopts that of an earlier agent or starts one, and replaces it when its link ends. */
export class ProxyKeeper {
  /** Undefined while the process is replaced. */
  current?: ProxyProcess;
  /** The latest attempt to get a process with the state. */
  ready!: Promise<ProxyProcess>;
  readonly predecessors: Predecessors;
  #program!: ProxyProgram;
  /** What a process must have in common with this agent to be adopted. */
  #kind = "";
  readonly #hangMs: number;
  readonly #closing = new AbortController();
  #restarts = 0;
  /** Whether a process of an earlier agent has answered at {@linkcode open}. */
  hasFoundProcess = false;
  /** Why the last attempt to replace the process has failed; undefined once one has succeeded. */
  failure?: string;

  constructor(private readonly options: KeeperOptions) {
    this.#hangMs = options.hangMs ?? HANG_MS;
    this.predecessors = new Predecessors(options.log);
  }

  /** Adopts a process, or begins to start one. Waits for that start only if it follows a predecessor; `ready` has its outcome. */
  async open(): Promise<void> {
    const { stateDir, fixed } = this.options;
    this.#program = await proxyProgram(resolve(stateDir, "proxy-code"));
    this.#kind = JSON.stringify([this.#program.digest, Deno.readLinkSync("/proc/self/ns/net"), fixed]);
    this.ready = Promise.resolve(await this.#adopt() ?? this.#start()).then((process) =>
      this.#watch(process)
    );
    if (this.hasFoundProcess) await this.ready;
    else this.ready.catch(() => {}); // its users get the error
  }

  /** Replaces no process any more. Returns the current one. */
  async close(): Promise<ProxyProcess | undefined> {
    this.#closing.abort();
    await this.ready?.catch(() => {}); // reported by its users or `#replace`
    return this.current;
  }

  /** Returns the running process if it has this agent's build and options. All others become predecessors. */
  async #adopt(): Promise<ProxyProcess | undefined> {
    const { stateDir, log } = this.options;
    for (const child of await ProxyChild.all(stateDir)) {
      if (child.pid === undefined) {
        log.info("the previous proxy process has exited", { output: child.lastWords });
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
      const reason = [reasonOf(cause), child.lastWords].filter(Boolean).join(": ");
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
      this.options.log.error("the proxy has failed, starting another", { reason, output: child.lastWords });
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
