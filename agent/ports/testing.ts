import type { ListeningSocket, PortRules } from "../../runtime/network/published_ports.ts";

/** Fake of the kernel's port forwarding that records its rules. */
export class FakePortForwarding {
  readonly history: PortRules[] = [];
  /** Sockets of other programs. */
  sockets: ListeningSocket[] = [];

  set(rules: PortRules): Promise<void> {
    this.history.push(rules);
    return Promise.resolve();
  }

  foreignSockets(matters: (socket: ListeningSocket) => boolean): Promise<ListeningSocket[]> {
    return Promise.resolve(this.sockets.filter(matters));
  }
}
