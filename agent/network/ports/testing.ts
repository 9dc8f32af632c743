import type { ListeningSocket } from "../../../runtime/network/probe/listening_sockets.ts";
import type { Ipv6Port, PortRules } from "../../../runtime/network/port_rules/published_ports.ts";
import type { PortSettings } from "../../spec/host/agent_ports.ts";

/** The default ports of an agent. */
export const PORT_SETTINGS: PortSettings = {
  grpcBindAddr: { host: "127.0.0.1", port: 8000 },
  httpBindAddr: { host: "127.0.0.1", port: 8001 },
  cluster: { bind: { host: "0.0.0.0", port: 7946 } },
};

/** Fake of the kernel's port forwarding that records its rules. */
export class FakePortForwarding {
  readonly history: PortRules[] = [];
  /** Sockets of other programs. */
  sockets: ListeningSocket[] = [];

  set(rules: PortRules): Promise<void> {
    this.history.push(rules);
    return Promise.resolve();
  }

  ipv4OnlyPorts(): Ipv6Port[] {
    return [];
  }

  followListeners(): Promise<void> {
    return Promise.resolve();
  }

  foreignSockets(matters: (socket: ListeningSocket) => boolean): Promise<ListeningSocket[]> {
    return Promise.resolve(this.sockets.filter(matters));
  }
}
