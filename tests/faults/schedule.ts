import type { Random } from "../../gossip/random.ts";

/** Numbers of nodes (n1, n2, …), of databases, and of other workloads: with more of those, stops are more likely than spawns. */
export interface Size {
  nodes: number;
  workloads: number;
  databases: number;
}

/**
 * Time scale of a round, milliseconds: most actions begin in its first half, and a short fault lasts at most 1 s longer
 * than this.
 */
const ROUND_MS = 15_000;
/** Minimum duration of a long fault, milliseconds. A lease ends in this time, and a failover is about to. */
const LONG_MS = 30_000;
/** Time before a fault in which the operations begin that it is meant to interrupt, milliseconds. */
const INTERRUPT_MS = 3_000;
/** Few names, so that workloads compete for them. */
const NAMES = ["db", "cache", "shop"];

/** An operator's command for a database, through the node `via`. `scale` goes to 0 and back to 1, `remove` deploys it again, and `restore` takes the newest backup or an older one. */
export type DatabaseAction =
  & { database: number; via: number }
  & (
    | { kind: "deploy"; isBroken: boolean }
    | { kind: "rollback" | "restart" | "scale" | "backup" }
    | { kind: "move-database"; to?: number }
    | { kind: "restore"; isOlder: boolean }
    | { kind: "remove"; withVolumes: boolean }
  );

/** A client's call through the node `via`, or a fault. Nodes are identified by index. */
export type Action =
  | DatabaseAction
  /** `isRetryable`: the request has an id, so that a retry does not start a second workload. */
  | { kind: "spawn"; workload: string; via: number; name?: string; isRetryable: boolean }
  | { kind: "stop"; workload: string; via: number }
  /** Without `to`, the cluster chooses the node. */
  | { kind: "move"; workload: string; via: number; to?: number }
  | { kind: "drain" | "cordon"; node: number; via: number }
  | { kind: "kill-workload" | "kill-shim"; workload: string }
  | { kind: "kill-containerd"; node: number }
  /** Restarts the agent with the other build of a mixed cluster. */
  | { kind: "switch-build"; node: number }
  /** Kills, stops or pauses the agent, or fills the disk, for this time. */
  | { kind: "kill-agent" | "stop-agent" | "pause-agent" | "fill-disk"; node: number; forMs: number }
  /** Cuts the power of these nodes at one moment. Each boots after its own time. */
  | { kind: "power-off"; nodes: readonly number[]; forMs: readonly number[] }
  /**
   * Replaces a machine by an empty one with its name and address. It loses its power and is revoked after this time, or with
   * `isRevokedFirst` the other way round. With `isDeclaredLost`, `node lost` runs before its successor joins.
   */
  | {
    kind: "reinstall";
    node: number;
    via: number;
    isRevokedFirst: boolean;
    isDeclaredLost: boolean;
    forMs: number;
  }
  /**
   * A partition between these nodes and the others; `out` drops only what these nodes send, `in` what they
   * receive.
   */
  | { kind: "cut"; nodes: readonly number[]; way: "both" | "out" | "in"; forMs: number };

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
 * Plans rounds with a seeded generator. A seed always yields the same actions at the same times; only some victims depend on the
 * cluster, because they are the nodes of the databases. The runner skips actions on workloads that do not exist.
 */
export class Scheduler {
  readonly #random: Random;
  readonly #size: Size;
  #workloads: string[] = [];
  #count = 0;

  constructor(random: Random, size: Size) {
    this.#random = random;
    this.#size = size;
  }

