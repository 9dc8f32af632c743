import { create } from "@bufbuild/protobuf";
import type { Derive, LocalState } from "../../agent/cluster/core/contract.ts";
import { HEARTBEAT_MS } from "../../agent/cluster/core/limits.ts";
import { quietPaceOf } from "../../agent/cluster/core/broadcast/own_state.ts";
import { TAG } from "../../agent/cluster/core/tags.ts";
import { MAX_SHARED_OBSERVATIONS } from "../../agent/trust/beacon/reputation.ts";
import { pushPullScale } from "../../gossip/memberlist/exchanges.ts";
import { seededRandom } from "../../gossip/random.ts";
import {
  BeaconMetadataSchema,
  PeerObservationSchema,
  ReplicaSchema,
  VmSpawnRequestSchema,
  WorkloadProofSchema,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { clusterTags, EPOCH_MS, type SimAgent } from "./cluster_agent.ts";
import type { Record } from "./cluster_runtime.ts";
import { ClusterWorld } from "./cluster_world.ts";
import { Wire } from "./wire.ts";

/** Number of replicas of each application. */
export const REPLICAS = 4;
/** Size of a proof's metrics in a state, bytes. */
const METRICS_BYTES = 700;
const NO_IDS: ReadonlySet<string> = new Set();

export interface FormedClusterOptions {
  seed: number;
  nodes: number;
  /** Number of workloads of all nodes together. */
  workloads: number;
  /**
   * Number of agents that index all workloads; all by default. The others know all states too, but index only the workloads that change
   * and those of `doomed` nodes. Thousands of complete indexes would not fit into memory.
   */
  observers?: number;
  /** Number of nodes that the simulation may let fail. */
  doomed?: number;
}

/**
 * A settled cluster with default settings, whose tags, states and their periodic changes are as large as those of real agents.
 * Its nodes have not joined, but are handed each other's states.
 */
export class FormedCluster {
  readonly world: ClusterWorld;
  readonly wire: Wire;
  readonly observers: readonly SimAgent[];
  readonly doomed: readonly SimAgent[];
  /** Number of measurements that each agent has made: of its beacon, of other nodes and of its workloads. */
  readonly #rounds = new Map<SimAgent, number>();
  readonly #doomedIds: ReadonlySet<string>;
  #publishing: SimAgent | undefined;

  constructor({ seed, nodes, workloads, observers = nodes, doomed = 0 }: FormedClusterOptions) {
    const options = { seed, nodes, profile: "hypercore", quorum: "majority", memoryMiB: 1 << 16 } as const;
    const world = this.world = new ClusterWorld({ ...options, tags: realTags(seed) });
    const rest = [...world.agents];
    this.doomed = Array.from({ length: doomed }, () => rest.splice(world.random.int(rest.length), 1)[0]);
    this.#doomedIds = new Set(this.doomed.map(({ id }) => id));
    this.observers = rest.slice(0, observers);
    for (let i = 0; i < workloads; i++) {
      // The replicas of an application are far apart.
      const record = this.replica(Math.floor(i / REPLICAS), i % REPLICAS);
      world.agents[i * 7_919 % nodes].runtime.adopt(record);
      world.wanted.set(record.id, record);
    }
    for (const agent of world.agents) this.#equip(agent);
    this.#form();
    this.wire = world.wire = new Wire(world.gossip);
    for (const agent of world.agents) this.#publishRegularly(agent);
  }

  /** Returns a new replica of an application. */
  replica(application: number, slot: number): Record {
    const { random, requests, nowMs } = this.world, id = random.bytes(6).toHex();
    const request = create(VmSpawnRequestSchema, {
      imageRef: `registry.example.com/team/service-${application}:1.0.0`,
      imageDigest: `sha256:${random.bytes(32).toHex()}`,
      name: `app-${application}-web-${id}`,
      memory: 128,
      ports: { 80: 8080 },
      env: ["DATABASE_URL=secret", "LOG_LEVEL=info"],
      replica: create(ReplicaSchema, { application: `app-${application}`, service: "web", slot: slot + 1 }),
    });
    requests.templates.set(id, request);
    return { id, request, generation: 1n, restarts: 0, createdAtMs: BigInt(EPOCH_MS + Math.round(nowMs)) };
  }

  #equip(agent: SimAgent): void {
    const { world } = this, { bytes } = world.random;
    const signature = bytes(64).toBase64(), pace = quietPaceOf(agent.id, world.agents.length);
    agent.coreOptions = {
      signer: { publicKey: new Uint8Array(bytes(32)), rotations: [], sign: () => signature },
      quietPace: () => ({ ...pace, intervalMs: this.#publishing === agent ? 1 : Number.MAX_SAFE_INTEGER }),
      derive: this.observers.includes(agent) ? world.derive : this.#withoutIndex(),
    };
    const proven = new WeakMap<WorkloadState, WorkloadState>();
    agent.complete = (state) => {
      const round = this.#rounds.get(agent) ?? 0;
      const workloads = state.workloads.map((each) => {
        if (proven.get(each)?.proof?.proofTimestamp !== BigInt(round)) {
          proven.set(each, withProof(each, round));
        }
        return proven.get(each)!;
      });
      return { ...state, workloads, ...measurements(round, world.agents.length) };
    };
  }

  /** Returns a {@linkcode Derive} that hides the ids of the first workloads of all nodes but the doomed ones. */
  #withoutIndex(): Derive {
    return (source, base, make) => {
      const value = this.world.derive!(source, base, make);
      const { state } = value as { state?: { header?: { node: { id: string } } } };
      const isHidden = this.world.isForming && state?.header && !this.#doomedIds.has(state.header.node.id);
      return isHidden ? { ...value, ids: NO_IDS } : value;
    };
  }

  #form(): void {
    const { world, world: { agents, gossip } } = this;
    world.isForming = true;
    // The first push/pulls are spread over the interval of a cluster of this size, not over that of a lone node.
    const configs = gossip.nodes.map(({ core }) => core.memberlist.config),
      { pushPullIntervalMs } = configs[0];
    for (const each of configs) each.pushPullIntervalMs = pushPullScale(pushPullIntervalMs, agents.length);
    world.startKnown();
    for (const each of configs) each.pushPullIntervalMs = pushPullIntervalMs;
    // The agents learn the members first.
    const updates = agents.map(({ core }) => world.overTheWire(core.ownUpdate()));
    gossip.advance(world.nowMs + 60);
    for (const agent of agents) {
      const { core } = agent;
      agent.feed((nowMs) => updates.flatMap((update) => core.learned(nowMs, update, agent.id)));
    }
    gossip.advance(world.nowMs + 2 * HEARTBEAT_MS);
    world.isForming = false;
  }

  /** Lets an agent publish new measurements at its pace, as if it had run for a long time already. */
  #publishRegularly(agent: SimAgent): void {
    const { world } = this, { intervalMs } = quietPaceOf(agent.id, world.agents.length);
    const publish = () => {
      this.#rounds.set(agent, (this.#rounds.get(agent) ?? 0) + 1);
      this.#publishing = agent;
      agent.localChanged();
      this.#publishing = undefined;
      world.after(intervalMs, publish);
    };
    world.after(world.random.float() * intervalMs, publish);
  }
}

