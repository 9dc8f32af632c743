import assert from "node:assert/strict";
import { LONE_LIFETIME_S } from "../../agent/network/ingress/core/limits.ts";
import { seededRandom } from "../../gossip/random.ts";
import { SEED } from "../support/seed.ts";
import { IngressWorld, type Machine, type Service } from "./ingress_world.ts";

const SEEDS = Number(Deno.env.get("HYPERCORE_ENTRY_SEEDS") ?? 3);
/** Time for the failure detection, a slow call of the program and its repetition, milliseconds. */
const SETTLE_MS = 100_000;

interface Fault {
  begin(world: IngressWorld, machine: Machine): unknown;
  end(world: IngressWorld, machine: Machine): unknown;
  /** Longest time for which it may keep the client from a machine with the address, milliseconds. */
  maxGapMs: number;
}

const restart = (world: IngressWorld, machine: Machine) => world.start(machine);
const setting = (during: Partial<Machine>, after: Partial<Machine>) => ({
  begin: (_: IngressWorld, machine: Machine) => Object.assign(machine, during),
  end: (_: IngressWorld, machine: Machine) => Object.assign(machine, after),
});
const FAULTS: Record<string, Fault> = {
  power: { begin: (world, machine) => world.cutPower(machine), end: restart, maxGapMs: 2_500 },
  cable: { ...setting({ isPlugged: false }, { isPlugged: true }), maxGapMs: 2_500 },
  freeze: { ...setting({ isFrozen: true }, { isFrozen: false }), maxGapMs: 2_500 },
  kill: { begin: (_, machine) => machine.agent = undefined, end: restart, maxGapMs: 2_500 },
  partition: { ...setting({ side: 1 }, { side: 0 }), maxGapMs: 2_500 },
  drain: { ...setting({ isCordoned: true }, { isCordoned: false }), maxGapMs: 0 },
  stop: { begin: (world, machine) => world.stop(machine), end: restart, maxGapMs: 0 },
  shutdown: { begin: (world, machine) => world.stop(machine, { isFinal: true }), end: restart, maxGapMs: 0 },
};

/** Time in which the address leaves a node that lives but cannot serve, milliseconds. */
const LEAVE_MS = 30_000;
/** Troubles of a node that lives. `service` is another node, which has workloads. */
const PROBLEMS: Record<string, (world: IngressWorld, service: Machine) => Partial<Machine>> = {
  "no route": () => ({ router: "none" }),
  "silent router": () => ({ router: "silent" }),
  "cut from a service": (_, service) => ({ cutFrom: [service] }),
  "small frames": ({ nowMs }) => ({ smallFramesMs: nowMs }),
};
const WELL: Partial<Machine> = { router: "answered", cutFrom: [], smallFramesMs: Infinity };

/** Time in which the address follows a service, milliseconds. */
const FOLLOW_MS = 35_000;

/** Returns the machines without the address, the next in line first. */
function standbys({ machines, target }: IngressWorld): Machine[] {
  return machines.filter((each) => each !== target).sort((a, b) => a.id.localeCompare(b.id));
}

function forSeeds(play: (world: IngressWorld, what: string) => void, sizes: readonly number[]): void {
  for (let seed = SEED; seed < SEED + SEEDS; seed++) {
    const world = new IngressWorld(sizes[seed % sizes.length], seededRandom(seed));
    world.run(SETTLE_MS);
    play(world, `SEED=${seed}`);
  }
}

/** Asserts that exactly one of `live` has the address, that the client knows it, and that the records name them all. Returns it. */
function assertSettled(world: IngressWorld, live: readonly Machine[], what: string): Machine {
  const { having, target, records } = world;
  assert.deepEqual(having.map(({ id }) => id), [target?.id], what);
  assert.ok(live.includes(target!), what);
  assert.equal(records, live.map(({ id }) => id).sort().join(), what);
  return target!;
}

