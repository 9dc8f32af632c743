import { reasonOf } from "../../../runtime/lib/errors.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { ArgumentsOf } from "../rpc/link.ts";
import type { RouteChanges } from "../types.ts";
import type { HostCalls } from "./host.ts";
import { MAX_RETIRED_MS } from "./protocol.ts";
import type { ProxyProcess } from "./proxy_process.ts";
import { parsePorts } from "./reports.ts";

/**
 * The calls that an agent makes to a proxy process of another build, besides `start` and `offerPorts`. For
 * compatibility, the arguments and results of these calls may only gain optional fields.
 */
export type CrossVersionCall =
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
 * The older proxy processes, which have a different build or different options. They keep serving the last
 * routes until the current process takes over, and then finish the open connections. A predecessor that fails
 * is stopped.
 */
export class Predecessors {
  /** The TCP ports that the older proxy processes keep open until {@linkcode retire} has finished. */
  ports: readonly number[] = [];
  readonly #processes = new Set<ProxyProcess>();
  readonly #ending: Promise<void>[] = [];
  #areRetired = false;
  #deadline?: ReturnType<typeof setTimeout>;

  constructor(private readonly log: Log) {}

  get isEmpty(): boolean {
    return this.#processes.size === 0;
  }

  /**
   * Registers an older proxy process that the new one is replacing. Throws if that process does not respond
   * with the ports that it shares.
   */
  async add(process: ProxyProcess): Promise<void> {
    this.ports = [...this.ports, ...parsePorts(await process.call("offerPorts"))];
    this.#processes.add(process);
    void process.link.closed.then((reason) => this.#end(process, reason));
  }

  /**
   * Calls a method in all earlier proxy processes that are still running, and returns the results that are
   * not undefined. The results are not validated. Never throws.
   */
  async call<Name extends CrossVersionCall>(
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

  /** Tells the older proxy processes to close their ports. Resolves once they accept no more requests. */
  async retire(): Promise<void> {
    for (const { child } of this.#processes) child.forgetKind();
    // The older proxy processes normally exit by themselves. The deadline stops one that does not, for
    // example because an attacker controls it.
    this.#deadline = setTimeout(
      () => this.#endAll("the time for its open connections has run out"),
      MAX_RETIRED_MS,
    );
    await this.call("retire");
    this.ports = [];
    this.#areRetired = true;
  }

  /**
   * Sends route changes to the proxy processes that are being replaced, in which requests may still be
   * waiting for a service.
   *
   * Sends nothing until those processes have stopped accepting new requests. They may run an older build,
   * which might not understand a route's password or allow list.
   */
  follow(changes: RouteChanges): void {
    if (this.#areRetired) void this.call("update", changes, {});
  }

  /**
   * Disconnects from the old proxy processes that are still finishing their requests, and leaves them to the
   * next agent. With `isFinal`, stops them instead.
   */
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
        onFailure(this.log).warn("cannot stop a replaced proxy process"),
      ),
    );
  }
}
