import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import { WORKER_FAILOVER_MS } from "../../../spec/failover.ts";
import { Lease, PINNED } from "./lease.ts";
import { type SavedVote, type VoteRequest, Votes } from "./votes.ts";

const [STEP_MS, RENEW_MS, VOTE_MS] = [500, 4_000, 3_000];
const [SEEDS, RUN_MS] = [200, 40 * WORKER_FAILOVER_MS];

interface Agent {
  incarnation: bigint;
  sequence: number;
  votes: Votes;
  lease: Lease;
  dueMs: number;
  isAsking: boolean;
  isStopping: boolean;
  /** What to call after the next round, and after the round that pins the lease if one is needed. */
  callers: (() => void)[];
}

interface Machine {
  id: string;
  /** Machines reach each other if they are on the same side. */
  side: number;
  disk: SavedVote[];
  agent?: Agent;
  isCandidate: boolean;
  /** Until when the worker's process runs here, with or without an agent. */
  runsUntilMs: number;
}

/** Three to seven members that use the cores as `leases.ts` and `voter.ts` do. A lossy network also delays calls. */
class Cluster {
  readonly random: ReturnType<typeof seededRandom>;
  readonly machines: Machine[];
  readonly #isLossy: boolean;
  readonly #timers = new Map<number, (() => void)[]>();
  #nowMs = 0;
  #incarnation = 0n;

  constructor(seed: number, { isLossy }: { isLossy: boolean }) {
    this.random = seededRandom(seed);
    this.#isLossy = isLossy;
    this.machines = Array.from(
      { length: 3 + seed % 5 },
      (_, at): Machine => ({ id: `n${at}`, side: 0, disk: [], isCandidate: at === 0, runsUntilMs: 0 }),
    );
    for (const machine of this.machines) this.start(machine);
  }

  get hosts(): Machine[] {
    return this.machines.filter(({ runsUntilMs }) => runsUntilMs > this.#nowMs);
  }

  /** Returns a machine, or in one case of three a random set of them. */
  some(): Machine[] {
    const { machines, random } = this;
    const share = random.float();
    return random.int(3) > 0
      ? [machines[random.int(machines.length)]]
      : machines.filter(() => random.float() < 1.5 * share);
  }

  step(): void {
    this.#nowMs += STEP_MS;
    for (const machine of this.machines) {
      const { agent } = machine;
      if (agent && !agent.isAsking && this.#nowMs >= agent.dueMs) this.#round(machine, agent);
    }
    for (const run of this.#timers.get(this.#nowMs) ?? []) run();
    this.#timers.delete(this.#nowMs);
  }

  start(machine: Machine): void {
    if (machine.agent !== undefined) return;
    const lease = new Lease();
    if (this.hosts.includes(machine)) lease.endMs = machine.runsUntilMs;
    const votes = new Votes({ saved: machine.disk, startedMs: this.#nowMs, isRevoked: () => false });
    const idle = { sequence: 0, dueMs: 0, isAsking: false, isStopping: false, callers: [] };
    machine.agent = { ...idle, incarnation: ++this.#incarnation, votes, lease };
  }

  stop(machine: Machine): void {
    const { agent } = machine;
    if (agent === undefined || agent.isStopping) return;
    agent.isStopping = true;
    const holders = agent.votes.list(this.#nowMs).map(({ nodeId }) => nodeId);
    const called = this.machines.filter((each) => each === machine || holders.includes(each.id));
    this.#callAll(machine, called, {
      timeoutMs: 3 * VOTE_MS,
      serve: (_, holder, respond) => Object.assign(holder, { dueMs: 0 }).callers.push(respond),
      done: () => machine.agent = undefined,
    });
  }

  #round(machine: Machine, agent: Agent): void {
    const { lease, isStopping, incarnation } = agent;
    if (!machine.isCandidate) lease.endMs = machine.runsUntilMs = 0;
    const [askedMs, callers, isPinned] = [
      this.#nowMs,
      agent.callers.splice(0),
      lease.needsPin({ isStopping }),
    ];
    const keys = machine.isCandidate ? ["cron"] : [];
    const request: VoteRequest = {
      incarnation,
      sequence: ++agent.sequence,
      keys,
      pinned: isPinned ? keys : [],
    };
    Object.assign(agent, { isAsking: true, dueMs: askedMs + RENEW_MS });
    const confirmed: { isStopping: boolean }[] = [];
    this.#callAll(machine, this.machines, {
      timeoutMs: VOTE_MS,
      serve: (other, voter, respond) => {
        voter.votes.vote(machine.id, request, this.#nowMs);
        if (!this.#isLossy || this.random.int(10) > 0) {
          const { votes, saved } = voter.votes.snapshot(this.#nowMs);
          other.disk = votes;
          saved();
        }
        const isGiven = voter.votes.holders(machine.id, request).cron === machine.id;
        const { isStopping } = voter;
        respond(() => isGiven && confirmed.push({ isStopping }));
      },
      done: () => {
        agent.isAsking = false;
        if (lease.count({ askedMs, isPinned, isStopping, voterCount: this.machines.length, confirmed })) {
          machine.runsUntilMs = lease.endMs!;
        }
        const needsPin = lease.needsPin({ isStopping });
        if (needsPin !== isPinned) agent.dueMs = 0;
        if (needsPin && !isPinned) agent.callers.push(...callers);
        else callers.forEach((respond) => respond());
      },
    });
  }

  /** Calls agents, and calls `done` once all have responded or the time is over, unless the caller is gone. */
  #callAll(from: Machine, targets: Machine[], { timeoutMs, serve, done }: {
    timeoutMs: number;
    serve(target: Machine, agent: Agent, respond: (receive?: () => void) => void): void;
    done(): void;
  }): void {
    const caller = from.agent, called = targets.filter(({ agent }) => agent !== undefined);
    let pending = called.length;
    const finish = () => {
      if (pending >= 0 && from.agent === caller) done();
      pending = -1;
    };
    this.#after(timeoutMs, finish);
    for (const target of called) {
      const agent = target.agent!;
      const respond = (receive?: () => void) =>
        this.#send(target, from, () => {
          receive?.();
          if (--pending === 0) finish();
        });
      this.#send(from, target, () => target.agent === agent ? serve(target, agent, respond) : respond());
    }
  }