Deno.test("the address leaves a troubled holder soon, and stays when that returns", () => {
  forSeeds((world, seed) => {
    for (const [name, { begin, end, maxGapMs }] of Object.entries(FAULTS)) {
      for (const hitsHolder of [true, false]) {
        const what = `${seed}, ${name} of ${hitsHolder ? "the holder" : "another node"}`;
        const first = assertSettled(world, world.machines, what);
        const others = world.machines.filter((each) => each !== first);
        const hit = hitsHolder ? first : others[world.random.int(others.length)];
        world.longestGapMs = 0;
        begin(world, hit);
        world.run(SETTLE_MS + world.random.int(1_000));
        const second = assertSettled(world, world.machines.filter((each) => each !== hit), what);
        if (!hitsHolder) assert.equal(second, first, what);
        end(world, hit);
        world.run(SETTLE_MS);
        assert.equal(world.target, second, what);
        assert.ok(
          world.longestGapMs <= (hitsHolder ? maxGapMs : 0),
          `${what}: a gap of ${world.longestGapMs} ms`,
        );
      }
    }
  }, [3, 4, 5]);
});

Deno.test("after overlapping faults of any length there is one holder again", () => {
  forSeeds((world, what) => {
    const { random, machines } = world, faults = Object.values(FAULTS);
    for (const problem of Object.values(PROBLEMS)) {
      faults.push({
        ...setting({}, WELL),
        begin: (_, machine) => Object.assign(machine, problem(world, machines[0])),
        maxGapMs: 0,
      });
    }
    world.loss = 0.05;
    for (let round = 0; round < 5; round++) {
      const front = round % 2 === 1 ? machines[random.int(machines.length)] : undefined;
      world.services = front ? [{ port: 443, on: [front] }] : [];
      const active = new Map<Machine, Fault>();
      for (let change = 0; change < 12; change++) {
        const machine = machines[random.int(machines.length)], fault = active.get(machine);
        if (active.delete(machine)) fault!.end(world, machine);
        else active.set(machine, faults[random.int(faults.length)]).get(machine)!.begin(world, machine);
        world.run(random.int([500, 5_000, 30_000][random.int(3)]));
      }
      for (const [machine, fault] of active) fault.end(world, machine);
      world.run(SETTLE_MS);
      const holder = assertSettled(world, machines, `${what}, round ${round}`);
      assert.equal(holder.id, (front ?? holder).id, `${what}, round ${round}`);
    }
  }, [2, 3, 5, 1, 4, 6]);
});

Deno.test("the address leaves a holder that cannot serve, and does not return", () => {
  forSeeds((world, seed) => {
    for (const [name, problem] of Object.entries(PROBLEMS)) {
      const what = `${seed}, ${name}`, first = world.target!, others = standbys(world);
      world.longestGapMs = 0;
      Object.assign(first, problem(world, others[world.random.int(others.length)]));
      world.run(LEAVE_MS);
      assert.deepEqual(world.having, [world.target], what);
      assert.ok(![first, ...first.cutFrom].includes(world.target!), what);
      world.moves = 0;
      world.run(SETTLE_MS);
      Object.assign(first, WELL);
      world.run(SETTLE_MS);
      assertSettled(world, world.machines, what);
      assert.deepEqual([world.moves, world.longestGapMs], [0, 0], what);
    }
  }, [3, 4]);
});

Deno.test("a trouble that all have moves nothing, and a dead holder is still replaced", () => {
  forSeeds((world, seed) => {
    for (const [name, problem] of Object.entries(PROBLEMS)) {
      const what = `${seed}, ${name}`, holder = world.target!, service = standbys(world).at(-1)!;
      const change = (state: Partial<Machine>, forMs: number) => {
        for (const machine of world.machines) Object.assign(machine, state);
        world.run(forMs);
      };
      world.moves = world.longestGapMs = 0;
      for (const limitMs of [8_000, 20_000, 60_000]) {
        change(problem(world, service), world.random.int(limitMs));
        change(WELL, world.random.int(limitMs));
      }
      change(problem(world, service), 60_000);
      assert.deepEqual([world.moves, world.longestGapMs], [0, 0], what);
      world.cutPower(holder);
      world.run(LEAVE_MS);
      assert.deepEqual([world.moves, world.having], [1, [world.target]], what);
      world.start(holder);
      change(WELL, 60_000);
    }
  }, [4]);
});

