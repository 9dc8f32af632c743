import { elementAt, swap } from "../../runtime/lib/elements.ts";
import type { Random } from "../random.ts";
import type { Node } from "./node.ts";

/** Table of all nodes, by name and in probe order. If Serf still needs the record of a removed node, the table keeps it. */
export class NodeTable {
  readonly #byName = new Map<string, Node>();
  #list: Node[] = [];
  readonly #random: Random;

  constructor(random: Random) {
    this.#random = random;
  }

  /** Number of nodes, including this one and dead ones not yet removed. */
  get size(): number {
    return this.#list.length;
  }

  /** Number of nodes that the table remembers, including removed ones. */
  get kept(): number {
    return this.#byName.size;
  }

  get(name: string): Node | undefined {
    const node = this.#byName.get(name);
    return node !== undefined && node.index >= 0 ? node : undefined;
  }

  /** Finds a node by name, even a removed one. */
  find(name: string): Node | undefined {
    return this.#byName.get(name);
  }

  /** Returns the node at a position of the probe order. */
  at(index: number): Node {
    return elementAt(this.#list, index);
  }

  values(): readonly Node[] {
    return this.#list;
  }

  /** Returns all nodes that the table remembers, including removed ones. */
  all(): IterableIterator<Node> {
    return this.#byName.values();
  }

  /**
   * Inserts a node at a random position of the probe order, so that the time to its first probe is uniformly
   * distributed.
   */
  add(node: Node): void {
    this.#byName.set(node.name, node);
    const index = this.#random.int(this.#list.length + 1);
    const displaced = this.#list[index];
    if (displaced !== undefined) {
      displaced.index = this.#list.length;
      this.#list.push(displaced);
    }
    node.index = index;
    this.#list[index] = node;
  }

  /** Deletes the record of a removed node, unless the node has returned. */
  erase(node: Node): void {
    if (node.index < 0 && this.#byName.get(node.name) === node) this.#byName.delete(node.name);
  }

  /**
   * Removes the nodes for which `isOld` is true, and shuffles the probe order. A removed node can still be
   * looked up by name if `isWanted` is true for it.
   */
  sweep(isOld: (node: Node) => boolean, isWanted: (node: Node) => boolean): void {
    const kept: Node[] = [];
    for (const node of this.#list) {
      if (!isOld(node)) {
        kept.push(node);
        continue;
      }
      node.index = -1;
      if (!isWanted(node)) this.#byName.delete(node.name);
    }
    for (let i = kept.length - 1; i > 0; i--) {
      swap(kept, i, this.#random.int(i + 1));
    }
    kept.forEach((node, index) => node.index = index);
    this.#list = kept;
  }

  /** Returns up to `count` different random nodes for which `isEligible` is true. */
  pick(count: number, isEligible: (node: Node) => boolean): Node[] {
    const list = this.#list;
    const picked: Node[] = [];
    if (list.length <= 3 * count) {
      const eligible = list.filter(isEligible);
      for (let i = 0; i < count && i < eligible.length; i++) {
        swap(eligible, i, i + this.#random.int(eligible.length - i));
        picked.push(elementAt(eligible, i));
      }
      return picked;
    }
    for (let tries = 0; tries < 3 * list.length && picked.length < count; tries++) {
      const node = elementAt(list, this.#random.int(list.length));
      if (!picked.includes(node) && isEligible(node)) picked.push(node);
    }
    return picked;
  }
}
