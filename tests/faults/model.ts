import type { Round } from "./schedule.ts";

/** Content of the page that a workload serves. */
export interface Page {
  /** Key of the workload. */
  key: string;
  /** Random value that stays the same as long as the workload keeps its disk. */
  disk: string;
  /** Random value that changes with each start of the process. */
  boot: string;
}

/** A workload in a node's list. */
export interface Listed {
  /** Key of the workload, from its label. */
  key: string;
  id: string;
  name: string;
  node: string;
  status: string;
  generation: number;
  url: string;
}

/** A node's view of the cluster, and the pages that its proxy serves. */
export interface NodeView {
  node: string;
  alive: readonly string[];
  list: readonly Listed[];
  /** Pages by workload id; status and body of a response that is no page. */
  pages: ReadonlyMap<string, Page | string>;
}

/** State of the cluster at one moment. */
export interface Observation {
  views: readonly NodeView[];
  /** Names of the nodes that run a copy, by workload id. */
  copies: ReadonlyMap<string, readonly string[]>;
}

/** A violated rule of docs/development/rules.md. */
export interface Violation {
  rule: string;
  text: string;
  /** Whether the violation is permanent, because a process or a disk is lost. */
  isFinal?: boolean;
}

type Report = (rule: string, text: string, isFinal?: boolean) => void;

interface Wanted {
  id: string;
  /** State at the last successful check; absent before the first. */
  last?: Listed & { page: Page };
}

/** Tracks the state that clients requested, and checks that the cluster converges to it. */
export class Model {
  /** Workloads whose spawn was acknowledged and that no client stopped, by key. */
  readonly wanted = new Map<string, Wanted>();
  /** Ids of stopped workloads, by key. */
  readonly stopped = new Map<string, string>();
  /** Keys of failed spawns that cannot be retried: the workload may exist. */
  readonly uncertain = new Set<string>();
  /** Workloads whose process must survive the round, by key. */
  #unaffected = new Set<string>();
  /**
   * Workloads whose process may restart during the round, but with the same disk on the same node, by key.
   */
  #restarted = new Set<string>();

  spawned(key: string, id: string): void {
    if (!this.stopped.has(key)) this.wanted.set(key, { id });
  }

  stopping(key: string): void {
    const { id } = this.wanted.get(key)!;
    this.wanted.delete(key);
    this.stopped.set(key, id);
  }

  /** Determines which workloads a round may affect, and how. */
  begin(round: Round): void {
    const lost = new Set(round.victims.map(nodeName));
    const changed = new Set<string>();
    const killed = new Set<string>();
    for (const { action } of round.steps) {
      if (action.kind === "drain") lost.add(nodeName(action.node));
      else if (action.kind === "kill-workload" || action.kind === "kill-shim") killed.add(action.workload);
      else if ("workload" in action) changed.add(action.workload);
    }
    const safe = [...this.wanted].filter(([key, { last }]) => {
      return last !== undefined && !lost.has(last.node) && !changed.has(key);
    }).map(([key]) => key);
    this.#unaffected = new Set(safe.filter((key) => !killed.has(key)));
    this.#restarted = new Set(safe.filter((key) => killed.has(key)));
  }

  /** Allows the round to move or restart one more workload, or all of them. */
  affect(id?: string): void {
    for (const [key, wanted] of this.wanted) {
      if (id !== undefined && wanted.id !== id) continue;
      this.#unaffected.delete(key);
      this.#restarted.delete(key);
    }
  }

  /** Returns the workloads that must serve the same page throughout the round. */
  unaffected(): { key: string; id: string; page: Page }[] {
    return [...this.#unaffected].flatMap((key) => {
      const { id, last } = this.wanted.get(key)!;
      return last === undefined ? [] : { key, id, page: last.page };
    });
  }

  /**
   * Returns the violated rules. A workload whose spawn seemed to fail counts as wanted once a node lists it.
   */
  check({ views, copies }: Observation): Violation[] {
    for (const { key, id } of views.flatMap(({ list }) => list)) {
      if (this.uncertain.delete(key)) this.spawned(key, id);
    }
    const found: Violation[] = [];
    const report: Report = (rule, text, isFinal) => found.push({ rule, text, isFinal });
    for (const { node, alive, list } of views) {
      if (alive.length !== views.length) report("2e", `${node} sees only ${alive.join(", ")}`);
      const names = list.map(({ name }) => name).filter((name) => name !== "");
      const twice = names.find((name, i) => names.indexOf(name) !== i);
      if (twice !== undefined) report("6g", `${node} lists two workloads of the name "${twice}"`);
      for (const { key, id } of list) {
        if (this.wanted.get(key)?.id === id) continue;
        const isStopped = this.stopped.get(key) === id;
        report(
          isStopped ? "3e" : "6f",
          `${node} lists ${key} (${id}), which ${isStopped ? "was stopped" : "no client spawned"}`,
        );
      }
    }
    for (const [key, { id, last }] of this.wanted) {
      this.#checkWanted({ key, id, last }, { views, copies }, report);
    }
    const ids = new Set([...this.wanted.values()].map(({ id }) => id));
    for (const [id, nodes] of copies) {
      if (!ids.has(id)) report("3e", `${id} runs on ${nodes.join(", ")}, although no client wants it`);
    }
    return found;
  }

  #checkWanted(
    { key, id, last }: Wanted & { key: string },
    { views, copies }: Observation,
    report: Report,
  ): void {
    const what = `${key} (${id})`;
    const nodes = copies.get(id) ?? [];
    if (nodes.length !== 1) return report("3c", `${what} has ${nodes.length} copies: ${nodes.join(", ")}`);
    let page: Page | undefined;
    for (const view of views) {
      const listed = view.list.find((each) => each.id === id);
      if (listed?.node !== nodes[0] || listed.status !== "running") {
        const seen = listed === undefined ? "nothing" : `${listed.node}, ${listed.status}`;
        return report("2b", `${what} runs on ${nodes[0]}, and ${view.node} lists ${seen}`);
      }
      if (last !== undefined && listed.url !== last.url) {
        report("3a", `${what} has another URL on ${view.node}`);
      }
      const served = view.pages.get(id);
      if (typeof served !== "object" || served.key !== key) {
        return report("7a", `${view.node} serves for ${what}: ${JSON.stringify(served)}`);
      }
      page ??= served;
      if (page.boot !== served.boot) return report("3c", `${what} is another process through ${view.node}`);
    }
    if (last === undefined || page === undefined) return;
    const isSame = page.boot === last.page.boot;
    if (this.#unaffected.has(key) && !isSame) {
      report("1b", `${what} on ${last.node} was not affected, and is another process on ${nodes[0]}`, true);
    }
    if (this.#restarted.has(key) && (page.disk !== last.page.disk || nodes[0] !== last.node)) {
      report(
        "3a",
        `${what} only had its process killed on ${last.node}, and has another disk on ${nodes[0]}`,
        true,
      );
    }
  }

  /** Stores the state of each workload, for comparison after the next round. */
  settle({ views }: Observation): void {
    const [{ list, pages }] = views;
    for (const wanted of this.wanted.values()) {
      const listed = list.find(({ id }) => id === wanted.id)!;
      wanted.last = { ...listed, page: pages.get(wanted.id) as Page };
    }
  }
}

/** Returns the name of a node by its index. */
export function nodeName(node: number): string {
  return `n${node + 1}`;
}

/** Returns the index of a node by its name. */
export function nodeIndex(name: string): number {
  return Number(name.slice(1)) - 1;
}