Deno.test("the address stays with a holder that is cut from a node without workloads", () => {
  forSeeds((world, what) => {
    world.target!.cutFrom = [Object.assign(standbys(world).at(-1)!, { workloads: 0 })];
    world.moves = 0;
    world.run(SETTLE_MS);
    assert.equal(world.moves, 0, what);
  }, [3]);
});

Deno.test("a drained node holds the address until the router of a ready one is steady", () => {
  forSeeds((world, what) => {
    const ready = world.target!;
    for (const machine of standbys(world)) machine.isCordoned = true;
    world.moves = 0;
    for (let flaps = 0; flaps < 4; flaps++) {
      ready.router = "silent";
      world.run(LEAVE_MS);
      ready.router = "answered";
      world.run(5_000);
    }
    assert.equal(world.moves, 1, what);
    world.run(LEAVE_MS);
    assert.deepEqual(world.having, [ready], what);
  }, [2, 3]);
});

Deno.test("a minority holds no address, but one of two nodes does", () => {
  forSeeds((world, what) => {
    const last = world.machines[0];
    for (const machine of world.machines.slice(1)) world.cutPower(machine);
    world.run(SETTLE_MS);
    assert.deepEqual(world.having, world.machines.length === 2 ? [last] : [], what);
  }, [2, 3]);
});

Deno.test("a successor whose cable was out for a moment does not take the address", () => {
  forSeeds((world, what) => {
    const holder = world.target;
    for (const machine of world.machines.filter((each) => each !== holder)) {
      machine.isPlugged = false;
      world.run(4_000);
      machine.isPlugged = true;
      world.run(20_000);
      assert.deepEqual([world.having, world.target], [[holder], holder], what);
    }
  }, [2, 3]);
});

Deno.test("the address leaves a holder whose link comes and goes", () => {
  forSeeds((world, what) => {
    const first = Object.assign(world.target!, { noticesCable: true });
    for (let flaps = 0; flaps < 10; flaps++) {
      if (flaps === 2) world.longestGapMs = 0;
      first.isPlugged = false;
      world.run(300);
      first.isPlugged = true;
      world.run(1_700);
    }
    world.run(SETTLE_MS);
    assert.notEqual(assertSettled(world, world.machines, what), first, what);
    assert.equal(world.longestGapMs, 0, what);
  }, [2, 3]);
});

Deno.test("after a switch has restarted, the address returns soon and then stays", () => {
  forSeeds((world, what) => {
    for (const machine of world.machines) Object.assign(machine, { noticesCable: true, isPlugged: false });
    world.run(30_000);
    for (const machine of world.machines.toReversed()) {
      machine.isPlugged = true;
      world.run(500);
    }
    world.run(3_000);
    const { having } = world;
    world.run(SETTLE_MS);
    assert.deepEqual([assertSettled(world, world.machines, what)], having, what);
  }, [1, 3]);
});

Deno.test("the address stays on a LAN that loses a fifth of its packets", () => {
  forSeeds((world, what) => {
    const holder = world.target!;
    world.loss = 1 - 0.8 ** 2; // of a probe, or of its answer
    for (let seconds = 0; seconds < 1_000; seconds++) {
      world.run(1_000);
      assert.ok(world.having.every((each) => each === holder), `${what}: it has moved after ${seconds} s`);
    }
  }, [3]);
});

