import { PEER_LIMITS } from "../../agent/cluster/peer/limits.ts";
import { probeIntervalMs } from "../../agent/network/tunnel/paths.ts";
import { Compressor } from "../../gossip/codec/compress.ts";
import { ENCRYPTION_OVERHEAD } from "../../gossip/codec/keyring.ts";
import type { World } from "./world.ts";

// Sizes in bytes with Ethernet headers, in both directions together. They are from captures of real agents; see README.md.
/** Headers of Ethernet, IPv4 and UDP. */
const UDP_BYTES = 42;
/** Headers of a TCP segment, and its maximum payload. */
const [SEGMENT_BYTES, MSS] = [66, 1_448];
/** Segments without data of a short TCP connection. */
const TCP_BYTES = 2 * 74 + 6 * SEGMENT_BYTES;
/** A connection between agents: TCP, TLS, the proof of membership, and the settings of HTTP/2. */
const CONNECTION_BYTES = 5_000;
/** A ping of HTTP/2 with its answer. */
const PING_BYTES = 276;
/** A call without its messages. Counted on a loopback interface: ten packets. */
export const CALL_BYTES = 778;
/** A probe of the tunnel: two echoes with their answers, and a keepalive of WireGuard. */
const TUNNEL_PROBE_BYTES = 2 * (1_494 + 650) + 74;
/** A handshake of WireGuard, and the time for which its keys are used, milliseconds. */
const [REKEY_BYTES, REKEY_MS] = [190 + 134, 120_000];

/** Bytes that nodes have sent, by their cause. */
export interface Traffic {
  /** UDP of gossip: probes, heartbeats and events. */
  packets: number;
  /** TCP of gossip, mostly push/pull. */
  streams: number;
  /** Calls between agents, with their connections. */
  calls: number;
  /** Probes through WireGuard. */
  tunnel: number;
}

/** Counts what a simulated cluster would send on Ethernet: with headers, encryption and compression, and with what it does not simulate. */
export class Wire {
  readonly #world: World;
  readonly #compressor = new Compressor();
  /** Compression ratios by the logarithm of a message's size. To compress each push/pull would take too long. */
  readonly #ratios = new Map<number, number>();
  readonly #sizes = new WeakMap<object, number>();
  /** End of each open connection between agents, by the indexes of its callee and its caller. */
  readonly #openUntilMs = new Map<number, Map<number, number>>();
  #streams = 0;
  #calls = 0;
  /** Largest number of connections that a node has had from others at one time. */
  mostConnections = 0;

  constructor(world: World) {
    this.#world = world;
    world.network.onStream = (message, isFirst) => {
      this.#streams += inSegments(this.#compressed(message) + ENCRYPTION_OVERHEAD) +
        (isFirst ? TCP_BYTES : 0);
    };
  }

  /** Counts a call, and the connection with its pings until it is closed as idle. */
  call(from: number, to: number): void {
    const { nowMs } = this.#world, { clientIdleMs, serverPingMs } = PEER_LIMITS;
    const open = this.#openUntilMs.get(to) ?? new Map<number, number>();
    this.#openUntilMs.set(to, open);
    // The order of insertion is that of the ends.
    for (const [caller, untilMs] of open) {
      if (untilMs > nowMs) break;
      open.delete(caller);
    }
    const addedMs = nowMs + clientIdleMs - (open.get(from) ?? nowMs);
    const pings = addedMs / serverPingMs;
    this.#calls += CALL_BYTES + pings * PING_BYTES + (open.delete(from) ? 0 : CONNECTION_BYTES);
    open.set(from, nowMs + clientIdleMs);
    this.mostConnections = Math.max(this.mostConnections, open.size);
  }

  /** Counts a message of a call. `size` returns its bytes, and is called once for each `message`. */
  payload(message: object, size: () => number): void {
    if (!this.#sizes.has(message)) this.#sizes.set(message, size());
    this.#calls += inSegments(this.#sizes.get(message)!) - SEGMENT_BYTES;
  }

  /** Runs a part of the simulation. Returns the bytes that a node has sent per second meanwhile, on average. */
  during(run: () => void): Traffic & { total: number } {
    const world = this.#world, [before, startMs] = [this.#sent(), world.nowMs];
    run();
    const after = this.#sent(), seconds = (world.nowMs - startMs) / 1_000;
    const rate = (part: keyof Traffic) =>
      Math.round((after[part] - before[part]) / world.nodes.length / seconds);
    const parts = {
      packets: rate("packets"),
      streams: rate("streams"),
      calls: rate("calls"),
      tunnel: rate("tunnel"),
    };
    return { total: Object.values(parts).reduce((a, b) => a + b), ...parts };
  }

  #sent(): Traffic {
    const { network, nodes, nowMs } = this.#world;
    const peers = nodes.length - 1, intervalMs = probeIntervalMs(peers);
    const perPath = TUNNEL_PROBE_BYTES / intervalMs + REKEY_BYTES / Math.max(intervalMs, 2 * REKEY_MS);
    return {
      packets: network.bytes + network.packets * (UDP_BYTES + ENCRYPTION_OVERHEAD),
      streams: this.#streams,
      calls: this.#calls,
      tunnel: nodes.length * peers * perPath * nowMs,
    };
  }

  #compressed(message: Uint8Array): number {
    const size = Math.round(Math.log2(message.length));
    if (!this.#ratios.has(size)) {
      this.#ratios.set(size, this.#compressor.compress(message).length / message.length);
    }
    return message.length * this.#ratios.get(size)!;
  }
}

function inSegments(bytes: number): number {
  return bytes + Math.max(1, Math.ceil(bytes / MSS)) * SEGMENT_BYTES;
}
