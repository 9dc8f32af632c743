// The shipping cores of the way in, on a simulated LAN with a client, a delayed gossip and a slow name server.
import type { ServedPort } from "../../agent/cluster/core/routing/route_set.ts";
import { AddressCore, type AddressEffect } from "../../agent/network/ingress/core/address_core.ts";
import { affinityOf, awaitsService } from "../../agent/network/ingress/core/affinity.ts";
import { CommandCore } from "../../agent/network/ingress/core/command_core.ts";
import {
  type Candidate,
  type ElectionInputs,
  type ElectionState,
  FITNESS,
  holderAmong,
  isHandingOver,
} from "../../agent/network/ingress/core/election.ts";
import {
  AFFINITY_MS,
  COMMAND_TIMEOUT_MS,
  HAND_OVER_MS,
  TICK_MS,
} from "../../agent/network/ingress/core/limits.ts";
import { NodeReach } from "../../agent/network/ingress/core/node_reach.ts";
import { tcpPort } from "../../agent/spec/ports.ts";
import type { Random } from "../../gossip/random.ts";
import type { RouterAnswer } from "../../runtime/network/floating/contract.ts";

const STEP_MS = 50;
/** Times after which gossip gives up a silent machine, and a silent agent on a machine that answers, milliseconds. */
const [SILENT_MACHINE_MS, SILENT_AGENT_MS] = [6_000, 16_000];
/** Time after which a probe through the tunnel has failed, and the interval of the tunnel's own probes, milliseconds. */
const [ECHO_MS, TUNNEL_PROBE_MS] = [1_500, 30_000];
/** Time after which the nodes have found that a link passes only small frames, milliseconds. */
const CONDITION_MS = 20_000;
const START_MS = 2_000;
/** Interval at which the client asks again who has the address, milliseconds. */
const CLIENT_CACHE_MS = 20_000;

type Subject = "address" | "command";

/** A service with a published port. */
export interface Service {
  port: number;
  /** The machines with its replicas. */
  on: readonly Machine[];
  /** Absent while it serves. */
  outage?: "switching" | "crashed";
}

/** What an agent knows of another node. */
interface Known extends Record<Subject, ElectionState> {
  takesClients: boolean;
  hasLeft: boolean;
  heardMs: number;
}

interface Agent {
  address: AddressCore;
  command: CommandCore;
  reach: NodeReach;
  /** Ids of the machines whose last probe through the tunnel has failed. */
  silent: Set<string>;
  tunnelProbeMs: number;
  known: Map<Machine, Known>;
  answers: string[];
  /** Its last look at the services. */
  view?: { ports: ServedPort[]; affinities: Record<Subject, number>; atMs: number };
  servesMs: number;
  tickMs: number;
  /** Set while it hands over before its stop. */
  stopsMs?: number;
  isRestarting?: boolean;
}

/** A machine, whose id is also its MAC address. */
export class Machine {
  agent?: Agent;
  isOn = true;
  isPlugged = true;
  /** Whether its interface reports it when the machine is not plugged in. */
  noticesCable = false;
  isFrozen = false;
  isCordoned = false;
  isHome = false;
  /** The services as it sees them, if that is not as they are. */
  believes?: readonly Service[];
  /** Whether its kernel refuses the address. */
  refusesAddress = false;
  /** Machines hear each other's gossip only within a side. The LAN is not affected. */
  side = 0;
  router: RouterAnswer = "answered";
  workloads = 1;
  /** The machines with which it exchanges no packets. Gossip finds a way around that. */
  cutFrom: readonly Machine[] = [];
  /** Time since which its link passes heartbeats and ARP, but no standings. */
  smallFramesMs = Infinity;
  /** Time at which the kernel removes the address. */
  expiresMs = 0;

  constructor(readonly id: string) {}
}

