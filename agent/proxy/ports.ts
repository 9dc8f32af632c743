import { reasonOf } from "../../runtime/lib/errors.ts";
import { portKey, type RelayPort } from "./relay/port_key.ts";
import type { PortFailure } from "./types.ts";
import { whenFree } from "./when_free.ts";

/** Checks whether the proxy can open ports. */
export class PortChecks {
  /** Keys of the ports that were in use at their last check. */
  readonly #inUse = new Set<string>();

  /**
   * Checks ports concurrently, and returns those that cannot be opened. `conflict` returns the reason if the proxy itself uses a port
   * for something else.
   */
  async failures(
    ports: readonly RelayPort[],
    bindHosts: readonly string[],
    conflict: (port: RelayPort) => string | undefined,
  ): Promise<PortFailure[]> {
    const failures = await Promise.all(ports.map(async (port) => {
      const reason = conflict(port) ?? await this.problem(port, bindHosts);
      return reason === undefined ? [] : [{ ...port, reason }];
    }));
    return failures.flat();
  }

  /**
   * Returns the reason why a port cannot be opened; undefined if it can. Checks this with an exclusive bind. The workers' own binds
   * use SO_REUSEPORT, and can succeed even if another process of the same user listens on the port.
   *
   * The bind is not retried if the port was in use at its last check. Otherwise, a program that keeps a port would delay each change
   * of the routes.
   */
  async problem(port: RelayPort, bindHosts: readonly string[]): Promise<string | undefined> {
    const { hostPort, protocol } = port;
    const key = portKey(port);
    const wasInUse = this.#inUse.delete(key);
    try {
      for (const hostname of bindHosts) {
        const address = { hostname, port: hostPort };
        const bind = () =>
          (protocol === "tcp" ? Deno.listen(address) : Deno.listenDatagram({ ...address, transport: "udp" }))
            .close();
        if (wasInUse) bind();
        else await whenFree(bind);
      }
      return undefined;
    } catch (error) {
      if (!(error instanceof Deno.errors.AddrInUse)) return reasonOf(error);
      this.#inUse.add(key);
      return "the port is taken by another program";
    }
  }
}
