/**
 * Connectivity test for a joining node. Before a member enrols the node, the member connects back to the
 * node's ports at the address that the node will advertise. The node's real services cannot start without the
 * cluster's keys, so {@linkcode CallBackPorts} listens on their ports during the test.
 *
 * @module
 */

import { createHash, randomInt } from "node:crypto";
import { isIP } from "node:net";
import { type CallBack, CallBack_Purpose as Purpose } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { EXPORT_PORTS, MIRROR_PORTS } from "../../../runtime/mirror/requirements.ts";
import type { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import type { HostPort } from "../../config.ts";
import { isAnyAddress } from "../../spec/ports.ts";
import { isSame } from "../peer/handshake/transcript.ts";

const PORTS = {
  [Purpose.GOSSIP_TCP]: { protocol: "TCP", isNeeded: true },
  [Purpose.GOSSIP_UDP]: { protocol: "UDP", isNeeded: true },
  [Purpose.HOP]: { protocol: "TCP", isNeeded: true },
  [Purpose.TUNNEL]: { protocol: "UDP", isNeeded: false },
  [Purpose.MIRRORS]: { protocol: "TCP", isNeeded: false },
} as const;
type KnownPurpose = keyof typeof PORTS;
const PURPOSES = Object.keys(PORTS).map(Number) as KnownPurpose[];

/** The addresses of a node that joins. */
export interface JoinerAddresses {
  /** Value of `--cluster-bind-addr`. */
  bind: HostPort;
  /**
   * Address that the joining node will advertise to the cluster. Port 0 means the port on which the node
   * listens.
   */
  announced: HostPort;
  /** IP addresses of the joining node's machine. */
  own: readonly string[];
}

/** Thrown if a node cannot join with the network or the settings that it has. The message contains only the reason. */
export class JoinNetworkError extends Error {
  override readonly name = "JoinNetworkError";
}

/**
 * Probes the ports of a joining node, and returns the purposes of the ports that do not respond. Throws an
 * Error if the host is not an IP address.
 *
 * The joining node chooses where the probes go, so call this only after the node has proved that it has a
 * join token. The node cannot choose the content of the probes.
 */
export async function callBack(
  { host, ports }: CallBack,
  options: { prober: Pick<PortProber, "probe">; transcript: Uint8Array; signal: AbortSignal },
): Promise<Purpose[]> {
  const { prober, transcript, signal } = options;
  if (isIP(host) === 0) {
    throw new Error("the address at which the member should test this node is not an IP address");
  }
  const closed = await Promise.all(PURPOSES.map(async (purpose) => {
    const port = ports.find((each) => each.purpose === purpose)?.port;
    if (port === undefined) return [];
    const datagram = PORTS[purpose].protocol === "UDP" ? probePayload(transcript) : undefined;
    return await prober.probe({ host, port, datagram }, { signal }) === "open" ? [] : [purpose];
  }));
  return closed.flat();
}

/** Returns whether a node can only join if the port with this purpose is open. */
export function isNeeded(purpose: Purpose): boolean {
  return PORTS[purpose as KnownPurpose]?.isNeeded === true;
}

/**
 * Listens on the ports of a joining node for the duration of one join request, so that the member can probe
 * them. Disposal frees the ports for the node's real services.
 */
export class CallBackPorts implements Disposable {
  readonly #addresses: JoinerAddresses;
  readonly #mark: Uint8Array;
  readonly #stack = new DisposableStack();
  readonly #ports = new Map<KnownPurpose, number>();

  /**
   * Opens the joining node's gossip port, so that a member can test whether it is reachable. `transcript` is
   * the transcript hash of the TLS connection that carries the join request. Throws {@linkcode
   * JoinNetworkError} if the port cannot be opened.
   */
  constructor(addresses: JoinerAddresses, transcript: Uint8Array) {
    const { bind, announced } = this.#addresses = addresses;
    this.#mark = probePayload(transcript);
    try {
      for (const purpose of [Purpose.GOSSIP_TCP, Purpose.GOSSIP_UDP] as const) {
        this.#listen(purpose, bind.port);
        // Behind NAT, the advertised port can differ from the listening port.
        if (announced.port !== 0) this.#ports.set(purpose, announced.port);
      }
    } catch (cause) {
      this.#stack.dispose();
      throw new JoinNetworkError(`this node cannot listen on ${formatHostPort(bind)}: ${reasonOf(cause)}`, {
        cause,
      });
    }
    const next = bind.port === 0 ? 0 : bind.port + 1;
    const mirror = EXPORT_PORTS[randomInt(EXPORT_PORTS.length)];
    for (const [purpose, port] of [[Purpose.HOP, next], [Purpose.TUNNEL, next], [Purpose.MIRRORS, mirror]]) {
      try {
        this.#listen(purpose, port);
      } catch {
        // The port is in use, so leave it out of the connectivity test. The service that needs it later picks
        // another port or reports the conflict.
      }
    }
  }

  /**
   * The host and ports of this joining node, which a cluster member should try to reach before it admits the
   * node.
   */
  get request(): { host: string; ports: { purpose: Purpose; port: number }[] } {
    const ports = Array.from(this.#ports, ([purpose, port]) => ({ purpose, port }));
    return { host: this.#addresses.announced.host, ports };
  }

  /**
   * Returns a message that explains which closed ports keep the node from joining, and how to fix that.
   * `seenHost` is the source address of the join request as the member saw it.
   */
  describeRefusal(closed: readonly Purpose[], seenHost: string): string {
    const { announced: { host }, own } = this.#addresses;
    const ports = PURPOSES.filter((each) => closed.includes(each)).map((each) => this.#nameOf(each));
    const them = ports.length === 1 ? "it" : "them";
    const fault = `the member cannot reach this node at ${host} on ${
      new Intl.ListFormat("en").format(ports)
    }`;
    if (seenHost !== host && isIP(seenHost) !== 0 && !own.includes(seenHost)) {
      return `${fault}; it sees this machine as ${seenHost}, as behind NAT: ` +
        `pass ${commandLine`--advertise-addr ${seenHost}`}, and let that address forward ${them} to this machine`;
    }
    if (!own.includes(host)) {
      const other = own.includes(seenHost) ? `, or pass ${commandLine`--advertise-addr ${seenHost}`}` : "";
      return `${fault}; let that address forward ${them} to this machine, and open ${them} in all firewalls${other}`;
    }
    return `${fault}; open ${them} in the firewalls of this machine and its provider, ` +
      "or pass --advertise-addr with an address that the members reach";
  }

  /** Returns a warning for each closed port of the joining node that is not required for joining. */
  describeWarnings(closed: readonly Purpose[]): string[] {
    const effects = [
      [Purpose.TUNNEL, "workloads of different nodes may not reach each other"],
      [Purpose.MIRRORS, "this node cannot mirror volumes"],
    ] as const;
    return effects.filter(([purpose]) => closed.includes(purpose)).map(([purpose, effect]) =>
      `the member cannot reach this node at ${this.#addresses.announced.host} on ${this.#nameOf(purpose)}, ` +
      `so ${effect}; allow that in the firewalls of this machine and its provider`
    );
  }

  [Symbol.dispose](): void {
    this.#stack.dispose();
  }

  #nameOf(purpose: KnownPurpose): string {
    return purpose === Purpose.MIRRORS
      ? `TCP ports ${MIRROR_PORTS.first}-${MIRROR_PORTS.last}`
      : `${PORTS[purpose].protocol} port ${this.#ports.get(purpose)}`;
  }

  #listen(purpose: KnownPurpose, port: number): void {
    const { bind, announced: { host }, own } = this.#addresses;
    if (PORTS[purpose].protocol === "TCP") {
      // Listening is enough: the kernel completes the TCP handshake without an `accept`.
      this.#ports.set(purpose, this.#stack.use(Deno.listen({ hostname: bind.host, port })).addr.port);
      return;
    }
    // Bind to the probed address if possible, because the UDP reply must come from the address that the probe
    // was sent to.
    const hostname = isAnyAddress(bind.host) && own.includes(host) ? host : bind.host;
    const socket = Deno.listenDatagram({ transport: "udp", hostname, port });
    this.#stack.defer(() => socket.close());
    this.#ports.set(purpose, (socket.addr as Deno.NetAddr).port);
    // Ignore errors. If the UDP echo fails, the member that probes this port simply reports it as closed.
    this.#echo(socket).catch(() => {});
  }

  async #echo(socket: Deno.DatagramConn): Promise<void> {
    for await (const [bytes, from] of socket) {
      if (isSame(bytes, this.#mark)) await socket.send(bytes, from);
    }
  }
}

/**
 * Returns the payload of a UDP probe, derived from the join request's connection. Only the joining node
 * echoes this payload, so another machine with the same private address cannot pass the test.
 */
function probePayload(transcript: Uint8Array): Uint8Array<ArrayBuffer> {
  return new Uint8Array(createHash("sha256").update("hypercore call-back 1").update(transcript).digest());
}
