import { create } from "@bufbuild/protobuf";
import {
  type BeaconMetadata,
  type PeerObservation,
  PeerObservationSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { ClusterMember } from "../../cluster/core/contract.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import type { LocalNodeInfo, Measured } from "../policy/candidates.ts";
import { detectCapabilities, type DetectingEngine } from "./capabilities.ts";
import { idBytes, idText, type NodeIdentity } from "./identity.ts";
import { type LineMetrics, LineQuality, type ProbeResult } from "./line_quality.ts";
import { BeaconPublisher } from "./metadata.ts";
import type { BeaconObservation } from "./observation.ts";
import { registrationText, Registry, type RegistryState } from "./registry.ts";
import type { BeaconConfig, RegistryEndpoint } from "../../config.ts";
import {
  haveMoved,
  type PeerReport,
  Reputation,
  type ReputationEvent,
  type ReputationScore,
  type SharedObservation,
} from "./reputation.ts";

/**
 * Default settings of a node's beacon, the signed measurements that it publishes: its price and its initial
 * reputation.
 */
export const DEFAULT_BEACON: BeaconConfig = { pricePerGb: 0, reputation: 0.5 };

/** Interval at which this node updates its measurements and its beacon, in milliseconds. */
const BEACON_REFRESH_MS = 5_000;
/**
 * Interval between spot checks, in milliseconds. Each check verifies the proof of resource use that another
 * node has published for a random workload.
 */
export const SAMPLE_MS = 60_000;
/** Interval at which the machine's capabilities are detected again, milliseconds. */
const DETECT_MS = 600_000;
/** Timeout of the first detection of capabilities, in milliseconds. The agent's start waits for this detection. */
const FIRST_DETECT_MS = 3_000;

/** Methods of the gossip membership that {@linkcode NodeBeacon} uses. */
export interface MeasuredMembership {
  readonly serf: {
    readonly queueDepth: { total: number };
    listenProbes(listener: (outcome: ProbeResult) => void): () => void;
    rttMs(name: string): number | undefined;
    isAlive(name: string): boolean;
  };
  named(name: string): ClusterMember | undefined;
  listen(listener: { memberEvent?(member: ClusterMember, what: string): void }): () => void;
}

/** Data from which {@linkcode NodeBeacon} calculates the reputation of other nodes. */
export interface BeaconSources {
  nodes(): readonly NodeSummary[];
  /**
   * Verifies the proof of resource use that another node has published for a random workload. Returns the
   * node's id and the result, or undefined if no node has published a proof.
   */
  sampleProof?(): { nodeId: string; reputationEvent: ReputationEvent } | undefined;
}

export interface NodeBeaconOptions {
  identity: NodeIdentity;
  nodeName: string;
  version: string;
  engine: DetectingEngine;
  config?: BeaconConfig;
  /**
   * Called after this node's signed measurements or its published ratings of other nodes have changed. Must
   * announce this node's new state.
   */
  onChange: () => void;
  observe?: (observation: BeaconObservation) => void;
  log: Log;
}

/** Maintains this node's beacon (its signed measurements) and the reputation of other nodes. */
export class NodeBeacon implements AsyncDisposable {
  readonly #options: NodeBeaconOptions;
  readonly #config: BeaconConfig;
  readonly #publisher: BeaconPublisher;
  readonly #lines = new LineQuality();
  readonly #stack = new AsyncDisposableStack();
  readonly #reputation: Reputation;
  #membership: MeasuredMembership | undefined;
  #sources: BeaconSources | undefined;
  readonly #registry: Registry | undefined;
  #observations: PeerObservation[] = [];
  #shared: readonly SharedObservation[] = [];
  #sampledMs = 0;
  #capabilities: string[] = [];
  #detectedMs = -Infinity;
  #published: BeaconMetadata | undefined;

  private constructor(options: NodeBeaconOptions) {
    this.#options = options;
    this.#config = options.config ?? DEFAULT_BEACON;
    this.#publisher = new BeaconPublisher(options.identity);
    this.#reputation = new Reputation({ selfId: options.identity.nodeId });
    const { endpoint } = this.#config;
    if (endpoint !== undefined) this.#registry = this.#stack.use(this.#newRegistry(endpoint));
  }

  /** Creates the beacon and detects the capabilities of this machine. Measurements start with {@linkcode NodeBeacon.connect}. */
  static async open(options: NodeBeaconOptions): Promise<NodeBeacon> {
    const beacon = new NodeBeacon(options);
    const { promise, resolve } = Promise.withResolvers<void>();
    const limit = setTimeout(resolve, FIRST_DETECT_MS);
    await Promise.race([beacon.#detect(), promise]);
    clearTimeout(limit);
    beacon.#stack.use(repeat(() => beacon.refresh(), { everyMs: BEACON_REFRESH_MS }));
    return beacon;
  }

  /** Starts measuring the paths to other nodes by gossip probes, and reading the observations that other nodes share. */
  connect(membership: MeasuredMembership, sources: BeaconSources): void {
    this.#membership = membership;
    this.#sources = sources;
    this.#registry?.start();
    this.#stack.defer(membership.serf.listenProbes((outcome) => {
      this.#lines.record(outcome, performance.now());
      const id = membership.named(outcome.node)?.id;
      if (id !== undefined) this.note(id, outcome.via === "failed" ? "probe-failed" : "probe-answered");
    }));
    this.#stack.defer(membership.listen({
      memberEvent: (member, what) => {
        if (what === "failed" || what === "left" || what === "reaped") this.#lines.forget(member.name);
      },
    }));
  }

  /** Returns the beacon that this node publishes in its state. The object is replaced only when the beacon changes. */
  metadata(): BeaconMetadata {
    if (this.#published === undefined || !this.#publisher.isKeyCurrent) this.#published = this.#measure();
    return this.#published;
  }

  /**
   * Returns this node's ratings of other nodes, which it publishes in its state. The array is replaced only
   * when the ratings change.
   */
  observations(): PeerObservation[] {
    return this.#observations;
  }

  /** Records an event that improves or worsens the reputation of another node. */
  note(nodeId: string, reputationEvent: ReputationEvent): void {
    this.#reputation.note(nodeId, reputationEvent, performance.now());
  }

  /** Returns the reputation of a node from this node's point of view. */
  judge({ id, header }: Pick<NodeSummary, "id" | "header">): ReputationScore {
    const start = id === this.#options.identity.nodeId
      ? this.#config.reputation
      : header?.beacon?.startingReputation ?? 0;
    return this.#reputation.judge(id, start, performance.now());
  }

  /** State of the connection to the external beacon registry; undefined if none is configured. */
  get registry(): RegistryState | undefined {
    return this.#registry?.state;
  }

  /** Returns the capabilities, load, price and reputation of this node, for policies. */
  localNodeInfo(): LocalNodeInfo {
    const { capabilities, queueDepth, pricePerGb, reputation } = this.#status();
    return { capabilities, queueDepth, pricePerGb, reputation };
  }

  /**
   * Returns the measured quality of the path to a node, and the node's reputation. Without probes, the
   * latency is estimated from network coordinates. The reputation is omitted if the node's identity is not
   * verified, because such a node could escape a bad reputation by changing its id.
   */
  measured(node: Pick<NodeSummary, "id" | "name" | "header" | "isVerified">): Measured {
    const { name } = node;
    const metrics: LineMetrics = this.#lines.to(name, performance.now());
    const serf = this.#membership?.serf;
    const byCoordinates = serf?.isAlive(name) ? serf.rttMs(name) : undefined;
    return {
      ...(byCoordinates !== undefined && { latencyMs: byCoordinates }),
      ...metrics,
      ...(node.isVerified && { reputation: this.judge(node).score }),
    };
  }

  /** Detects the capabilities of this machine again. The next {@linkcode refresh} publishes them. */
  detectAgain(): void {
    this.#detect().catch((error) => {
      this.#options.log.warn("cannot detect this machine's capabilities", { error: String(error) });
    });
  }

  /**
   * Updates this node's signed measurements and its published ratings of other nodes. Runs every {@linkcode
   * BEACON_REFRESH_MS}.
   */
  refresh(): void {
    if (performance.now() - this.#detectedMs >= DETECT_MS) this.detectAgain();
    this.#listen();
    const [beacon, observations] = [this.#published, this.#observations];
    this.#published = this.#measure();
    this.#observe();
    if (this.#published !== beacon) this.#registry?.changed();
    if (this.#published !== beacon || this.#observations !== observations) this.#options.onChange();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#stack.disposeAsync();
  }

  #newRegistry(endpoint: RegistryEndpoint): Registry {
    const { identity, nodeName, version, observe, log } = this.#options;
    return new Registry({
      endpoint,
      registration: () =>
        registrationText(identity, { nodeName, version, beacon: this.metadata(), nowMs: Date.now() }),
      onState: (isConnected) => observe?.({ kind: "registry", isConnected }),
      log,
    });
  }

  #status() {
    return {
      capabilities: this.#capabilities,
      queueDepth: this.#membership?.serf.queueDepth.total ?? 0,
      pricePerGb: this.#config.pricePerGb,
      reputation: this.judge({ id: this.#options.identity.nodeId, header: undefined }).score,
      startingReputation: this.#config.reputation,
    };
  }

  /**
   * Updates the reputation of other nodes from the observations that nodes share. Every {@linkcode SAMPLE_MS}, also verifies the
   * published proof of a random workload on another node.
   */
  #listen(): void {
    const nowMs = performance.now();
    const reports = (this.#sources?.nodes() ?? []).flatMap((
      { id, isSelf, isVerified, life, header },
    ): PeerReport[] =>
      isSelf || !isVerified || life !== "live" || header === undefined ? [] : [{
        by: id,
        observations: header.observations.map(({ nodeId, score, weight }) => ({
          nodeId: idText(nodeId),
          score,
          weight,
        })),
      }]
    );
    this.#reputation.hear(reports, nowMs);
    if (nowMs - this.#sampledMs < SAMPLE_MS) return;
    this.#sampledMs = nowMs;
    const sample = this.#sources?.sampleProof?.();
    if (sample !== undefined) this.note(sample.nodeId, sample.reputationEvent);
  }

  /**
   * Updates the reputation scores that this node publishes about other nodes, if the scores have changed
   * significantly.
   */
  #observe(): void {
    const shared = this.#reputation.share(performance.now()).filter(({ nodeId }) =>
      idBytes(nodeId) !== undefined
    );
    if (!haveMoved(this.#shared, shared)) return;
    this.#shared = shared;
    this.#observations = shared.map(({ nodeId, score, weight }) =>
      create(PeerObservationSchema, { nodeId: idBytes(nodeId), score, weight })
    );
  }

  #measure(): BeaconMetadata {
    return this.#publisher.publish(
      { ...this.#status(), ...this.#lines.overall(performance.now()) },
      Date.now(),
    );
  }

  async #detect(): Promise<void> {
    this.#detectedMs = performance.now();
    this.#capabilities = await detectCapabilities(this.#options.engine);
  }
}
