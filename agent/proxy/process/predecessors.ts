import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ArgumentsOf } from "../rpc/link.ts";
import type { RouteChanges } from "../types.ts";
import type { HostCalls } from "./host.ts";
import { MAX_RETIRED_MS } from "./protocol.ts";
import type { ProxyProcess } from "./proxy_process.ts";
import { parsePorts } from "./reports.ts";

/** The calls that a process of another build gets besides `start` and `offerPorts`. Their arguments and results may only gain optional fields. */
export type LastingCall =
  | "ping"
  | "use"
  | "hold"
  | "holdOnly"
  | "release"
  | "refuse"
  | "drain"
  | "closeUdpPorts"
  | "retire"
  | "update";

/**
 * The processes of other builds or options. They serve their last routes until the current one takes over, and then finish their
 * connections. One that fails is ended.
 */
export class Predecessors {
  /** The TCP ports that they hold until {@linkcode retire} has ended. */
  ports: readonly number[] = [];
  readonly #processes = new Set<ProxyProcess>();
  readonly #ending: Promise<void>[] = [];
  #areRetired = false;
  #deadline?: ReturnType<typeof setTimeout>;

  constructor(private readonly log: Log) {}

  get isEmpty(): boolean {
    return this.#processes.size === 0;
  }

  /** Throws if the process does not offer its ports. */
  async add(process: ProxyProcess): Promise<void> {
    this.ports = [...this.ports, ...parsePorts(await process.call("offerPorts"))];
    this.#processes.add(process);
    void process.link.closed.then((reason) => this.#end(process, reason));
  }

  /** Calls all of them, and returns the unchecked results of those that have one. Never throws. */
  async call<Name extends LastingCall>(
    name: Name,
    ...args: ArgumentsOf<HostCalls[Name]>
  ): Promise<unknown[]> {
    const results = await Promise.all(
      Array.from(
        this.#processes,
        (process) => process.call(name, ...args).catch((error) => process.link.close(reasonOf(error))),
      ),
    );
    return results.filter((result) => result !== undefined);
  }

  /** Makes them close their ports. Resolves once they accept no more requests. */
  async retire(): Promise<void> {
    for (const { child } of this.#processes) child.forgetKind();
    // They end by themselves, unless an attacker controls them.
    this.#deadline = setTimeout(
      () => this.#endAll("the time for its open connections has run out"),
      MAX_RETIRED_MS,
    );
    await this.call("retire");
    this.ports = [];
    this.#areRetired = true;
  }

  /** Passes routes on for the requests that still wait for a service. Only once they admit no others: a protection may be new to them. */
  follow(changes: RouteChanges): void {
    if (this.#areRetired) void this.call("update", changes, {});
  }

  /** Leaves them to the next agent, or ends them if none follows. */
  async close({ isFinal }: { isFinal: boolean }): Promise<void> {
    clearTimeout(this.#deadline);
    if (isFinal) this.#endAll("the agent has stopped for good");
    for (const { link } of this.#processes) link.close("the agent has stopped");
    this.#processes.clear();
    await Promise.all(this.#ending);
  }

  #endAll(reason: string): void {
    for (const process of this.#processes) this.#end(process, reason, { isGraceful: true });
  }

  #end(process: ProxyProcess, reason: string, { isGraceful = false } = {}): void {
    if (!this.#processes.delete(process)) return;
    this.#ending.push(
      process.child.stop(isGraceful ? undefined : 0).then(
        () => this.log.info("a replaced proxy process has exited", { reason }),
        (error) => this.log.warn("cannot stop a replaced proxy process", { reason: reasonOf(error) }),
      ),
    );
  }
}
