import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { parseSubnet } from "../../../runtime/network/subnet.ts";
import { subnetsOf, type Tunnel, type TunnelPeer } from "../../../runtime/network/tunnel/contract.ts";
import type { Life } from "../../cluster/core/state_table.ts";

/** Maximum number of tunnel probes that one tick starts. Further probes wait for a later tick. */
export const MAX_PROBES_PER_TICK = 8;
/**
 * Interval between the probes of a working tunnel path, in milliseconds: `INTERVAL_PER_PEER_MS` times the
 * number of peers, but at least `INTERVAL_MS`.
 */
const INTERVAL_MS = 30_000, INTERVAL_PER_PEER_MS = 6_000;
/**
 * Shorter interval between the probes of the tunnel to another node, in milliseconds. It applies while the
 * probes go unanswered or that node's agent is down. The interval is `DOUBT_PER_PEER_MS` times the number of
 * peers, but at least `DOUBT_MS`.
 */
const DOUBT_MS = 2_000, DOUBT_PER_PEER_MS = 67;
/** How long an unanswered probe counts as evidence that a machine is unresponsive, in milliseconds. */
const EVIDENCE_MS = 4_000;
/**
 * Number of unanswered probes after which a machine counts as dead, if the machine kept responding after its
 * agent went down.
 */
const MISSES_WITHOUT_AGENT = 3;
/**
 * The packet size that every IPv4 host accepts (RFC 791), and the step between the larger sizes that MTU
 * discovery tries, in bytes.
 */
const MIN_MTU = 576, MTU_STEP = 32;

/** Returns the interval between the probes of a working tunnel to another node, in milliseconds. */
export function probeIntervalMs(peers: number): number {
  return Math.max(INTERVAL_MS, peers * INTERVAL_PER_PEER_MS);
}

/** What this node knows about the tunnel path to a peer. */
interface Path {
  readonly peer: TunnelPeer;
  life: Life;
  /** MTU of the path: the largest packet size that got a response in the last successful probe, in bytes. */
  mtu?: number;
  /** Number of consecutive unanswered probes. */
  misses: number;
  /** When the last probe finished, on the monotonic clock. `dueMs` is the time of the next probe. */
  probedMs: number;
  dueMs: number;
  probing?: Promise<void>;
  /**
   * Whether the peer's kernel has responded to a probe since the peer's membership state (`life`) last
   * changed.
   */
  hasAnswered?: boolean;
  isDead?: boolean;
}

export interface PathsOptions {
  tunnel: Pick<Tunnel, "mtu" | "echo" | "verify">;
  lifeOf: (nodeId: string) => Life;
  /** Called when the result of {@linkcode Paths.mtuOf} or {@linkcode Paths.isDead} changes. */
  onChange: () => void;
  /**
   * Called when a node is not live and the node's kernel does not respond either, once for each of the node's
   * subnets.
   */
  onDead: (subnet: string) => void;
  /** Monotonic clock, milliseconds. */
  nowMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/**
 * Probes the tunnel peers with full-size packets, which the peers' kernels answer. This finds each path's
 * MTU, and distinguishes a dead machine from a dead agent.
 */
export class Paths {
  readonly #options: PathsOptions;
  #paths = new Map<string, Path>();

  constructor(options: PathsOptions) {
    this.#options = options;
  }

  /** Sets the peers, by node id. New and changed peers are probed next. */
  set(peers: ReadonlyMap<string, TunnelPeer>): void {
    this.#paths = new Map(
      peers.entries().map(([id, peer]) => {
        const known = this.#paths.get(id);
        const isSame = known &&
          (["subnet", "host", "port", "publicKey"] as const).every((key) => known.peer[key] === peer[key]);
        return [
          id,
          isSame
            ? Object.assign(known, { peer })
            : { peer, life: "live", misses: 0, probedMs: -Infinity, dueMs: 0 },
        ];
      }),
    );
  }

  /** Returns the result of the last probe of the tunnel to the peer `id`. */
  statusOf(id: string): { status: "up" | "silent" | "unknown"; mtu?: number } {
    const path = this.#paths.get(id);
    if (path === undefined || path.probedMs === -Infinity || this.#options.tunnel.mtu === undefined) {
      return { status: "unknown" };
    }
    return path.misses > 0 ? { status: "silent" } : { status: "up", mtu: path.mtu };
  }

