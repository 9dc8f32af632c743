import { DecodeError } from "./codec/error.ts";
import { NO_BYTES } from "./codec/text.ts";
import type { Keyring } from "./codec/keyring.ts";
import { PacketCodec } from "./codec/packet.ts";
import { Endpoint } from "./endpoint.ts";
import { DEFAULT_EAGER, type MemberlistConfig, PROFILES } from "./memberlist/config.ts";
import type { Effect } from "./memberlist/context.ts";
import { seededRandom } from "./random.ts";
import { DEFAULT_SERF_CONFIG, type SerfConfig } from "./serf/config.ts";
import type { SerfEvent } from "./serf/events.ts";
import { SerfCore } from "./serf/serf_core.ts";

/** In-memory network without latency, for unit tests of {@linkcode SerfCore}. */
export class Bench {
  nowMs = 0;
  readonly cores = new Map<string, SerfCore>();
  readonly events = new Map<string, SerfEvent[]>();
  readonly #down = new Set<string>();
  readonly #deaf = new Set<string>();
  readonly #muted = new Set<string>();
  /** Called for each packet, even if it is not delivered. */
  onPacket: ((from: string, to: Endpoint, messages: Uint8Array[]) => void) | undefined;
  #streamId = 0;

  /** Adds a {@linkcode SerfCore} at 127.0.0.1 and starts it. `port` also seeds its random generator. */
  add(
    name: string,
    port: number,
    options: {
      memberlist?: Partial<MemberlistConfig>;
      serf?: Partial<SerfConfig>;
      keyring?: Keyring;
      label?: string;
    } = {},
  ): SerfCore {
    const core = new SerfCore({
      random: seededRandom(port),
      keyring: options.keyring,
      label: options.label,
      tags: new Map([["name", name]]),
      serf: { ...DEFAULT_SERF_CONFIG, ...options.serf },
      advertise: new Endpoint(new Uint8Array([127, 0, 0, 1]), port),
      memberlist: {
        ...PROFILES.lan,
        name,
        meta: NO_BYTES,
        vsn: new Uint8Array([1, 5, 2, 2, 5, 4]),
        udpBufferBytes: 1400,
        eager: DEFAULT_EAGER,
        deadNodeReclaimMs: 0,
        verifyMoves: true,
        lastCall: true,
        ...options.memberlist,
      },
    });
    this.cores.set(name, core);
    this.events.set(name, []);
    core.start(this.nowMs);
    this.settle();
    return core;
  }

  /** Disconnects a node from the network; with `isDown` false, reconnects it. */
  cut(name: string, isDown = true): void {
    if (isDown) this.#down.add(name);
    else this.#down.delete(name);
  }

  /** Drops all packets to a node, but not its streams. With `isDeaf` false, delivers packets again. */
  deafen(name: string, isDeaf = true): void {
    if (isDeaf) this.#deaf.add(name);
    else this.#deaf.delete(name);
  }

  /**
   * Drops everything that a node sends, which also breaks streams to that node. With `isMuted` false,
   * delivers the node's traffic again.
   */
  mute(name: string, isMuted = true): void {
    if (isMuted) this.#muted.add(name);
    else this.#muted.delete(name);
  }

  /** Makes the node `name` join the cluster of the node `to`. Returns the error, if any. */
  join(name: string, to: string): string | undefined {
    let result: string | undefined = "no answer";
    const target = this.cores.get(to)!.memberlist.self.endpoint;
    this.cores.get(name)!.join(this.nowMs, target, { ignoreOld: true }, (error) => result = error);
    this.settle();
    return result;
  }

  /** Advances the clock and runs the timers. */
  advance(ms: number): void {
    const endMs = this.nowMs + ms;
    for (;;) {
      let next = endMs;
      for (const core of this.cores.values()) next = Math.min(next, core.memberlist.nextWakeMs() ?? endMs);
      this.nowMs = Math.max(this.nowMs, next);
      for (const core of this.cores.values()) core.memberlist.tick(this.nowMs);
      this.settle();
      if (next >= endMs) return;
    }
  }

  /** Delivers all packets and streams in flight. */
  settle(): void {
    for (let busy = true; busy;) {
      busy = false;
      for (const [name, core] of this.cores) {
        this.events.get(name)!.push(...core.takeEvents());
        const effects = core.memberlist.takeEffects();
        busy ||= effects.length > 0;
        for (const effect of effects) this.#perform(name, core, effect);
      }
    }
  }

  #perform(name: string, core: SerfCore, effect: Effect): void {
    if (effect.kind === "answer") return;
    const target = this.#at(effect.to);
    const cut = target === undefined || this.#down.has(name) || this.#muted.has(name) ||
      this.#down.has(target.memberlist.self.name);
    if (effect.kind === "packet") {
      this.onPacket?.(name, effect.to, unpack(effect.packet));
      if (cut || this.#deaf.has(target.memberlist.self.name)) return;
      target.memberlist.receivePacket(this.nowMs, core.memberlist.self.endpoint, effect.packet);
      return;
    }
    if (cut || this.#muted.has(target.memberlist.self.name)) {
      return core.memberlist.dialed(this.nowMs, effect.id, { error: "connection refused" });
    }
    try {
      const request = target.memberlist.streamCodec.reader({ accepted: true }).push(effect.request)!;
      const id = ++this.#streamId;
      target.memberlist.receiveStream(this.nowMs, id, request);
      const rest: Effect[] = [];
      let answer: Uint8Array | undefined;
      for (const other of target.memberlist.takeEffects()) {
        if (other.kind === "answer" && other.id === id) answer = other.bytes;
        else rest.push(other);
      }
      const message = answer && core.memberlist.streamCodec.reader({ accepted: false }).push(answer);
      core.memberlist.dialed(this.nowMs, effect.id, { message });
      for (const other of rest) this.#perform(target.memberlist.self.name, target, other);
    } catch (error) {
      const refused = error instanceof DecodeError && error.sealed;
      core.memberlist.dialed(this.nowMs, effect.id, { error: String(error), refused });
    }
  }

  #at(to: Endpoint): SerfCore | undefined {
    for (const core of this.cores.values()) {
      if (core.memberlist.self.endpoint.equals(to.addr, to.port)) return core;
    }
  }
}

/** Returns the messages in an unlabeled packet; none if the packet is encrypted. */
function unpack(packet: Uint8Array): Uint8Array[] {
  const messages: Uint8Array[] = [];
  try {
    new PacketCodec({ random: seededRandom(0) }).open(packet, (bytes, start, end) => {
      messages.push(bytes.slice(start, end));
    });
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
  }
  return messages;
}