Deno.test("the address stays through restarts of agents, unless the machine dies meanwhile", () => {
  forSeeds((world, what) => {
    world.services = [{ port: 443, on: [world.target!] }, { port: 25, on: standbys(world) }];
    world.moves = world.longestGapMs = 0;
    for (const machine of world.machines) {
      world.stop(machine);
      world.run(15_000 + world.random.int(40_000));
      world.start(machine);
      world.run(5_000);
    }
    world.run(SETTLE_MS);
    assert.deepEqual([world.moves, world.longestGapMs], [0, 0], what);
    const holder = world.target!;
    world.stop(holder);
    world.run(15_000);
    world.cutPower(holder);
    world.run(SETTLE_MS);
    assert.ok(world.longestGapMs <= FAULTS.power.maxGapMs, what);
  }, [2, 3, 5]);
});

Deno.test("an only node keeps the address for as long as its proxy serves", () => {
  const world = new IngressWorld(1, seededRandom(SEED)), [only] = world.machines;
  world.run(10_000);
  world.longestGapMs = 0;
  for (const { begin } of [FAULTS.stop, FAULTS.kill]) {
    begin(world, only);
    world.run(2 * LONE_LIFETIME_S * 1_000);
    world.start(only);
    world.run(200_000);
  }
  assert.equal(world.longestGapMs, 0);
  world.stop(only, { isFinal: true });
  world.run(LONE_LIFETIME_S * 1_000 + 1_000);
  assert.deepEqual(world.having, []);
});

Deno.test("no node takes an address while a stranger answers for it", () => {
  const world = new IngressWorld(3, seededRandom(SEED));
  const problems = () => world.machines.flatMap(({ agent }) => agent!.address.standing.problem ?? []);
  world.hasStranger = true;
  world.run(60_000);
  assert.deepEqual([world.having, problems()], [[], ["another machine has it (MAC address stranger)"]]);
  world.hasStranger = false;
  world.run(2_000);
  assert.deepEqual([world.having.length, problems()], [1, []]);
  world.hasStranger = true;
  world.run(20_000);
  assert.deepEqual([world.having.length, problems().length], [1, 1]);
});

/** Asserts that only `holder` has the address, and how often that has moved since the last call. */
function assertHeld(
  world: IngressWorld,
  { holder, moves, what }: { holder: Machine; moves: number; what: string },
): void {
  assert.deepEqual([world.having.map(({ id }) => id), world.moves], [[holder.id], moves], what);
  world.moves = 0;
}

Deno.test("the address follows a failover and the return with at most three moves", () => {
  forSeeds((world, seed) => {
    const { random, machines } = world;
    const home = Object.assign(machines[random.int(machines.length)], { isHome: true });
    const others = machines.filter((each) => each !== home);
    for (const [name, { begin, end, maxGapMs }] of Object.entries(FAULTS)) {
      const what = `${seed}, ${name}`;
      const services = [25, 443, 2222, 8080, 9000].filter(() => random.int(4) > 0).map((port): Service => ({
        port,
        on: [home],
      }));
      world.services = services;
      world.run(FOLLOW_MS);
      world.moves = world.longestGapMs = 0;
      begin(world, home);
      for (const service of services) service.outage = "switching";
      for (const service of services) {
        world.run(random.int(24_000));
        Object.assign(service, { on: [others[random.int(others.length)]], outage: undefined });
      }
      world.run(SETTLE_MS);
      const { id } = world.target!;
      assert.deepEqual(world.having.map(({ id }) => id), [id], what);
      const served = ({ id }: Machine) => services.filter(({ on }) => on[0].id === id).length;
      const web = services.find(({ port }) => port === 443);
      if (web !== undefined) assert.equal(id, web.on[0].id, what);
      else assert.equal(served(world.target!), Math.max(...others.map(served)), what);
      end(world, home);
      for (const service of services) {
        world.run(random.int(45_000));
        service.on = [home];
      }
      world.run(2 * FOLLOW_MS);
      assert.deepEqual(world.having.map(({ id }) => id), [home.id], what);
      assert.ok(world.moves <= 3, `${what}: ${world.moves} moves`);
      assert.ok(world.longestGapMs <= maxGapMs, `${what}: a gap of ${world.longestGapMs} ms`);
    }
  }, [3, 4, 5]);
});

