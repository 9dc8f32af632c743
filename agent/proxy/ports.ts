import { reasonOf } from "../../runtime/lib/errors.ts";
import { whenFree } from "./io/accepting.ts";
import type { PortFailure, RelayPort, RelayTable } from "./types.ts";

/** Checks whether the proxy can open ports. */
export class PortChecks {
  /**
   * Keys of the ports that the previous proxy process still has open and shares with this process. These
   * ports are not checked.
   */
  inherited: ReadonlySet<string> = new Set();
  /** Keys of the ports that were in use when they were last checked. */
  readonly #inUse = new Set<string>();

  /**
   * Checks ports concurrently, and returns the ports that cannot be opened. `conflict` returns the reason if
   * the proxy itself uses a port for something else.
   */
  async failures(
    ports: readonly RelayPort[],
    bindHosts: readonly string[],
    conflict: (port: RelayPort) => string | undefined,
  ): Promise<PortFailure[]> {
    const failures = await Promise.all(ports.map(async (port) => {
      const { hostPort, protocol } = port;
      const ownUse = conflict(port);
      const reason = ownUse ?? await this.problem(port, bindHosts);
      const isTaken = ownUse === undefined && this.#inUse.has(portKey(port));
      return reason === undefined ? [] : [{ hostPort, protocol, reason, ...isTaken && { isTaken } }];
    }));
    return failures.flat();
  }

  /**
   * Returns the reason why a port cannot be opened, or undefined if it can. The check uses an exclusive bind,
   * because the workers bind with SO_REUSEPORT, which can succeed even if another process of the same user
   * listens on the port.
   *
   * The bind is not retried if the port was in use at the last check. Otherwise a program that keeps a port
   * would delay every change of the routes.
   */
  async problem(port: RelayPort, bindHosts: readonly string[]): Promise<string | undefined> {
    const { hostPort, protocol, hosts = bindHosts } = port;
    const key = portKey(port);
    if (this.inherited.has(key)) return undefined;
    const wasInUse = this.#inUse.delete(key);
    try {
      for (const hostname of hosts) {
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

/** Returns the key of a port, such as `5432/tcp`. */
export function portKey({ hostPort, protocol }: RelayPort): string {
  return `${hostPort}/${protocol}`;
}

/** Returns the keys of the ports in a relay table. */
export function portsOf({ published }: RelayTable): Set<string> {
  return new Set(published.map(portKey));
}

/** Returns a copy of a relay table without the ports that could not be opened. */
export function without(table: RelayTable, failures: readonly PortFailure[]): RelayTable {
  const failed = new Set(failures.map(({ hostPort, protocol = "tcp" }) => portKey({ hostPort, protocol })));
  return { ...table, published: table.published.filter((port) => !failed.has(portKey(port))) };
}

/** Returns a copy of a relay table with only its TCP ports. */
export function withoutUdp(table: RelayTable): RelayTable {
  return { ...table, published: table.published.filter(({ protocol }) => protocol === "tcp") };
}
