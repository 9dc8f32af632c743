import { NewContainerTracker } from "../../../runtime/network/sleep/successors.ts";
import type { Wait } from "../../../runtime/network/sleep/switch_gates.ts";
import type { Publisher, ServedPort } from "../../cluster/core/routing/route_set.ts";
import { hostPortsText } from "../../spec/ports.ts";

/**
 * A published TCP port with the targets that this node forwards to. `hosts` are the addresses on which the
 * port is open. If `hosts` is undefined, the port is open on all addresses.
 */
export type OpenPort = ServedPort & { hosts: readonly string[] | undefined };

/**
 * Decides which new connections to published ports the kernel holds back on this node, because the target
 * service is temporarily unavailable (docs/explanations/network.md).
 */
export class PortWaits {
  readonly #successors = new NewContainerTracker();
  #untilMs: ReadonlyMap<string, number> = new Map();

  /**
   * Returns which connections to the published ports must be held back, now that the ports have changed.
   * `nowMs` is in milliseconds since the epoch.
   */
  next(
    ports: readonly OpenPort[],
    { publishers, nowMs }: { publishers: readonly Publisher[]; nowMs: number },
  ): Wait[] {
    const local = Map.groupBy(
      publishers.flatMap(({ address, published }) => published.map((port) => ({ address, port }))),
      ({ port }) => hostPortsText(port),
    );
    const replicasOf = (port: ServedPort) =>
      local.get(hostPortsText(port))?.map(({ address }) => address) ?? [];
    const services = ports.map((port) => ({
      key: hostPortsText(port),
      isAwaited: port.isSwitching === true,
      containers: [...replicasOf(port), ...port.targets.map(({ address }) => address)],
    }));
    this.#untilMs = this.#successors.update(services, nowMs);
    const siblingsOf = (address: string) => [
      ...new Set(services.flatMap(({ containers }) => containers.includes(address) ? containers : [])),
    ];
    return [
      ...ports.filter(({ isSwitching, targets }) => isSwitching && targets.length === 0).map((port): Wait => (
        {
          kind: "port",
          hostPort: port.hostPort,
          count: port.count,
          hosts: port.hosts,
          spared: replicasOf(port),
        }
      )),
      ...publishers.filter(({ address }) => this.#untilMs.has(address))
        .map(({ address }): Wait => ({ kind: "start", address, spared: siblingsOf(address) })),
    ];
  }

  /**
   * A container that has just started may not listen on its published port yet. Returns when this grace
   * period ends for the last of the port's containers, in milliseconds since the epoch. Returns 0 if none has
   * just started.
   */
  startsUntilMs({ targets }: ServedPort): number {
    return Math.max(0, ...targets.map(({ address }) => this.#untilMs.get(address) ?? 0));
  }
}
