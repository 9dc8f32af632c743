import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { clusterEventSubject } from "../../agent/cluster/core/broadcast/state_broadcaster.ts";
import type { Derive, MachineProbe } from "../../agent/cluster/core/contract.ts";
import { MACHINE_RETRY_MS, MAX_EVENT_BYTES } from "../../agent/cluster/core/limits.ts";
import { SENT_TO_ALL, TRANSIENT_EVENTS } from "../../agent/cluster/core/tags.ts";
import { SharedRequests } from "../../agent/cluster/core/testing.ts";
import type { Profile } from "../../gossip/memberlist/config.ts";
import type { Random } from "../../gossip/random.ts";
import { MemberStatus } from "../../gossip/serf/member.ts";
import type { Timer } from "../../gossip/timers.ts";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type StateUpdate, StateUpdateSchema } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { clusterTags, EPOCH_MS, idOf, SimAgent } from "./cluster_agent.ts";
import { SimMembers } from "./cluster_members.ts";
import type { Record } from "./cluster_runtime.ts";
import { commonStates } from "./common_states.ts";
import type { Wire } from "./wire.ts";
import { type SimNode, World } from "./world.ts";

/** Deliberate bugs; the checks must detect each. */
export const CANARIES = ["no-tombstones", "no-generations", "every-node-reschedules"] as const;
/** One of {@linkcode CANARIES}. */
export type Canary = typeof CANARIES[number];

/** Size of a TCP segment without data, bytes. */
const SEGMENT_BYTES = 40;

export interface ClusterWorldOptions {
  seed: number;
  nodes: number;
  profile: Profile;
  memoryMiB?: number;
  quorum?: "none" | "majority";
  canary?: Canary;
  /**
   * Whether each agent has its own copy of equal data. The simulation is the same, but slower, and needs more
   * memory.
   */
  isApart?: boolean;
  /** Whether agents probe the machines of nodes whose heartbeat is late; by default, in all profiles but `wan`. */
  probesMachines?: boolean;
  /** Maximum clock skew, milliseconds. */
  skewMs?: number;
  /** Returns the tags of a node; by default {@linkcode clusterTags}. */
  tags?: (name: string) => Map<string, string>;
}

/** A workload whose spawn was acknowledged. */
export interface Wanted {
  request: VmSpawnRequest;
  createdAtMs: bigint;
}

/**
 * Thousands of agents on one virtual clock: production cores of gossip and cluster, everything else
 * simulated.
 */
export class ClusterWorld {
  readonly gossip: World;
  readonly agents: SimAgent[];
  /** Requests for failover. The replication of their records is simulated in `records_test.ts`. */
  readonly requests = new SharedRequests();
  readonly counts = { reschedules: 0, events: 0, eventBytes: 0, calls: 0, spawns: 0, stops: 0, moves: 0 };
  /** Workloads whose spawn was acknowledged. */
  readonly wanted = new Map<string, Wanted>();
  /** Simulated time of each acknowledged stop, by workload id. */
  readonly stopped = new Map<string, number>();
  /** Ids of workloads whose spawn or stop was not acknowledged: they may exist or not. */
  readonly uncertain = new Set<string>();
  /** Number of placements by workload id. */
  readonly placements = new Map<string, number>();
  /** Shares the states that agents derive from equal messages. */
  readonly derive: Derive | undefined;
  readonly members = new SimMembers();
  /** Counts the bytes on the wire; absent unless a simulation needs that. */
  wire?: Wire;
  /** Whether gossip events are dropped and no states are relayed, because the nodes' states are handed to each other directly. */
  isForming = false;
  readonly #received = new WeakMap<StateUpdate, StateUpdate>();
  readonly #byId = new Map<string, SimAgent>();

  constructor(readonly options: ClusterWorldOptions) {
    const derive = this.derive = options.isApart ? undefined : commonStates();
    this.gossip = new World({
      ...options,
      eager: true,
      serf: {
        userEventSizeLimit: MAX_EVENT_BYTES,
        eventSubject: (event) => clusterEventSubject(event, derive),
        transientEvents: TRANSIENT_EVENTS,
        sentToAll: SENT_TO_ALL,
      },
      tags: options.tags ?? clusterTags,
    });
    this.agents = this.gossip.nodes.map((node) => new SimAgent(this, node, options.memoryMiB ?? 4_096));
    for (const agent of this.agents) {
      this.#byId.set(agent.id, agent);
      agent.skewMs = Math.round((this.random.float() * 2 - 1) * (options.skewMs ?? 0));
    }
    this.gossip.onEvent = (node, event) => this.agents[node.index].event(event);
  }