export class IngressWorld {
  nowMs = 0;
  readonly machines: Machine[];
  services: readonly Service[] = [];
  isRollingOut = false;
  /** The ids that the last call of the program has written. */
  records = "";
  /** Longest time for which the client's packets have reached no machine with the address; set it to 0 to begin anew. */
  longestGapMs = 0;
  /** The machine to which the client sends. */
  target?: Machine;
  /** Number of times that a machine has got the address; set it to 0 to begin anew. */
  moves = 0;
  /** Whether a machine that is no member answers for the address. */
  hasStranger = false;
  /** Share of lost ARP packets. */
  loss = 0;
  #servedMs = 0;
  #cachedMs = 0;
  #timers: { atMs: number; run: () => void }[] = [];

  constructor(size: number, readonly random: Random) {
    this.machines = Array.from({ length: size }, (_, at) => new Machine(`${random.int(10)}-n${at + 1}`));
    for (const machine of this.machines) this.start(machine);
  }

  /** The machines on the LAN that have the address. */
  get having(): Machine[] {
    return this.machines.filter((each) => each.isOn && each.isPlugged && each.expiresMs > this.nowMs);
  }

  start(machine: Machine): void {
    const servesMs = this.nowMs + START_MS, tickMs = servesMs + this.random.int(TICK_MS);
    Object.assign(machine, { isOn: true, isFrozen: false });
    machine.agent = {
      address: new AddressCore(),
      command: new CommandCore(),
      reach: new NodeReach(),
      silent: new Set(),
      tunnelProbeMs: tickMs,
      known: new Map(),
      answers: [],
      servesMs,
      tickMs,
    };
    this.#later(
      START_MS - STEP_MS,
      () => machine.expiresMs > this.nowMs && machine.agent?.address.foundAssigned(),
    );
  }

  /** Stops the agent. With `isFinal`, its proxy ends too. */
  stop(machine: Machine, { isFinal = false } = {}): void {
    Object.assign(machine.agent!, { stopsMs: this.nowMs + HAND_OVER_MS, isRestarting: !isFinal });
  }

  cutPower(machine: Machine): void {
    Object.assign(machine, { isOn: false, agent: undefined, expiresMs: 0 });
  }

  run(ms: number): void {
    for (const endMs = this.nowMs + ms; this.nowMs < endMs;) {
      this.nowMs += STEP_MS;
      const due = this.#timers.filter(({ atMs }) => atMs <= this.nowMs);
      this.#timers = this.#timers.filter(({ atMs }) => atMs > this.nowMs);
      for (const { run } of due) run();
      for (const machine of this.machines) {
        if (machine.agent && !machine.isFrozen && this.nowMs >= machine.agent.tickMs) {
          this.#tick(machine, machine.agent);
        }
      }
      const { having } = this;
      if (this.nowMs - this.#cachedMs >= CLIENT_CACHE_MS) {
        [this.target, this.#cachedMs] = [having[this.random.int(having.length)], this.nowMs];
      }
      if (having.includes(this.target!)) this.#servedMs = this.nowMs;
      this.longestGapMs = Math.max(this.longestGapMs, this.nowMs - this.#servedMs);
    }
  }

  #tick(machine: Machine, agent: Agent): void {
    agent.tickMs = this.nowMs + TICK_MS;
    if (this.nowMs - (agent.view?.atMs ?? -Infinity) >= AFFINITY_MS) this.#lookAtServices(machine, agent);
    const address = this.#ballot(machine);
    const known = [...agent.known.values()];
    const candidates = address.others.map((each, at) => candidateOf(each, known[at].command));
    const ballots = {
      address,
      command: { ...address, affinity: agent.view!.affinities.command, others: candidates },
    };
    this.#probePaths(machine, ballots.address);
    const link = machine.noticesCable && !machine.isPlugged ? { problem: "no link" } : { mac: machine.id };
    const lan = { link, answers: agent.answers.splice(0) };
    const effects = agent.address.tick(this.nowMs, ballots.address, lan);
    if (machine.refusesAddress && effects.some(({ kind }) => kind === "assign")) {
      agent.address.assignFailed(this.nowMs, "refused");
    } else for (const effect of effects) this.#perform(machine, effect);
    const takesClients = ballots.command.fitness === FITNESS.ready;
    const others = candidates.filter(({ isLive }, at) => isLive && known[at].takesClients).map(({ id }) =>
      id
    );
    const call = agent.command.tick(this.nowMs, ballots.command, [
      ...takesClients ? [machine.id] : [],
      ...others.sort(),
    ]);
    if (call !== undefined) {
      // One call in ten takes almost as long as it may.
      this.#later(this.random.int(10) === 0 ? COMMAND_TIMEOUT_MS - 1_000 : 200, () => {
        const works = machine.isOn && machine.isPlugged;
        if (works && call.verb === "update") this.records = call.addresses.toSorted().join();
        agent.command.ended(this.nowMs, works ? undefined : "timed out");
      });
    }
    const standings = { address: agent.address.standing, command: agent.command.standing };
    const hasLeft = agent.stopsMs !== undefined && (this.nowMs >= agent.stopsMs ||
      (["address", "command"] as const).every((each) => !isHandingOver(standings[each], ballots[each])));
    if (hasLeft) machine.agent = undefined;
    const heardMs = this.nowMs;
    const sent = { takesClients, hasLeft, heardMs, address: standings.address, command: standings.command };
    for (const other of this.machines.filter((other) => this.#reaches(machine, other))) {
      const receiver = other.agent;
      this.#later(STEP_MS + this.random.int(400), () => {
        if (other.isFrozen || heardMs < (receiver?.known.get(machine)?.heardMs ?? 0)) return;
        const isLost = Math.min(machine.smallFramesMs, other.smallFramesMs) <= heardMs;
        const earlier = receiver?.known.get(machine);
        if (!isLost) receiver?.known.set(machine, sent);
        else if (earlier !== undefined) receiver?.known.set(machine, { ...earlier, hasLeft, heardMs });
      });
    }
  }

  #lookAtServices(machine: Machine, agent: Agent): void {
    const services = machine.believes ?? this.services;
    const ports = services.map(({ port, on, outage }): ServedPort => ({
      containerPort: port,
      hasProxyProtocol: false,
      isSwitching: outage !== "crashed",
      targets: (outage ? [] : on).map(({ id }) => ({
        id,
        nodeId: id,
        address: "",
        canSleep: false,
        isLocal: id === machine.id,
      })),
      ...tcpPort(port),
    }));
    const startsHere = (port: ServedPort) => services[ports.indexOf(port)].on.includes(machine);
    const view = { ports, isHome: machine.isHome, startsHere };
    const of = (subject: Subject) =>
      affinityOf(view, { subject, isHolder: agent[subject].standing.term !== undefined });
    agent.view = { ports, affinities: { address: of("address"), command: of("command") }, atMs: this.nowMs };
  }

  #probePaths(machine: Machine, { others }: ElectionInputs): void {
    const agent = machine.agent!, isTunnelDue = this.nowMs >= agent.tunnelProbeMs;
    if (isTunnelDue) agent.tunnelProbeMs = this.nowMs + TUNNEL_PROBE_MS;
    const holder = holderAmong(others);
    const due = agent.reach.tick(this.nowMs, {
      members: () =>
        this.machines.filter((each) => others.some(({ id, isLive }) => isLive && id === each.id)),
      isSilent: (id) => agent.silent.has(id),
      isHolder: agent.address.standing.term !== undefined,
      holders: holder ? [holder] : [],
    });
    for (const other of this.machines.filter(({ id }) => isTunnelDue || due.includes(id))) {
      if (other.isOn && this.#reaches(machine, other) && !isCut(machine, other)) {
        agent.silent.delete(other.id);
      } else this.#later(ECHO_MS, () => agent.silent.add(other.id));
    }
  }

  #hasSmallFrames({ smallFramesMs }: Machine): boolean {
    return this.nowMs >= smallFramesMs + CONDITION_MS;
  }

  #ballot(machine: Machine): ElectionInputs {
    const { known, stopsMs, isRestarting, reach, view } = machine.agent!;
    const hasSmallFrames = this.#hasSmallFrames(machine);
    const others = [...known].map(([other, { heardMs, hasLeft, address }]) => {
      const limitMs = this.#reaches(machine, other) && other.isOn ? SILENT_AGENT_MS : SILENT_MACHINE_MS;
      const isStale = !hasSmallFrames && this.#hasSmallFrames(other);
      const isLive = !hasLeft && !isStale && this.nowMs - heardMs < limitMs;
      return candidateOf({ id: other.id, hasLeft, isLive }, address);
    });
    const alive = 1 + others.filter(({ isLive }) => isLive).length, size = this.#size(machine);
    const hasQuorum = size <= 2 || 2 * alive > size;
    const fitness = !hasQuorum || stopsMs
      ? FITNESS.unfit
      : machine.isCordoned
      ? FITNESS.lastResort
      : FITNESS.ready;
    const isLive = (id: string) => id === machine.id || others.some((each) => each.id === id && each.isLive);
    return {
      isRestarting,
      servesEndlessly: this.machines.length === 1 && isRestarting !== false,
      affinity: view!.affinities.address,
      isRollingOut: () => this.isRollingOut,
      isSwitching: () => view!.ports.some((port) => awaitsService(port, isLive)),
      selfId: machine.id,
      fitness,
      hasQuorum,
      unreached: reach.unreached,
      hasSmallFrames,
      others,
    };
  }

  #size({ agent }: Machine): number {
    return this.machines.length - [...agent!.known.values()].filter(({ hasLeft }) => hasLeft).length;
  }

  #perform(machine: Machine, effect: AddressEffect): void {
    const arrives = () => machine.isPlugged && this.random.float() >= this.loss;
    const agent = machine.agent!,
      others = this.machines.filter((other) =>
        other !== machine && other.isPlugged && !isCut(machine, other)
      );
    switch (effect.kind) {
      case "assign":
        if (machine.expiresMs <= this.nowMs) this.moves++;
        return void (machine.expiresMs = this.nowMs + effect.lifetimeS * 1_000);
      case "remove":
        return void (machine.expiresMs = 0);
      case "announce":
        if (arrives()) [this.target, this.#cachedMs] = [machine, this.nowMs];
        for (const other of others) if (arrives()) other.agent?.answers.push(machine.id);
        return;
      case "ask": {
        const having = this.having.filter((each) => others.includes(each));
        const ids = [...having.map(({ id }) => id), ...this.hasStranger ? ["stranger"] : []];
        const asked = ids.filter((id) => id === (effect.mac ?? id) && arrives());
        return void agent.answers.push(...asked);
      }
      case "probe-router": {
        const isLost = machine.router === "answered" && !(arrives() || arrives());
        return agent.address.routerProbed(isLost ? "silent" : machine.router);
      }
      case "roll-call": {
        const alive = 1 + others.filter((other) => other.isOn && this.#reaches(machine, other)).length;
        if (2 * alive > this.#size(machine)) this.#later(STEP_MS, () => agent.address.majorityAnswered());
      }
    }
  }

  #reaches(from: Machine, to: Machine): boolean {
    return from !== to && from.isPlugged && to.isPlugged && from.side === to.side;
  }

  #later(delayMs: number, run: () => void): void {
    this.#timers.push({ atMs: this.nowMs + delayMs, run });
  }
}

/** Names each field, because a spread is several times slower. */
function candidateOf(
  { id, isLive, hasLeft }: Pick<Candidate, "id" | "isLive" | "hasLeft">,
  standing: ElectionState,
): Candidate {
  const { fitness, affinity, term, isPending, mac, keptBy, problem, router, unreached } = standing;
  return {
    id,
    isLive,
    hasLeft,
    fitness,
    affinity,
    term,
    isPending,
    mac,
    keptBy,
    problem,
    router,
    unreached,
  } satisfies Record<keyof Candidate, unknown>;
}

function isCut(a: Machine, b: Machine): boolean {
  return a.cutFrom.includes(b) || b.cutFrom.includes(a);
}