  /** Returns a path's MTU in bytes; undefined until a probe is answered. */
  mtuOf(id: string): number | undefined {
    return this.#paths.get(id)?.mtu;
  }

  /**
   * Reports whether a node's machine is dead: the node is not live, and the kernel does not respond either.
   */
  isDead(id: string): boolean {
    return this.#paths.get(id)?.isDead === true;
  }

  /**
   * Schedules an immediate probe of the tunnel to every other node. The probes also inform the WireGuard
   * peers of this node's new address or sessions.
   */
  probeAll(): void {
    for (const path of this.#paths.values()) path.dueMs = 0;
  }

  /** Notices failed nodes, and starts the probes that are due. Call it several times per second. */
  tick(): void {
    const nowMs = this.#options.nowMs();
    const due: [string, number][] = [];
    for (const [id, path] of this.#paths) {
      this.#judge(id, path);
      if (path.dueMs <= nowMs && path.probing === undefined) due.push([id, path.dueMs]);
    }
    for (const [id] of due.sort((a, b) => a[1] - b[1]).slice(0, MAX_PROBES_PER_TICK)) void this.probe(id);
  }

  /** Probes the tunnel to the peer `id` now, or waits for the probe in progress. Never throws. */
  async probe(id: string): Promise<void> {
    const path = this.#paths.get(id);
    const { tunnel, nowMs, log } = this.#options;
    if (path === undefined || tunnel.mtu === undefined) return;
    await (path.probing ??= this.#measure(path, tunnel.mtu).catch(
      onFailure(log).debug("cannot test the tunnel to a node", { node: id }),
    ).then(() => {
      path.probing = undefined;
      if (this.#paths.get(id) !== path || this.#options.signal.aborted) return;
      const isInDoubt = path.life === "live" ? path.misses > 0 || path.mtu === undefined : !path.isDead;
      const isDying = path.life !== "live" && isInDoubt && path.misses > 0;
      const { size } = this.#paths;
      const intervalMs = isInDoubt ? Math.max(DOUBT_MS, size * DOUBT_PER_PEER_MS) : probeIntervalMs(size);
      path.dueMs = nowMs() + (isDying ? 0 : intervalMs);
      this.#judge(id, path);
    }));
  }

  async #measure(path: Path, full: number): Promise<void> {
    const { tunnel, onChange, nowMs, signal, log } = this.#options;
    const { gateway } = parseSubnet(path.peer.subnet);
    let mtu = await tunnel.echo(gateway, { sizes: [full, MIN_MTU], signal });
    if (mtu > 0 && path.isDead) onChange();
    if (mtu > 0) Object.assign(path, { misses: 0, isDead: false, hasAnswered: true });
    if (mtu > 0 && mtu < full) {
      const steps = Array.from(
        { length: Math.ceil((full - MIN_MTU) / MTU_STEP) },
        (_, n) => MIN_MTU + n * MTU_STEP,
      );
      mtu = await tunnel.echo(gateway, { sizes: [full, ...steps.reverse()], signal });
    }
    path.probedMs = nowMs();
    if (mtu === 0) {
      // After the first unanswered probe, check this node's own tunnel configuration, because the fault may
      // be here.
      if (path.misses++ === 0) tunnel.verify();
      return;
    }
    if (mtu === path.mtu) return;
    if (mtu < full) log.warn("the network drops large packets to a node", { address: path.peer.host, mtu });
    path.mtu = mtu;
    onChange();
  }

  #judge(id: string, path: Path): void {
    const { lifeOf, onChange, onDead, nowMs } = this.#options;
    const life = lifeOf(id);
    if ((life === "live") !== (path.life === "live")) {
      if (path.isDead) onChange();
      Object.assign(path, { dueMs: -1, hasAnswered: false, isDead: false });
    }
    path.life = life;
    if (life === "live" || path.isDead) return;
    const needed = life === "left" || path.hasAnswered ? MISSES_WITHOUT_AGENT : 1;
    if (path.misses < needed || nowMs() - path.probedMs > EVIDENCE_MS) return;
    path.isDead = true;
    onChange();
    for (const subnet of subnetsOf(path.peer)) onDead(subnet);
  }
}
