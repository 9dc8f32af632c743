import { createHash } from "node:crypto";
import { type Random, seededRandom } from "../../gossip/random.ts";
import type { FaultName } from "./faults.ts";
import type { ServiceName } from "./service.ts";

/** Time of a round at which its faults begin, milliseconds. The operations before it are meant to be interrupted. */
export const FAULT_AT_MS = 3_000;
/** Time of a round within which all its actions begin, milliseconds. */
const ACTIONS_MS = 10_000;
const OF_ANY_SERVICE = ["deploy", "deploy", "rollback", "restart", "scale", "remove"] as const;
const OF_POSTGRES = [
  ...OF_ANY_SERVICE,
  "move-service",
  "move-service",
  "move-service",
  "backup",
  "set-copies",
] as const;
const OPERATIONS = [...OF_POSTGRES, "restore", "restore"] as const;
/** Few names, so that workloads compete for them. */
const NAMES = ["db", "cache", "shop"];

/** An operator's command for a service, through the node `via`. `scale` goes to 0 and back, `remove` deploys it again, and `restore` takes the newest backup or an older one. */
export type Operation =
  & { service: ServiceName; via: number }
  & (
    | { kind: "deploy"; isBroken: boolean }
    | { kind: "rollback" | "restart" | "scale" | "backup" }
    | { kind: "move-service"; to?: number }
    | { kind: "set-copies"; copies: number }
    | { kind: "restore"; isOlder: boolean }
    | { kind: "remove"; withVolumes: boolean }
  );

/** A client's call through the node `via`, or a fault. Nodes are identified by index. */
export type Action =
  | Operation
  /** `isRetryable`: the request has an id, so that a retry does not start a second workload. */
  | { kind: "spawn"; workload: string; via: number; name?: string; isRetryable: boolean }
  | { kind: "stop"; workload: string; via: number }
  /** Without `to`, the cluster chooses the node. */
  | { kind: "move"; workload: string; via: number; to?: number }
  | { kind: "drain" | "cordon"; node: number; via: number }
  | { kind: "kill-workload" | "kill-shim"; workload: string }
  | { kind: "kill-containerd"; node: number }
  | { kind: "fault"; name: FaultName; node: number; forMs: number };

/** An action and its start, milliseconds from the start of the round. */
export interface Step {
  atMs: number;
  action: Action;
}

/** Actions between two checks of the cluster. */
export interface Round {
  steps: readonly Step[];
  /** Indexes of the nodes that have a fault; all nodes if those are not a minority. */
  victims: readonly number[];
}

/**
 * Which actions run beside a fault. `gentle` only has operations on the small databases. `lossless` creates nothing that only one disk
 * has: a workload that has just started, or a volume without a backup.
 */
export type Mix = "all" | "lossless" | "gentle" | "none";

/** The members of a cluster, and its services. */
interface Targets {
  nodes: readonly number[];
  services: readonly ServiceName[];
}

/**
 * Yields each kind once per pass, in a random order but the early ones first, for ever. A round's random numbers depend only on the
 * seed, its kind and the pass, so they are the same in a run without the other kinds.
 */
export function* deal<T extends { name: string; isEarly?: true }>(
  kinds: readonly T[],
  seed: number,
): Generator<{ kind: T; pass: number; random: Random }> {
  const order = seededRandom(seed);
  for (let pass = 0; kinds.length > 0; pass++) {
    for (const kind of shuffled(order, kinds).sort((a, b) => Number(!a.isEarly) - Number(!b.isEarly))) {
      const hash = createHash("sha256").update(`${seed} ${pass} ${kind.name}`).digest();
      yield { kind, pass, random: seededRandom(hash.readUInt32BE()) };
    }
  }
}

/** Plans the actions of rounds. The runner skips those on workloads that do not exist. */
export class Scheduler {
  /** Number of workloads of `spawn`, above which stops are more likely than spawns. */
  readonly #usualCount: number;
  readonly #workloads: string[] = [];
  #count = 0;
  #random!: Random;
  #nodes: readonly number[] = [];

  constructor(workloads: number) {
    this.#usualCount = workloads;
  }