/** Returns a function for tags like those of real agents. The fingerprint also makes up for the shorter id. */
function realTags(seed: number): (name: string) => Map<string, string> {
  const { bytes } = seededRandom(seed);
  return (name) =>
    new Map([
      ...clusterTags(name),
      [TAG.fingerprint, bytes(45).toBase64()],
      [TAG.voter, bytes(8).toHex()],
      [TAG.hopPort, "7947"],
    ]);
}

function withProof(state: WorkloadState, round: number): WorkloadState {
  const proof = create(WorkloadProofSchema, {
    proofHash: "0".repeat(64),
    proofSignature: new Uint8Array(64),
    metrics: { all: "0".repeat(METRICS_BYTES) },
    proofTimestamp: BigInt(round),
  });
  return { ...state, proof };
}

function measurements(round: number, nodes: number): Pick<LocalState, "beacon" | "observations"> {
  const observation = create(PeerObservationSchema, {
    nodeId: new Uint8Array(16),
    score: 1_000,
    weight: round + 1,
  });
  return {
    beacon: create(BeaconMetadataSchema, {
      beaconNodeId: "0".repeat(32),
      nodeCapabilities: ["arch:amd64", "cgroup:v2", "containerd:1.7.24", "runtime:runc"],
      nodeSignature: new Uint8Array(64),
      timestamp: BigInt(EPOCH_MS + round),
      latencyMs: 1,
      jitterMs: 1,
      reputationScore: "0.999",
    }),
    observations: Array(Math.min(nodes - 1, MAX_SHARED_OBSERVATIONS)).fill(observation),
  };
}
