import { create } from "@bufbuild/protobuf";
import type { CoreContext } from "../../agent/cluster/state/core/context.ts";
import type { Instance } from "../../agent/cluster/state/core/instances.ts";
import { EVACUATION_MS } from "../../agent/cluster/state/core/reschedule.ts";
import { UnattendedWorkloads } from "../../agent/cluster/state/core/unattended.ts";
import { BRIEF_PROBES, LONG_PROBES, type ProbeSeries } from "../../agent/cluster/state/machine_probe.ts";
import {
  type Evidence,
  judge,
  judgeBriefly,
  KEEP_VERDICT_MS,
  Suspicion,
  type Verdict,
  witnessesOf,
} from "../../agent/storage/mirrors/core/verdict.ts";
import { leaseEndMs } from "../../agent/storage/volumes/core/lease.ts";
import { mirrorsInSync } from "../../agent/storage/volumes/core/mirroring.ts";
import { hasLiveMajority, readRegister, type Register } from "../../agent/storage/volumes/core/register.ts";
import { LEASE_MS } from "../../agent/storage/volumes/leases.ts";
import { WorkloadStateSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../support/fake.ts";
import type { MirrorPolicy, MirrorRun } from "./mirror_agent.ts";
import type { Link, SimMount } from "./mirror_disks.ts";
import type { Machine, Task } from "./register_world.ts";

/** Interval of an agent's pings, and the silences after which it takes a node or a mirror for failed; milliseconds. */
const [PING_MS, DETECTION_MS, STALL_MS] = [1_000, 5_000, 2_500];

const WORKLOAD = create(WorkloadStateSchema, {
  id: "db",
  status: "running",
  mirrored: true,
  sourceRequest: { mounts: [{ type: "volume", source: "volume" }] },
});

/** Deliberate bugs, each of which a run must detect. The first two break safety, the others liveness. */
export type OutageCanary =
  | "unanswered-write-renews"
  | "agent-fences"
  | "only-majority-renews"
  | "left-node-awaited"
  | "writes-not-watched"
  | "no-grace"
  | "grace-without-majority"
  | "no-witness"
  | "short-mount-kept";

/** A run whose agents act when the real ones would. */
export interface OutageRun extends MirrorRun {
  bug?: OutageCanary;
  policies: Map<Machine, TimedPolicy>;
  /** Machines whose agents have announced their departure, and machines without power. */
  left: Set<Machine>;
  off: Set<Machine>;
}

/** Drives the real cores that renew a lease, time a failover and judge an ailing holder. Pings stand for gossip. */
export class TimedPolicy implements MirrorPolicy {
  readonly #heardMs: Map<string, number>;
  readonly #unattended = new UnattendedWorkloads(this.#clusterView());
  /** This node's suspicion as a holder, with the answered write after which the stall began. */
  #stall: { afterMs: number | undefined; suspicion: Suspicion } | undefined;
  /** This node's latest verdict as a witness; without one it is still measuring. */
  #judged: { holder: string; verdict?: Verdict; untilMs: number } | undefined;
  #blamed: { holder: string; untilMs: number } | undefined;

  constructor(readonly run: OutageRun, readonly machine: Machine) {
    const { world } = run;
    this.#heardMs = new Map([[machine.nodeId, Infinity]]);
    run.policies.set(machine, this);
    run.left.delete(machine);
    run.off.delete(machine);
    world.start(machine, this.#watch());
    world.start(machine, this.#renew());
  }

  wantsVolume(value: Register): boolean {
    const { holder } = value, { world, left, bug } = this.run;
    if (!mirrorsInSync(value).some(({ nodeId }) => nodeId === this.machine.nodeId)) return false;
    if (this.#blamed?.holder === holder && world.nowMs < this.#blamed.untilMs) return true;
    if (this.isLive(holder) || (bug === "left-node-awaited" && left.has(this.#find(holder)))) return false;
    const isDue = this.#unattended.isDue(this.#instance) || bug === "no-grace";
    const others = this.run.policies.values().filter(({ machine }) => this.isLive(machine.nodeId));
    return isDue && this.#hasMajority && others.every((other) => !other.isLive(holder));
  }

  isUsable({ nodeId }: { nodeId: string }): boolean {
    return this.isLive(nodeId);
  }

  hasFailed(mounted: SimMount, link: Link): boolean {
    return !this.run.disks.reaches(mounted, link) && this.run.world.nowMs - mounted.answeredMs > STALL_MS;
  }

  endsShortMount({ answeredMs }: SimMount): boolean {
    const isHopeless = mirrorsInSync(this.#value).every(({ nodeId }) => !this.isLive(nodeId));
    return this.run.bug !== "short-mount-kept" &&
      (isHopeless || this.run.world.nowMs - answeredMs > LEASE_MS);
  }

  *mayDropMirrors(value: Register, isLast: boolean): Task<boolean> {
    const { world, disks, bug } = this.run, mounted = disks.mounts.get(this.machine);
    if (bug === "no-witness") return true;
    if (this.#stall === undefined || this.#stall.afterMs !== mounted?.answeredMs) {
      this.#stall = { afterMs: mounted?.answeredMs, suspicion: new Suspicion() };
    }
    const verdict = yield* this.askWitnesses(value);
    return verdict !== undefined &&
      this.#stall.suspicion.allowsDrop(verdict, {
        nowMs: world.nowMs,
        needsGrace: isLast && mounted?.links !== undefined,
      });
  }

  *askWitnesses(value: Register): Task<Verdict | undefined> {
    const answers = yield* this.#ask(witnessesOf(value), (witness) => witness.#judge(value));
    const verdicts = answers.filter((each) => each !== undefined);
    return verdicts.find((each) => each !== "unsure") ?? verdicts[0];
  }

  get #value(): Register {
    return this.machine.vote!.chosen;
  }

  get #instance(): Instance {
    return fake<Instance>({ nodeId: this.#value.holder, state: WORKLOAD });
  }

  get #hasMajority(): boolean {
    return hasLiveMajority(this.#value, (id) => this.isLive(id));
  }

  isLive(nodeId: string): boolean {
    const { world, left } = this.run;
    return !left.has(this.#find(nodeId)) &&
      world.nowMs - (this.#heardMs.get(nodeId) ?? -Infinity) < DETECTION_MS;
  }

  #find(nodeId: string): Machine {
    return this.run.world.machines.find((machine) => machine.nodeId === nodeId)!;
  }

  *#watch(): Task {
    const { world } = this.run, all = world.machines.map(({ nodeId }) => nodeId);
    for (;;) {
      const value = this.#value, sentMs = world.nowMs;
      yield* this.#ask(all, (other) => {
        other.#heardMs.set(this.machine.nodeId, world.nowMs);
        world.learn(other.machine, value);
      });
      this.#unattended.check(WORKLOAD.id, this.#instance);
      this.#unattended.tick();
      yield Math.max(0, sentMs + PING_MS - world.nowMs);
    }
  }

  *#renew(): Task {
    const { machine, run: { world } } = this;
    for (;; yield LEASE_MS / 4) {
      if (this.#value.holder !== machine.nodeId) continue;
      const renewal = { askedMs: world.nowMs, leaseMs: LEASE_MS };
      const { value, isCurrent } = yield* world.operate(machine, readRegister(this.#value, world.newId()));
      if (isCurrent && value.holder === machine.nodeId) machine.deadlineMs = leaseEndMs(value, renewal);
    }
  }

  /** Returns the verdict of this witness; undefined while it measures. */
  #judge(value: Register): Verdict | undefined {
    const { world } = this.run, { holder } = value;
    if (this.#judged?.holder === holder && world.nowMs < this.#judged.untilMs) return this.#judged.verdict;
    const verdict = judgeBriefly(this.#measure(value, BRIEF_PROBES));
    if (verdict === undefined) world.start(this.machine, this.#judgeSlowly(value));
    return verdict;
  }

  *#judgeSlowly(value: Register): Task {
    const { world } = this.run, { holder } = value;
    this.#judged = { holder, untilMs: Infinity };
    yield LONG_PROBES.count * LONG_PROBES.intervalMs;
    const verdict = judge(this.#measure(value, LONG_PROBES));
    const untilMs = world.nowMs + (verdict === "holder" ? KEEP_VERDICT_MS : 2 * PING_MS);
    this.#judged = { holder, verdict, untilMs };
    if (verdict !== "holder") return;
    const blamed = { holder, untilMs: world.nowMs + EVACUATION_MS };
    yield* this.#ask(mirrorsInSync(value).map(({ nodeId }) => nodeId), (mirror) => mirror.#blamed = blamed);
  }

  #measure(value: Register, { count }: ProbeSeries): Evidence {
    const { machine, run: { world: { random }, off } } = this;
    const reach = (nodeId: string) => {
      const other = this.#find(nodeId), isGone = off.has(other) || other.side !== machine.side;
      const roundTrip = isGone ? 0 : (1 - Math.max(machine.loss, other.loss)) ** 2;
      const lost = Array.from({ length: count }, () => random.float() >= roundTrip).filter(Boolean);
      return { loss: lost.length / count, isResponsive: !isGone && other.agent !== undefined };
    };
    const mirrors = mirrorsInSync(value).map(({ nodeId }) => nodeId).filter((id) => id !== machine.nodeId);
    return { holder: reach(value.holder), mirrors: mirrors.map(reach) };
  }

  /** Runs `work` in the agents of these nodes, and returns the answers that arrive in time. */
  *#ask<T>(nodeIds: string[], work: (policy: TimedPolicy) => T): Task<T[]> {
    return (yield {
      voters: nodeIds.map((nodeId) => ({ nodeId, id: this.#find(nodeId).voterId })),
      timeoutMs: PING_MS / 2,
      handle: (machine) => work(this.run.policies.get(machine)!),
      isEnough: () => false,
    }) as T[];
  }

  /** Answers the effect `ask-mirrors` from this node's own copy. */
  #reportWrites(): void {
    const { world, disks, bug } = this.run;
    const file = disks.files.values().find(({ machine, key }) =>
      machine === this.machine && key !== undefined
    );
    const idleMs = bug === "writes-not-watched" ? 0 : world.nowMs - (file?.writtenMs ?? -Infinity);
    const workloads = [{ id: WORKLOAD.id, idleMs, hasMajority: this.#countsTime }];
    this.#unattended.answered(this.#value.holder, { workloads, isCutOff: false });
  }

  get #countsTime(): boolean {
    return this.#hasMajority || this.run.bug === "grace-without-majority";
  }

  /** Returns as much of a cluster core as {@linkcode UnattendedWorkloads} reads. */
  #clusterView(): CoreContext {
    const view = {
      absent: { get: () => undefined },
      table: { get: (id: string) => ({ deadMs: this.run.left.has(this.#find(id)) ? undefined : 0 }) },
      requests: { sharersOf: () => [] },
      instances: {
        isLive: (id: string) => this.isLive(id),
        isCurrent: () => true,
        instanceOf: () => this.#instance,
      },
      emit: () => this.#reportWrites(),
      note: () => {},
    };
    return fake<CoreContext>(Object.defineProperties(view, {
      selfId: { get: () => this.machine.nodeId },
      nowMs: { get: () => this.run.world.nowMs },
      rank: { get: () => ({ hasMajority: this.#countsTime }) },
    }));
  }
}
