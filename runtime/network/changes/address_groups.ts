import type { NamedSet } from "./table_script.ts";

/** Source addresses to which some destination addresses mean something. */
export interface AddressGroup {
  sources: readonly string[];
  destinations: readonly string[];
}

/** The nft sets that hold groups, and the conditions that find a packet's group. */
export interface GroupLookup {
  sets: NamedSet[];
  /**
   * One level for each group that a destination can be in. `match` is true for a packet whose source is in the group that its destination
   * has at this level. `groups` has the index of that group, by destination. The levels of a destination are in the order of the groups.
   */
  levels: { match: string; groups: ReadonlyMap<string, number> }[];
}

/**
 * Matches packets whose source and destination are in the same group, with rules that do not depend on the number of groups.
 *
 * A set of all pairs would grow with the square of a group's size. So a map gives the number of the destination's group, and a set has the
 * sources of each number. nft cannot use the result of one lookup in the key of another, so the packet's priority carries the number
 * between them. Unlike the marks, it does not affect routing, and the kernel sets it anew for each packet that it forwards.
 */
export class AddressGroups {
  /** Numbers of the last call's groups, by level and destination. */
  #numbers: ReadonlyMap<string, string>[] = [];
  #lastNumber = 0;

  /** `name` begins the names of the sets. */
  constructor(readonly name: string) {}

  /** Returns the lookup for these groups. A group keeps its number from call to call, so that only changed addresses change elements. */
  lookup(groups: readonly AddressGroup[]): GroupLookup {
    const levels: Map<string, number>[] = [];
    const numbers: string[] = [];
    const taken = new Set<string>();
    for (const [index, { destinations }] of groups.entries()) {
      let number: string | undefined;
      for (const address of new Set(destinations)) {
        let level = 0;
        while (levels[level]?.has(address)) level++;
        (levels[level] ??= new Map()).set(address, index);
        const earlier = this.#numbers[level]?.get(address);
        if (earlier !== undefined && !taken.has(earlier)) number ??= earlier;
      }
      taken.add(numbers[index] = number ?? this.#newNumber());
    }
    this.#numbers = levels.map((level) =>
      new Map(level.entries().map(([address, index]) => [address, numbers[index]]))
    );
    const { name } = this;
    return {
      sets: [
        {
          name: `${name}_sources`,
          type: "meta priority . ip saddr",
          elements: groups.flatMap(({ sources }, index) =>
            sources.map((each) => `${numbers[index]} . ${each}`)
          ),
        },
        ...this.#numbers.map((level, at) => ({
          name: `${name}_${at}`,
          type: "ip daddr : meta priority",
          elements: Array.from(level, ([address, number]) => `${address} : ${number}`),
        })),
      ],
      levels: levels.map((groups, at) => ({
        match: `meta priority set ip daddr map @${name}_${at} meta priority . ip saddr @${name}_sources ` +
          "meta priority set none",
        groups,
      })),
    };
  }

  /** Returns an unused number, in the notation of a traffic class. */
  #newNumber(): string {
    const number = ++this.#lastNumber;
    return `${(number >>> 16).toString(16)}:${(number & 0xffff).toString(16)}`;
  }
}
