import { create } from "@bufbuild/protobuf";
import { CapacitySchema, type Offer } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { StateUpdate } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { ClusterCore } from "../../agent/cluster/core/cluster_core.ts";
import type { ClusterCoreOptions } from "../../agent/cluster/core/context.ts";
import { OfferRanking } from "../../agent/scheduling/placement/offer_ranking.ts";
import type { ClusterEffect, LocalState } from "../../agent/cluster/core/contract.ts";
import { PROTOCOL_VERSION, TAG } from "../../agent/cluster/core/tags.ts";
import type { SerfEvent } from "../../gossip/serf/events.ts";
import { seededRandom } from "../../gossip/random.ts";
import { MemberList } from "./cluster_members.ts";
import { type Record, SimRuntime } from "./cluster_runtime.ts";
import type { ClusterWorld } from "./cluster_world.ts";
import type { SimNode } from "./world.ts";

/** Start time of all worlds, milliseconds since the epoch. */
export const EPOCH_MS = 1_700_000_000_000;
/** Minimum interval of member updates to the core, milliseconds. */
const MEMBERS_MS = 50;
const OFFER_MS = 1_000;
const PLACE_MS = 90_000;
const PEER_MS = 5_000;

/** Returns the tags of a simulated node. */
export function clusterTags(name: string): Map<string, string> {
  return new Map([
    [TAG.protocol, PROTOCOL_VERSION],
    [TAG.id, idOf(name)],
    [TAG.respawn, "1"],
    [TAG.arch, "amd64"],
  ]);
}

/** Returns the node id for a name. */
export function idOf(name: string): string {
  return `id-${name}`;
}

/** An agent: the production core with a driver on the simulated network, and an in-memory runtime. */
export class SimAgent {
  readonly runtime: SimRuntime;
  core!: ClusterCore;
  isCordoned = false;
  /** Whether the machine has no power. Otherwise its kernel answers, also for an agent that is stalled or dead. */
  isOff = false;
  /** Messages that the core emitted to the event stream. */
  readonly notes: string[] = [];
  /** Clock skew, milliseconds. */
  skewMs = 0;
  /** Controller of applications; absent if the simulation has none. */
  apps?: { started(): void; changed(application: string): void };
  /** Further options of its cores. */
  coreOptions: Partial<ClusterCoreOptions> = {};
  /** Adds what the simulated runtime lacks to the state that the agent publishes. */
  complete = (state: LocalState) => state;
  /** State that survives a restart of the agent. */
  #disk: { tombstones?: string } = {};
  #incarnation = 0n;
  #hasStarted = false;
  #wakeMs = Infinity;
  #areMembersStale = false;
  #members: MemberList;

  constructor(readonly world: ClusterWorld, readonly node: SimNode, memoryMiB: number) {
    this.#members = new MemberList(world.members);
    this.runtime = new SimRuntime({
      memoryMiB,
      random: world.random,
      nowMs: () => world.nowMs,
      after: (delayMs, run) => world.after(delayMs, run),
      wallMs: () => this.wallMs,
      onChange: () => this.localChanged(),
      keepsGeneration: world.options.canary === "no-generations",
    });
  }

  get id(): string {
    return idOf(this.node.name);
  }

  get wallMs(): number {
    return EPOCH_MS + this.world.nowMs + this.skewMs;
  }

  /** Starts the agent with a new core; disk and containers persist. */
  start(): void {
    const { world, node } = this;
    const wallMs = this.wallMs;
    const incarnation = BigInt(Math.round(wallMs));
    this.#incarnation = incarnation > this.#incarnation ? incarnation : this.#incarnation + 1n;
    this.core = new ClusterCore({
      node: { id: this.id, name: node.name, ip: node.endpoint.host },
      agentVersion: "sim",
      incarnation: this.#incarnation,
      random: seededRandom(world.random.int(0x7fff_ffff)),
      nowMs: wallMs,
      respawn: true,
      respawnQuorum: world.options.quorum ?? "none",
      // The canary disables `isJoining`, which would hide its bug: otherwise a returning agent knows that its
      // workloads may have been replaced even if their generations do not show it.
      isJoining: this.#hasStarted && world.options.canary !== "no-generations",
      tombstones: this.#disk.tombstones,
      requests: world.requests,
      derive: world.derive,
      ...this.coreOptions,
    });
    this.#hasStarted = true;
    this.isOff = false;
    world.requests.members.add(this.id);
    this.#wakeMs = Infinity;
    this.#members = new MemberList(world.members);
    this.runtime.supervise();
    this.localChanged();
    this.#membersChanged();
    this.apps?.started();
  }