  /** Returns the first round, which only spawns workloads. */
  first(): Round {
    const steps = Array.from({ length: this.#size.workloads }, () => ({ atMs: 0, action: this.#spawn() }));
    return { steps, victims: [] };
  }

  /** Returns the next round. `holders` has the node of each database. */
  next(holders: readonly number[]): Round {
    const { nodes, workloads, databases } = this.#size;
    const [holder, any] = [this.#one(holders), this.#node()];
    const first = this.#random.float() < 0.7 ? holder : any;
    const order = [first, ...this.#several(range(nodes).filter((node) => node !== first), nodes - 1)];
    const atMs = INTERRUPT_MS + this.#random.int(ROUND_MS / 2 - INTERRUPT_MS);
    const forMs = this.#random.float() < 0.4 ? LONG_MS + this.#random.int(LONG_MS) : this.#shortMs();
    const { steps: faults, victims } = this.#faults(order, { atMs, forMs });
    // What only the destroyed disk has is lost: a workload that has just started, or a volume without a backup.
    const isDestructive = faults[0].action.kind === "reinstall";
    const actions: Action[] = [];
    for (let count = 1 + this.#random.int(2); count > 0; count--) actions.push(this.#smallFault());
    if (workloads > 0 && !isDestructive) {
      for (let count = 4 + this.#random.int(5); count > 0; count--) actions.push(...this.#client());
    } else if (workloads === 0 && this.#random.float() < 0.3) {
      actions.push({ kind: "drain", node: this.#one(holders), via: this.#node() });
    }
    const steps = [...faults, ...actions.map((action) => ({ atMs: this.#random.int(ROUND_MS / 2), action }))];
    for (const database of range(databases)) {
      for (let count = this.#random.int(3); count > 0; count--) {
        const isInterrupted = this.#random.float() < 0.6;
        const offsetMs = isInterrupted
          ? -this.#random.int(INTERRUPT_MS)
          : this.#random.int(forMs + INTERRUPT_MS);
        steps.push({ atMs: atMs + offsetMs, action: this.#operation(database, { isDestructive }) });
      }
    }
    return { steps: steps.sort((a, b) => a.atMs - b.atMs), victims };
  }

  /** Returns the faults of a round. They hit the first nodes of `order`. */
  #faults(order: readonly number[], { atMs, forMs }: { atMs: number; forMs: number }): Round {
    const minority = order.slice(0, 1 + this.#random.int(Math.ceil(order.length / 2) - 1));
    const cut = (): Action => {
      return { kind: "cut", nodes: minority, way: this.#one(["both", "both", "out", "in"] as const), forMs };
    };
    const what = this.#random.float();
    if (what < 0.25) return { steps: [{ atMs, action: cut() }], victims: minority };
    if (what < 0.6) {
      return {
        steps: minority.map((node) => ({ atMs, action: this.#nodeFault(node, forMs) })),
        victims: minority,
      };
    }
    if (what < 0.72) {
      const second = this.#nodeFault(this.#one(order), this.#shortMs());
      const steps = [{ atMs, action: cut() }, { atMs: atMs + this.#random.int(forMs), action: second }];
      return { steps, victims: order };
    }
    if (what < 0.88) {
      // The first node returns last if the fault is long. The others return in any order.
      const times = order.map((_, i) => i === 0 ? forMs : this.#shortMs());
      const atOnce: Step = { atMs, action: { kind: "power-off", nodes: order, forMs: times } };
      const inTurns = order.map((node, i): Step => ({
        atMs: atMs + this.#random.int(ROUND_MS / 2),
        action: { kind: "power-off", nodes: [node], forMs: [times[i] + ROUND_MS / 2] },
      }));
      return { steps: this.#one([[atOnce], inTurns]), victims: order };
    }
    const [node, via] = order;
    const [isRevokedFirst, isDeclaredLost] = [this.#random.float() < 0.5, this.#random.float() < 0.3];
    const action: Action = { kind: "reinstall", node, via, isRevokedFirst, isDeclaredLost, forMs };
    return { steps: [{ atMs, action }], victims: order };
  }

  #nodeFault(node: number, forMs: number): Action {
    const kind = this.#one(
      ["kill-agent", "stop-agent", "pause-agent", "fill-disk", "power-off", "power-off"] as const,
    );
    return kind === "power-off" ? { kind, nodes: [node], forMs: [forMs] } : { kind, node, forMs };
  }

  #smallFault(): Action {
    const kind = this.#one(["kill-workload", "kill-shim", "kill-containerd"] as const);
    if (kind === "kill-containerd") return { kind, node: this.#node() };
    return {
      kind,
      workload: this.#one([...this.#workloads, ...range(this.#size.databases).map(databaseName)]),
    };
  }

  #operation(database: number, { isDestructive }: { isDestructive: boolean }): DatabaseAction {
    const target = { database, via: this.#node() };
    const kind = this.#one(
      [
        ...["deploy", "deploy", "move-database", "move-database", "move-database"] as const,
        ...["rollback", "restart", "scale", "backup", "restore", "restore", "remove"] as const,
      ],
    );
    const isRare = this.#random.float() < 0.3;
    if (kind === "deploy") return { kind, ...target, isBroken: isRare };
    if (kind === "restore") return { kind, ...target, isOlder: isRare };
    if (kind === "remove") return { kind, ...target, withVolumes: isRare && !isDestructive };
    if (kind === "move-database") return { kind, ...target, ...isRare && { to: this.#node() } };
    return { kind, ...target };
  }

  #shortMs(): number {
    return 1_000 + this.#random.int(ROUND_MS);
  }

  #client(): Action[] {
    const via = this.#node();
    const count = this.#workloads.length;
    // The more workloads there are, the more likely a stop is.
    if (this.#random.float() < 0.5) {
      if (this.#random.int(2 * this.#size.workloads) >= count) return this.#spawns();
      const [workload] = this.#workloads.splice(this.#random.int(count), 1);
      return [{ kind: "stop", workload, via }];
    }
    const what = this.#random.float();
    if (what < 0.15) return [{ kind: "drain", node: this.#node(), via }];
    if (what < 0.25) return [{ kind: "cordon", node: this.#node(), via }];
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
    return this.#random.int(this.#size.nodes);
  }

  #one<T>(all: readonly T[]): T {
    return all[this.#random.int(all.length)];
  }

  #several<T>(all: readonly T[], count: number): T[] {
    const left = [...all];
    return Array.from({ length: count }, () => left.splice(this.#random.int(left.length), 1)[0]);
  }
}

/** Formats an action for the timeline. */
export function describe(action: Action): string {
  const { kind, ...fields } = action;
  const words = Object.entries(fields).map(([key, value]) => {
    const isNode = ["via", "to", "node", "nodes"].includes(key);
    if (key === "database") return databaseName(Number(value));
    const shown = isNode ? [value].flat().map((node) => `n${Number(node) + 1}`).join("+") : value;
    return `${key} ${shown}`;
  });
  return `${kind} ${words.join(", ")}`;
}

/** Returns the name of a database's application by its index. */
export function databaseName(index: number): string {
  return `store${index + 1}`;
}

/** Reports whether an action is a fault. The others are operations. */
export function isFault({ kind }: Action): boolean {
  return /^kill-|-agent$/.test(kind) || ["fill-disk", "power-off", "reinstall", "cut"].includes(kind);
}

function range(length: number): number[] {
  return Array.from({ length }, (_, i) => i);
}
