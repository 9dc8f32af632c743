/**
 * Before a member enrols a node, it tries the node's ports at the address that the node will announce. The node's services need the
 * cluster's keys, so {@linkcode CallBackPorts} stands in for them.
 *
 * @module
 */

import { createHash, randomInt } from "node:crypto";
import { isIP } from "node:net";
import { type CallBack, CallBack_Purpose as Purpose } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { formatHostPort } from "../../../runtime/lib/hosts.ts";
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
  /** What the node will announce. Port 0 stands for the one on which it listens. */
  announced: HostPort;
  /** IP addresses of its machine. */
  own: readonly string[];
}

/** Thrown if a node cannot join with the network or the settings that it has. The message contains only the reason. */
export class JoinNetworkError extends Error {
  override readonly name = "JoinNetworkError";
}

/**
 * Tries the ports of a node, and returns the purposes of those that do not answer. The node chooses where the packets go, so it must
 * have proved a join token. It cannot choose their content. Throws an Error if the host is no IP address.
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
    const datagram = PORTS[purpose].protocol === "UDP" ? markOf(transcript) : undefined;
    return await prober.probe({ host, port, datagram }, { signal }) === "open" ? [] : [purpose];
  }));
  return closed.flat();
}

/** Reports whether a node cannot be a member while a port is closed. */
export function isNeeded(purpose: Purpose): boolean {
  return PORTS[purpose as KnownPurpose]?.isNeeded === true;
}

/** Listens on the ports of a joining node during one request to join. Disposal frees them for the node's services. */
export class CallBackPorts implements Disposable {
  readonly #addresses: JoinerAddresses;
  readonly #mark: Uint8Array;
  readonly #stack = new DisposableStack();
  readonly #ports = new Map<KnownPurpose, number>();

  /** `transcript` is that of the request's connection. Throws {@linkcode JoinNetworkError} if the gossip port cannot be opened. */
  constructor(addresses: JoinerAddresses, transcript: Uint8Array) {
    const { bind, announced } = this.#addresses = addresses;
    this.#mark = markOf(transcript);
    try {
      for (const purpose of [Purpose.GOSSIP_TCP, Purpose.GOSSIP_UDP] as const) {
        this.#listen(purpose, bind.port);
        // A NAT may forward another port.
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
        // The port is in use, so it is not tried. Its service takes another one, or reports that.
      }
    }
  }

  /** What the member should try. */
  get request(): { host: string; ports: { purpose: Purpose; port: number }[] } {
    const ports = Array.from(this.#ports, ([purpose, port]) => ({ purpose, port }));
    return { host: this.#addresses.announced.host, ports };
  }

  /** Returns why the node cannot join, with the remedy. `seenHost` is the address from which the member got the request. */
  describeRefusal(closed: readonly Purpose[], seenHost: string): string {
    const { announced: { host }, own } = this.#addresses;
    const ports = PURPOSES.filter((each) => closed.includes(each)).map((each) => this.#nameOf(each));
    const them = ports.length === 1 ? "it" : "them";
    const fault = `the member cannot reach this node at ${host} on ${
      new Intl.ListFormat("en").format(ports)
    }`;
    if (seenHost !== host && isIP(seenHost) !== 0 && !own.includes(seenHost)) {
      return `${fault}; it sees this machine as ${seenHost}, as behind NAT: ` +
        `pass --advertise-addr ${seenHost}, and let that address forward ${them} to this machine`;
    }
    if (!own.includes(host)) {
      const other = own.includes(seenHost) ? `, or pass --advertise-addr ${seenHost}` : "";
      return `${fault}; let that address forward ${them} to this machine, and open ${them} in all firewalls${other}`;
    }
    return `${fault}; open ${them} in the firewalls of this machine and its provider, ` +
      "or pass --advertise-addr with an address that the members reach";
  }

  /** Returns a warning for each closed port that a member can do without. */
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
      // The kernel answers the handshake.
      this.#ports.set(purpose, this.#stack.use(Deno.listen({ hostname: bind.host, port })).addr.port);
      return;
    }
    // The answer must come from the address that was called.
    const hostname = isAnyAddress(bind.host) && own.includes(host) ? host : bind.host;
    const socket = Deno.listenDatagram({ transport: "udp", hostname, port });
    this.#stack.defer(() => socket.close());
    this.#ports.set(purpose, (socket.addr as Deno.NetAddr).port);
    // If that fails, the member reports the port as closed.
    this.#echo(socket).catch(() => {});
  }

  async #echo(socket: Deno.DatagramConn): Promise<void> {
    for await (const [bytes, from] of socket) {
      if (isSame(bytes, this.#mark)) await socket.send(bytes, from);
    }
  }
}

/** Returns the datagram of a call-back. Only the joining node answers it, not another machine that has the same private address. */
function markOf(transcript: Uint8Array): Uint8Array<ArrayBuffer> {
  return new Uint8Array(createHash("sha256").update("hypercore call-back 1").update(transcript).digest());
}
