import { lastErrno, libc } from "../../deno/c_library.ts";
import { sleep } from "../../lib/async.ts";
import { cannot } from "../../lib/errors.ts";
import { parseAddress } from "../../lib/ip_address.ts";
import { withinNamespace } from "./enter_namespace.ts";

/**
 * Default timeout of a port probe, in milliseconds. It is counted in polls instead of clock time, so that a
 * stall of this process does not cause a timeout.
 */
const ANSWER_MS = 5_000;
/**
 * Interval between a probe's attempts, in milliseconds. Earlier attempts stay open, so that a slow link can
 * still answer them.
 */
const ATTEMPT_MS = 1_000;
/**
 * How often to poll for the results of port probes, in milliseconds: during the first attempt, and during
 * later attempts.
 */
const FIRST_POLL_MS = 5, POLL_MS = 20;

const AF_INET = 2, AF_INET6 = 10, SOCK_STREAM = 1, SOCK_DGRAM = 2;
const SOCK_NONBLOCK = 0o4000, O_CLOEXEC = 0o2000000;
const SOL_SOCKET = 1, SO_ERROR = 4, SO_LINGER = 13, IPPROTO_TCP = 6, TCP_QUICKACK = 12;
const POLLIN = 1, POLLOUT = 4;
const EAFNOSUPPORT = 97, EADDRNOTAVAIL = 99, ENETUNREACH = 101, ECONNREFUSED = 111, EINPROGRESS = 115;

/**
 * Result of a port probe:
 *
 * - `open`: a TCP server listens, or a datagram was answered.
 * - `refused`: a reset or "port unreachable" came back. Nothing listens, or a firewall rejects the packet.
 * - `unroutable`: this machine or a router has no route.
 * - `silent`: nothing came back, or only an error of a firewall.
 */
export type PortState = "open" | "refused" | "unroutable" | "silent";

/** A port to probe. */
export interface PortTarget {
  /** IPv4 or IPv6 address. Anything else is `unroutable`. */
  host: string;
  port: number;
  /** A UDP datagram that the server answers. If absent, the probe is a TCP handshake. */
  datagram?: Uint8Array<ArrayBuffer>;
}

export interface ProbeSettings {
  /** Path of the network namespace from which to send the probe. Defaults to this process's namespace. */
  netnsPath?: string;
  /** How long to wait for an answer, in milliseconds; {@linkcode ANSWER_MS} by default. */
  timeoutMs?: number;
  /**
   * Whether to keep probing after the port has refused the probe, or after there was no route to it. Set this
   * for a port that is known to be open.
   */
  insists?: boolean;
  signal?: AbortSignal;
}

/**
 * Probes ports with real packets. Each attempt uses a new source port, so a firewall cannot mistake it for
 * part of an established connection. A TCP server sees no connection, because a reset is sent instead of the
 * handshake's last acknowledgment.
 */
export class PortProber {
  /**
   * Probes a port and returns its state. Throws `failed` if this machine cannot open a socket, and the
   * signal's reason if it aborts.
   */
  async probe(target: PortTarget, settings: ProbeSettings = {}): Promise<PortState> {
    const { netnsPath, timeoutMs = ANSWER_MS, insists, signal } = settings;
    const pending = new Set<number>();
    let failure: PortState = "silent";
    try {
      for (let waitedMs = 0; waitedMs < timeoutMs; waitedMs += pollMs(waitedMs)) {
        const errors = waitedMs % ATTEMPT_MS === 0 ? this.#attempt(target, { netnsPath, pending }) : [];
        errors.push(...this.#results(pending, target.datagram ? POLLIN : POLLOUT));
        if (errors.includes(0)) return "open";
        if (errors.length > 0) failure = stateOf(errors[0]);
        if (failure !== "silent" && !insists) break;
        await sleep(pollMs(waitedMs), signal);
      }
      return failure;
    } finally {
      for (const fd of pending) libc.close(fd);
    }
  }

  /**
   * Calls `create` in the network namespace at `netnsPath`, or in this process's namespace if there is no
   * path; see {@linkcode withinNamespace}.
   */
  within<T>(netnsPath: string | undefined, create: () => T): T {
    return netnsPath === undefined ? create() : withinNamespace(netnsPath, create);
  }

  /**
   * Sends one packet from a new socket, and adds the socket to `pending`. If sending fails at once, returns
   * the errno instead.
   */
  #attempt(
    { host, port, datagram }: PortTarget,
    { netnsPath, pending }: { netnsPath?: string; pending: Set<number> },
  ): number[] {
    const { socket, setsockopt, connect, send, close } = libc;
    const bytes = parseAddress(host);
    if (bytes === undefined) return [ENETUNREACH];
    const [family, size, at] = bytes.length === 4 ? [AF_INET, 16, 4] : [AF_INET6, 28, 8];
    const fd = this.within(netnsPath, () => {
      const fd = socket(family, (datagram ? SOCK_DGRAM : SOCK_STREAM) | SOCK_NONBLOCK | O_CLOEXEC, 0);
      return fd < 0 && lastErrno() === EAFNOSUPPORT ? undefined : this.#must(fd, "socket");
    });
    if (fd === undefined) return [ENETUNREACH];
    if (!datagram) {
      setsockopt(fd, IPPROTO_TCP, TCP_QUICKACK, Int32Array.of(0), 4);
      setsockopt(fd, SOL_SOCKET, SO_LINGER, Int32Array.of(1, 0), 8);
    }
    const address = new Uint8Array(size);
    address.set([family, 0, port >> 8, port & 0xff]);
    address.set(bytes, at);
    const isSent = connect(fd, address, size) === 0 &&
      (!datagram || send(fd, datagram, BigInt(datagram.length), 0) >= 0);
    const errno = isSent ? EINPROGRESS : lastErrno();
    if (errno === EINPROGRESS) pending.add(fd);
    else close(fd);
    return errno === EINPROGRESS ? [] : [errno];
  }

  /**
   * Closes the pending sockets that have a result, and returns their errno values. 0 means that the port
   * answered.
   */
  #results(pending: Set<number>, event: number): number[] {
    const { poll, getsockopt, close } = libc;
    return [...pending].filter((fd) => poll(Int32Array.of(fd, event), 1n, 0) > 0).map((fd) => {
      const error = new Int32Array(1);
      getsockopt(fd, SOL_SOCKET, SO_ERROR, error, Int32Array.of(4));
      pending.delete(fd);
      close(fd);
      return error[0];
    });
  }

  #must(result: number, call: string): number {
    if (result >= 0) return result;
    throw cannot("probe a port", "failed", `${call} fails with error ${lastErrno()}`);
  }
}

function pollMs(waitedMs: number): number {
  return waitedMs < ATTEMPT_MS ? FIRST_POLL_MS : POLL_MS;
}

function stateOf(errno: number): PortState {
  if (errno === ECONNREFUSED) return "refused";
  return errno === ENETUNREACH || errno === EADDRNOTAVAIL ? "unroutable" : "silent";
}