  get nowMs(): number {
    return this.gossip.nowMs;
  }

  get random(): Random {
    return this.gossip.random;
  }

  get up(): SimAgent[] {
    return this.agents.filter(({ node }) => node.up);
  }

  agent(nodeId: string): SimAgent | undefined {
    return this.#byId.get(nodeId);
  }

  pick<T>(from: readonly T[]): T {
    return from[this.random.int(from.length)];
  }

  after(delayMs: number, run: () => void): Timer {
    return this.gossip.at(this.nowMs + Math.max(0, delayMs), run);
  }

  /** Runs a function now, or once the stalled process resumes. */
  whenAwake(node: SimNode, run: () => void): void {
    if (this.nowMs >= node.stalledUntilMs) run();
    else this.gossip.at(node.stalledUntilMs, () => node.up && this.whenAwake(node, run));
  }

  /** Starts all nodes with complete member lists. */
  startKnown(): void {
    for (const agent of this.agents) agent.node.up = false;
    this.gossip.startKnown();
    for (const agent of this.agents) agent.start();
  }

  /** Kills an agent; with `machine` its containers as well. */
  kill(agent: SimAgent, options: { machine: boolean }): void {
    this.gossip.kill(agent.node);
    agent.isOff = options.machine;
    if (options.machine) agent.runtime.halt();
    else agent.runtime.abandon();
  }

  /** Restarts an agent, which joins through a random node and the members in its snapshot. */
  restart(agent: SimAgent, options: { moved?: boolean } = {}): void {
    const { node } = agent;
    const former = [...node.core.members.values()]
      .filter(({ name, status }) => name !== node.name && status === MemberStatus.alive)
      .map(({ name, endpoint }) => ({ name, endpoint }));
    this.gossip.restart(node, options);
    agent.start();
    const others = this.up.filter((each) => each !== agent);
    if (others.length > 0) this.gossip.join(node, this.pick(others).node);
    this.gossip.run(node, () => node.core.rejoin(this.nowMs, former));
  }

  sendEvent(node: SimNode, event: { name: string; payload: Uint8Array }): void {
    if (this.isForming) return;
    this.counts.events++;
    this.counts.eventBytes += event.payload.length;
    this.gossip.run(node, () => {
      node.core.userEvent(this.nowMs, event.name, event.payload, { coalesce: false });
    });
  }