  #send(from: Machine, to: Machine, arrive: () => void): void {
    if (from.side !== to.side) return;
    const isLate = this.#isLossy && this.random.int(20) === 0;
    this.#after(STEP_MS * this.random.int(isLate ? 100 : 2), arrive);
  }

  #after(delayMs: number, run: () => void): void {
    this.#timers.getOrInsert(this.#nowMs + delayMs, []).push(run);
  }
}

Deno.test("rule 4j: no two of 3 to 7 members run a worker, whatever stops, crashes, returns or is cut off", () => {
  let [takeovers, pinnedMs] = [0, 0];
  for (let seed = 0; seed < SEEDS; seed++) {
    const cluster = new Cluster(seed, { isLossy: true }), { random } = cluster;
    const events: ((machine: Machine) => unknown)[] = [
      (machine) => cluster.stop(machine),
      (machine) => machine.agent = undefined,
      (machine) => Object.assign(machine, { agent: undefined, runsUntilMs: 0 }),
      (machine) => machine.side = 1,
      (machine) => machine.isCandidate = random.int(2) === 0,
      (machine) => cluster.start(machine),
      () => cluster.machines.forEach((each) => each.side = 0),
      () => cluster.machines.filter(() => random.int(4) > 0).forEach((each) => cluster.start(each)),
    ];
    let last: Machine | undefined;
    for (let nowMs = 0; nowMs < RUN_MS; nowMs += STEP_MS) {
      if (random.int(8) === 0) cluster.some().forEach(events[random.int(events.length)]);
      cluster.step();
      const [host, other] = cluster.hosts;
      if (other !== undefined) assert.fail(`seed ${seed}: ${host.id} and ${other.id} run it at ${nowMs} ms`);
      if (host !== undefined && host !== last) [last, takeovers] = [host, takeovers + 1];
      if (host?.runsUntilMs === PINNED) pinnedMs += STEP_MS;
    }
  }
  assert(takeovers > 3 * SEEDS, `the lease has changed hands only ${takeovers} times`);
  assert(pinnedMs > SEEDS * WORKER_FAILOVER_MS, `the lease was pinned for only ${pinnedMs} ms`);
});

Deno.test("a worker outlasts stops and returns of any agents, and its lease can then expire again", () => {
  for (let seed = 0; seed < SEEDS / 4; seed++) {
    const cluster = new Cluster(seed, { isLossy: false }), { random, machines } = cluster;
    for (let nowMs = 0; nowMs < RUN_MS; nowMs += STEP_MS) {
      cluster.step();
      if (nowMs < RENEW_MS) continue;
      assert.equal(cluster.hosts.length, 1, `seed ${seed}: the worker stops at ${nowMs} ms`);
      if (nowMs > RUN_MS - WORKER_FAILOVER_MS) machines.forEach((each) => cluster.start(each));
      else if (random.int(seed % 2 === 0 ? 4 : 40) === 0) {
        const verb = random.int(2) === 0 ? "stop" : "start";
        cluster.some().forEach((each) => cluster[verb](each));
      }
    }
    assert.notEqual(machines[0].runsUntilMs, PINNED, `seed ${seed}`);
  }
});