Deno.test("address and program follow after 30 s without a rollout, and stay in a tie", () => {
  forSeeds((world, what) => {
    const first = world.target!;
    const [mail, web, twin] = standbys(world);
    const runsProgram = ({ agent }: Machine) => agent!.command.standing.term !== undefined;
    const expected = runsProgram(twin) ? twin : web;
    world.moves = world.longestGapMs = 0;
    world.services = [{ port: 25, on: [mail] }, { port: 993, on: [mail] }, { port: 80, on: [web, twin] }];
    for (const [isRollingOut, forMs] of [[false, 29_000], [true, 60_000], [false, 29_000]] as const) {
      world.isRollingOut = isRollingOut;
      world.run(forMs);
      assertHeld(world, { holder: first, moves: 0, what });
    }
    world.run(3_000);
    assertHeld(world, { holder: web, moves: 1, what });
    assert.ok(runsProgram(expected), what);
    world.services = [{ port: 80, on: world.machines }];
    world.run(2 * FOLLOW_MS);
    assertHeld(world, { holder: web, moves: 0, what });
    twin.isHome = true;
    world.run(FOLLOW_MS);
    assertHeld(world, { holder: twin, moves: 1, what });
    assert.equal(world.longestGapMs, 0, what);
  }, [4]);
});

Deno.test("the address does not follow a service to a node that would serve worse", () => {
  forSeeds((world, seed) => {
    const holder = world.target!;
    const web = standbys(world).at(-1)!;
    for (const machine of world.machines) machine.workloads = 0; // so that only the LAN shows a cut
    const problems: Partial<Machine>[] = [
      { isCordoned: true },
      { router: "silent" },
      { cutFrom: [holder] },
      { refusesAddress: true },
    ];
    world.services = [{ port: 443, on: [web] }];
    world.moves = world.longestGapMs = 0;
    for (const problem of problems) {
      Object.assign(web, WELL, { isCordoned: false }, problem);
      world.run(2 * FOLLOW_MS);
      assertHeld(world, { holder, moves: 0, what: `${seed}, ${Object.keys(problem)}` });
    }
    assert.equal(world.longestGapMs, 0, seed);
  }, [3]);
});

Deno.test("a service that crashes in a loop neither shakes nor blocks the address", () => {
  forSeeds((world, what) => {
    const [mail, web] = standbys(world);
    const crashing: Service = { port: 443, on: [web] };
    const crash = ({ upMs, downMs }: { upMs: number; downMs: number }) => {
      for (let round = 0; round < 3; round++) {
        crashing.outage = undefined;
        world.run(upMs);
        crashing.outage = "crashed";
        world.run(downMs);
      }
    };
    world.services = [crashing, { port: 25, on: [mail] }];
    world.moves = 0;
    crash({ upMs: 10_000, downMs: 8_000 });
    assertHeld(world, { holder: mail, moves: 1, what });
    crash({ upMs: FOLLOW_MS, downMs: 60_000 });
    assertHeld(world, { holder: web, moves: 1, what });
  }, [3]);
});

Deno.test("nodes that disagree about a service's place do not fight over the address", () => {
  forSeeds((world, what) => {
    const rivals = standbys(world);
    for (const machine of rivals) machine.believes = [{ port: 443, on: [machine] }];
    world.moves = 0;
    world.run(4 * FOLLOW_MS);
    assertHeld(world, { holder: rivals[0], moves: 1, what });
  }, [3]);
});

Deno.test("a holder's routine announcement does not call clients back during a hand-over", () => {
  const world = new IngressWorld(2, seededRandom(SEED));
  world.run(10_000);
  world.longestGapMs = 0;
  // The first announcement after a full interval is due 31.75 s after a node has taken over.
  for (let heldMs = 31_000; heldMs < 33_000; heldMs += 50) {
    for (const machine of world.machines) machine.isCordoned = machine === world.target;
    world.run(heldMs);
  }
  assert.equal(world.longestGapMs, 0);
});