  /** Forwards a gossip event to the cluster core. */
  event(event: SerfEvent): void {
    if (event.kind === "user") {
      const { name, payload } = event;
      this.feed((nowMs) => this.core.userEvent(nowMs, name, payload));
    } else if (event.kind === "direct") this.feed((nowMs) => this.core.direct(nowMs, event.payload));
    else if ("members" in event) {
      this.#members.changed(event.members.map(({ name }) => name));
      this.#membersChanged();
    }
  }

  /** Places a new or lost workload on any node. */
  placeSomewhere(record: Record, done: (error: Error | undefined) => void): void {
    const { core, world } = this;
    const candidates = core.nodes().filter(({ life, kind }) => life === "live" && kind === "hypercore").map((
      node,
    ) => ({
      id: node.id,
      name: node.name,
      tags: { ...node.member?.tags },
      cordoned: node.header?.cordoned ?? false,
      capacity: node.header?.capacity,
      sameImage: 0,
      workloads: 0,
    }));
    const placement = new OfferRanking({
      request: record.request,
      candidates,
      random: world.random,
    });
    const askMore = () => {
      const ids = placement.ask();
      if (ids.length === 0) return done(placement.error());
      let isOver = false;
      const settle = () => {
        if (isOver || !placement.isSettled) return;
        isOver = true;
        tryNext();
      };
      for (const id of ids) {
        this.call<Offer>(id, OFFER_MS, (to, reply) => reply(to.offer(record)), (answer) => {
          if (answer instanceof Error) placement.refused(id, answer.message);
          else placement.offered(id, answer);
          settle();
        });
      }
    };
    const tryNext = () => {
      const id = placement.next();
      if (id === undefined) return askMore();
      this.call<true>(id, PLACE_MS, (to, reply) => to.place(record, reply), (answer) => {
        if (answer === true) return done(undefined);
        placement.refused(id, answer.message);
        tryNext();
      });
    };
    askMore();
  }

  /** Simulates the call `Offer`. */
  offer({ id, request }: Record): Offer | Error {
    const refusal = this.#refusal(id);
    const offer = refusal ?? this.runtime.offer(request);
    return typeof offer === "string" ? new Error(offer) : offer;
  }

  /** Simulates the call `Place`. */
  place(record: Record, reply: (answer: true | Error) => void): void {
    const refusal = this.#refusal(record.id);
    if (refusal !== undefined) return reply(new Error(refusal));
    const given = this.world.options.canary === "no-generations" ? { ...record, generation: 1n } : record;
    this.world.placed(this, record);
    this.runtime.place(given, (error) => reply(error ?? true));
  }

  /** Simulates the call `Evict`: ends the instance unless it is newer. */
  evict(id: string, generation: bigint, reply: (answer: true | Error) => void): void {
    const workload = this.runtime.workloads.get(id);
    if (workload === undefined) return reply(true);
    if (workload.generation > generation) return reply(new Error("its instance is newer"));
    this.runtime.stop(id, () => reply(true));
  }

  /** Simulates the call `Stop`: removes the workload and leaves a tombstone. */
  stop(id: string, reply: (answer: true | Error) => void): void {
    const generation = this.runtime.workloads.get(id)?.generation ?? 0n;
    this.runtime.stop(id, () => reply(true));
    if (this.world.options.canary !== "no-tombstones") {
      this.feed((nowMs) => this.core.tombstone(nowMs, { id, generation }));
    }
  }

  cordon(isCordoned: boolean): void {
    this.isCordoned = isCordoned;
    this.localChanged();
  }

  /** Simulates a call to another agent, or to this one. */
  call<T>(
    nodeId: string,
    timeoutMs: number,
    serve: (to: SimAgent, reply: (answer: T | Error) => void) => void,
    done: (answer: T | Error) => void,
  ): void {
    this.world.call(this, nodeId, timeoutMs, serve, done);
  }