  /** Returns the steps of the first round, which only spawn workloads. */
  first(random: Random, nodes: readonly number[]): Step[] {
    [this.#random, this.#nodes] = [random, nodes];
    return Array.from({ length: this.#usualCount }, () => ({ atMs: 0, action: this.#spawn() }));
  }

  /** Returns the steps beside the faults of a round. Most services get none, so that they show what the faults alone do. */
  next(random: Random, { nodes, services, mix }: Targets & { mix: Mix }): Step[] {
    if (mix === "none") return [];
    // Actions on workloads depend on earlier rounds, so they have their own random numbers.
    [this.#random, this.#nodes] = [seededRandom(random.int(2 ** 31)), nodes];
    const candidates = services.filter((name) => mix !== "gentle" || name !== "postgres");
    const steps: Step[] = Array.from({ length: 2 }, () => {
      const service = oneOf(random, candidates), kind = oneOf(random, operationsOf(service));
      const action = operation(random, { kind, service, nodes, keepsVolumes: mix === "lossless" });
      return { atMs: random.int(random.float() < 0.5 ? FAULT_AT_MS : ACTIONS_MS), action };
    });
    const actions: Action[] = [];
    if (mix !== "gentle") actions.push(this.#smallFault(services));
    if (mix === "all") actions.push(...this.#client(), ...this.#client());
    steps.push(...actions.map((action) => ({ atMs: this.#random.int(ACTIONS_MS), action })));
    return steps.sort((a, b) => a.atMs - b.atMs);
  }

  #smallFault(services: readonly ServiceName[]): Action {
    const kind = this.#one(["kill-workload", "kill-shim", "kill-containerd"] as const);
    if (kind === "kill-containerd") return { kind, node: this.#node() };
    return { kind, workload: this.#one([...services, ...this.#workloads]) };
  }

  #client(): Action[] {
    const via = this.#node();
    const count = this.#workloads.length;
    // The more workloads there are, the more likely a stop is.
    if (this.#usualCount > 0 && this.#random.float() < 0.5) {
      if (this.#random.int(2 * this.#usualCount) >= count) return this.#spawns();
      const [workload] = this.#workloads.splice(this.#random.int(count), 1);
      return [{ kind: "stop", workload, via }];
    }
    const what = this.#random.float();
    if (what < 0.15) return [{ kind: "drain", node: this.#node(), via }];
    if (what < 0.25) return [{ kind: "cordon", node: this.#node(), via }];
    if (count === 0) return [];
    const workload = this.#one(this.#workloads);
    const move = (): Action => ({
      kind: "move",
      workload,
      via: this.#node(),
      ...this.#random.float() < 0.5 && { to: this.#node() },
    });
    return this.#random.float() < 0.2 ? [move(), move()] : [move()];
  }

  /** Returns one spawn, or two that compete for the same name. */
  #spawns(): Action[] {
    const first = this.#spawn();
    if (first.name === undefined || this.#random.float() < 0.5) return [first];
    return [first, { ...this.#spawn(), name: first.name }];
  }

  #spawn(): Action & { kind: "spawn" } {
    const workload = `w${++this.#count}`;
    this.#workloads.push(workload);
    const name = this.#random.float() < 0.25 ? this.#one(NAMES) : undefined;
    const isRetryable = this.#random.float() < 0.5;
    return { kind: "spawn", workload, via: this.#node(), ...name && { name }, isRetryable };
  }

  #node(): number {
    return this.#one(this.#nodes);
  }

  #one<T>(all: readonly T[]): T {
    return oneOf(this.#random, all);
  }
}

/** Returns a rolling update, and one operation of each kind, which the databases share among them. */
export function everyOperation(random: Random, { nodes, services }: Targets): Operation[] {
  const queue = shuffled(random, services.filter((name) => name !== "web"));
  const update: Operation = { kind: "deploy", service: "web", via: oneOf(random, nodes), isBroken: false };
  return [
    update,
    ...[...new Set(OPERATIONS)].map((kind) => {
      const [service] = queue.splice(queue.findIndex((name) => operationsOf(name).includes(kind)), 1);
      queue.push(service);
      return operation(random, { kind, service, nodes });
    }),
  ];
}

/** PostgreSQL never goes back, so that each of its commits must be there to the end. */
function operationsOf(service: ServiceName): readonly Operation["kind"][] {
  if (service === "web") return ["deploy", "deploy", ...OF_ANY_SERVICE];
  // `volume set` could give a size to only one of the volumes that it converts.
  if (service === "plain-group") return OPERATIONS.filter((kind) => kind !== "set-copies");
  // With one copy, nothing limits the loss of unsynced writes.
  if (service === "uploads") return OPERATIONS.filter((kind) => kind !== "set-copies");
  return service === "postgres" ? OF_POSTGRES : OPERATIONS;
}

function operation(
  random: Random,
  options: Pick<Operation, "kind" | "service"> & { nodes: readonly number[]; keepsVolumes?: boolean },
): Operation {
  const { kind, service, nodes, keepsVolumes } = options;
  const target = { service, via: oneOf(random, nodes) }, isRare = random.float() < 0.3;
  if (kind === "deploy") return { kind, ...target, isBroken: isRare };
  if (kind === "restore") return { kind, ...target, isOlder: isRare };
  if (kind === "remove") {
    return { kind, ...target, withVolumes: isRare && !keepsVolumes && service !== "postgres" };
  }
  if (kind === "move-service") return { kind, ...target, ...isRare && { to: oneOf(random, nodes) } };
  if (kind === "set-copies") {
    return { kind, ...target, copies: ["postgres", "group"].includes(service) ? 3 : 2 };
  }
  return { kind, ...target };
}

/** Formats an action for the timeline. */
export function describe(action: Action): string {
  const { kind, ...fields } = action;
  const words = Object.entries(fields).map(([key, value]) => {
    const isNode = ["via", "to", "node", "nodes"].includes(key);
    const shown = isNode ? [value].flat().map((node) => `n${Number(node) + 1}`).join("+") : value;
    return `${key} ${shown}`;
  });
  return `${kind} ${words.join(", ")}`;
}

/** Returns a random element. */
export function oneOf<T>(random: Random, all: readonly T[]): T {
  return all[random.int(all.length)];
}

/** Returns the elements in a random order. */
export function shuffled<T>(random: Random, all: readonly T[]): T[] {
  const left = [...all];
  return all.map(() => left.splice(random.int(left.length), 1)[0]);
}