  sendDirect(node: SimNode, { nodeIds, payload }: { nodeIds: readonly string[]; payload: Uint8Array }): void {
    const names = nodeIds.map((id) => this.#byId.get(id)!.node.name);
    this.gossip.run(node, () => node.core.sendDirect(names, payload));
  }

  /** Counts a placement of a workload. */
  placed(_on: SimAgent, { id }: Record): void {
    this.placements.set(id, (this.placements.get(id) ?? 0) + 1);
  }

  /**
   * Simulates a call between agents. It has the latency of a stream, fails if the called agent is down, and
   * times out if a partition separates them.
   */
  call<T>(
    from: SimAgent,
    nodeId: string,
    timeoutMs: number,
    serve: (to: SimAgent, reply: (answer: T | Error) => void) => void,
    done: (answer: T | Error) => void,
  ): void {
    this.counts.calls++;
    const { network } = this.gossip;
    const { core } = from;
    const to = this.#byId.get(nodeId);
    let isOver = false;
    const finish = (answer: T | Error) => {
      if (isOver) return;
      isOver = true;
      timeout.cancel();
      if (from.core === core && from.node.up) {
        this.whenAwake(from.node, () => from.core === core && done(answer));
      }
    };
    const timeout = this.after(timeoutMs, () => finish(new Error("did not answer in time")));
    const isCut = (a: SimAgent, b: SimAgent) => a !== b && network.isBlocked(a.node.index, b.node.index);
    if (to === undefined || isCut(from, to) || isCut(to, from)) return;
    if (to !== from && to.node.up) this.wire?.call(from.node.index, to.node.index);
    this.after(network.stream() + network.stream(), () => {
      if (!to.node.up) return finish(new Error("connection refused"));
      this.whenAwake(to.node, () => {
        const target = to.core;
        serve(to, (answer) => {
          if (!to.node.up || to.core !== target) return;
          this.after(network.stream(), () => {
            if (!isCut(from, to) && !isCut(to, from)) finish(answer);
          });
        });
      });
    });
  }

  /** Simulates attempts to connect to the machine of another agent. Calls `onSilence` if it answers none. */
  probeMachine(from: SimAgent, { nodeId, withinMs }: MachineProbe, onSilence: () => void): void {
    const { profile, probesMachines = profile !== "wan" } = this.options;
    const to = this.#byId.get(nodeId);
    if (!probesMachines || to === undefined) return;
    const arrives = (a: SimAgent, b: SimAgent) =>
      this.gossip.network.packet(a.node.index, b.node.index, SEGMENT_BYTES).length > 0;
    const attempt = (leftMs: number) => {
      if (leftMs <= 0) return onSilence();
      if (arrives(from, to) && !to.isOff && arrives(to, from)) return;
      const pauseMs = Math.min(leftMs, MACHINE_RETRY_MS);
      this.after(pauseMs, () => this.whenAwake(from.node, () => attempt(leftMs - pauseMs)));
    };
    attempt(withinMs);
  }

  /** Encodes and decodes an update, as its receiver gets it. */
  overTheWire(update: StateUpdate): StateUpdate {
    this.wire?.payload(update, () => toBinary(StateUpdateSchema, update).length);
    let received = this.options.isApart ? undefined : this.#received.get(update);
    if (received === undefined) {
      received = fromBinary(StateUpdateSchema, toBinary(StateUpdateSchema, update));
      this.#received.set(update, received);
    }
    return received;
  }

  // Client operations through an agent:

  /**
   * Spawns a workload without claiming its name, as during a partition. Duplicate names are left to the
   * cluster's repair.
   */
  spawn(
    through: SimAgent,
    options: { memoryMiB: number; image: string; isSecret: boolean; name?: string },
  ): string {
    const id = this.random.bytes(6).toHex();
    const request = create(VmSpawnRequestSchema, {
      imageRef: options.image,
      name: options.name,
      memory: options.memoryMiB,
      cores: 1,
      ports: { 80: 8080 },
      env: options.isSecret ? ["PASSWORD=secret"] : [],
    });
    const createdAtMs = BigInt(Math.round(EPOCH_MS + this.nowMs));
    this.uncertain.add(id);
    const { core } = through;
    through.placeSomewhere({ id, request, generation: 1n, restarts: 0, createdAtMs }, (error) => {
      if (error !== undefined || through.core !== core) return;
      this.counts.spawns++;
      this.uncertain.delete(id);
      this.wanted.set(id, { request, createdAtMs });
    });
    return id;
  }

  stop(through: SimAgent, id: string): void {
    const found = through.core.find(id);
    if (found.kind !== "found") return;
    const live = found.instances.filter(({ isLive }) => isLive);
    const wanted = this.wanted.get(id);
    this.wanted.delete(id);
    this.uncertain.add(id);
    const target = live.length > 0 ? live[0].nodeId : through.id;
    through.call<true>(target, 30_000, (to, reply) => to.stop(id, reply), (answer) => {
      if (answer instanceof Error || wanted === undefined) return;
      this.counts.stops++;
      this.uncertain.delete(id);
      this.stopped.set(id, this.nowMs);
    });
  }

  /** Starts an instance on another node, then evicts the previous one. */
  move(through: SimAgent, id: string, toId: string, done: () => void = () => {}): void {
    const found = through.core.find(id);
    if (found.kind !== "found" || !found.instances[0].isLive || found.instances[0].nodeId === toId) {
      return done();
    }
    const { nodeId: fromId, workload: { generation, restarts, createdAtMs } } = found.instances[0];
    const source = this.#byId.get(fromId)!;
    through.call<VmSpawnRequest>(fromId, 5_000, (to, reply) => {
      reply(to.runtime.workloads.get(id)?.request ?? new Error("it is not here"));
    }, (request) => {
      if (request instanceof Error) return done();
      const record = { id, request, generation: generation + 1n, restarts, createdAtMs };
      through.call<true>(toId, 90_000, (to, reply) => to.place(record, reply), (answer) => {
        if (answer instanceof Error) return done();
        this.counts.moves++;
        through.call<true>(source.id, 30_000, (to, reply) => to.evict(id, generation, reply), done);
      });
    });
  }

  /** Cordons a node and moves all its workloads. */
  drain(through: SimAgent, agent: SimAgent): void {
    agent.cordon(true);
    for (const id of agent.runtime.workloads.keys()) {
      const others = this.up.filter((each) => each !== agent && !each.isCordoned);
      if (others.length > 0) this.move(through, id, this.pick(others).id);
    }
  }
}

export { idOf };