  #refusal(id: string): string | undefined {
    if (this.isCordoned) return "it is cordoned";
    if (this.world.options.canary !== "no-tombstones" && this.core.isStopped(id)) return "it was stopped";
    return this.runtime.workloads.has(id) ? "it has this id already" : undefined;
  }

  /** Publishes this node's current state. */
  localChanged(): void {
    if (this.core === undefined || !this.node.up) return;
    const state: LocalState = {
      workloads: this.runtime.states(),
      capacity: create(CapacitySchema, {
        milliCpus: 1_000_000,
        memoryBytes: BigInt(this.runtime.memoryMiB) << 20n,
        usedMemoryBytes: BigInt(this.runtime.usedMiB) << 20n,
      }),
      cordoned: this.isCordoned,
      tags: {},
      policy: undefined,
      beacon: undefined,
    };
    this.feed((nowMs) => this.core.localChanged(nowMs, this.complete(state)));
  }

  #membersChanged(): void {
    if (this.#areMembersStale) return;
    this.#areMembersStale = true;
    this.world.after(MEMBERS_MS, () => {
      this.#areMembersStale = false;
      if (!this.node.up) return;
      this.world.whenAwake(this.node, () => {
        const members = this.#members.from(this.node.core.members);
        this.feed((nowMs) => this.core.members(nowMs, members));
      });
    });
  }

  /** Passes an input to the core, and performs its effects. */
  feed(input: (nowMs: number) => ClusterEffect[]): void {
    if (!this.node.up) return;
    const { core } = this;
    for (const effect of input(this.wallMs)) if (this.core === core) this.#perform(effect);
    this.#arm();
  }

  #arm(): void {
    const { world, node, core } = this;
    const atMs = Math.max(world.nowMs, core.nextWakeMs() - EPOCH_MS - this.skewMs);
    if (atMs >= this.#wakeMs) return;
    this.#wakeMs = atMs;
    world.after(atMs - world.nowMs, () => {
      if (this.core !== core || this.#wakeMs !== atMs) return;
      this.#wakeMs = Infinity;
      if (node.up) world.whenAwake(node, () => this.feed((nowMs) => this.core.tick(nowMs)));
    });
  }

  #perform(effect: ClusterEffect): void {
    const { world, node, core } = this;
    switch (effect.kind) {
      case "event":
        return world.sendEvent(node, effect);
      case "direct":
        return world.sendDirect(node, effect);
      case "fetch":
        return this.call<StateUpdate>(
          effect.nodeId,
          PEER_MS,
          (to, reply) => reply(world.overTheWire(to.core.ownUpdate(effect.since))),
          (answer) => this.feed((nowMs) => core.fetched(nowMs, effect.nodeId, answer)),
        );
      case "fetch-all":
        return this.call<StateUpdate[]>(
          effect.nodeId,
          PEER_MS,
          (to, reply) =>
            reply(
              Array.from(world.isForming ? [] : to.core.updates(), (update) => world.overTheWire(update)),
            ),
          (answer) => {
            const error = answer instanceof Error ? answer : undefined;
            for (const update of answer instanceof Error ? [] : answer) {
              this.feed((nowMs) => core.learned(nowMs, update, effect.nodeId));
            }
            this.feed((nowMs) => core.learnedAll(nowMs, effect.nodeId, error));
          },
        );
      case "probe-machine":
        return world.probeMachine(this, effect, () => {
          if (this.core === core) this.feed((nowMs) => core.machineIsSilent(nowMs, effect));
        });
      case "probe-proxy":
        // These machines have no proxies.
        return void world.after(0, () => {
          if (this.core === core) this.feed((nowMs) => core.proxyProbed(nowMs, effect, false));
        });
      case "ask-witness":
        return this.call<string[]>(
          effect.nodeId,
          PEER_MS,
          (to, reply) => reply(to.core.unreachable(effect.about)),
          (answer) => {
            if (!(answer instanceof Error)) this.feed((nowMs) => core.witnessed(nowMs, effect, answer));
          },
        );
      case "end-duplicate":
        return this.evict(effect.id, effect.generation, () => {});
      case "end-stopped":
        return this.runtime.stop(effect.id);
      case "lose-name":
        return this.runtime.loseName(effect.id);
      case "reschedule": {
        const { id, generation, request, createdAtMs } = effect;
        const record: Record = { id, generation, request, createdAtMs, restarts: effect.restarts + 1 };
        world.counts.reschedules++;
        return this.placeSomewhere(record, (error) => {
          this.feed((nowMs) => core.rescheduled(nowMs, { id, generation, error }));
        });
      }
      case "store-requests":
        return world.requests.store(this.id, effect, (id) => this.runtime.workloads.get(id)?.request);
      case "remove-requests":
        return world.requests.remove(effect);
      case "save-tombstones":
        this.#disk.tombstones = core.tombstones();
        return;
      case "note":
        this.notes.push(effect.text);
        return;
      case "application":
        return this.apps?.changed(effect.name);
      case "routes":
      case "compare-records":
        return;
    }
  }
}
