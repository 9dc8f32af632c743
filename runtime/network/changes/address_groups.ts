import type { NamedSet } from "./table_script.ts";

/**
 * A group of addresses for an nft rule. A packet belongs to the group if it goes from one of the `sources` to
 * one of the `destinations`.
 */
export interface AddressGroup {
  sources: readonly string[];
  destinations: readonly string[];
}

/**
 * The nft sets and match conditions that test whether a packet's source and destination are in the same group
 * of addresses.
 */
export interface GroupLookup {
  sets: NamedSet[];
  /**
   * The nft lookups that match a packet against the address groups. An nft map has only one value per key,
   * but a destination address can be in several groups. So the lookup at index 0 handles each destination's
   * first group, the next one its second, and so on.
   *
   * `groups` maps each destination to the index of the group that this lookup handles. The nft condition
   * `match` is true for a packet whose source is in that group.
   */
  levels: { match: string; groups: ReadonlyMap<string, number> }[];
}

/**
 * Matches packets whose source and destination are in the same address group, with a number of nft rules that
 * does not depend on the number of groups.
 *
 * A set of all address pairs would grow with the square of a group's size. So two lookups are used: a map
 * gives the number of the destination's group, and a set has the sources of each group number. nft cannot use
 * the result of one lookup in the key of another, so the number is stored in the packet's priority field in
 * between. Unlike a mark, the priority does not affect routing, and the kernel resets it for each forwarded
 * packet.
 */
export class AddressGroups {
  /**
   * The number of each address group in the nft rules, by address, as assigned by the last call of `lookup`.
   * An address can be in several groups, so there are several maps: the Nth map has each address's Nth group.
   */
  #numbers: ReadonlyMap<string, string>[] = [];
  #lastNumber = 0;

  /** `name` is the prefix of the nft sets' names. */
  constructor(readonly name: string) {}

  /**
   * Returns the nft lookup that finds which of these address groups a packet belongs to. Each group has a
   * number, which stays the same from call to call so that only the set elements of changed addresses need
   * updating.
   */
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

  /**
   * Returns an unused number for an address group. It is written as `major:minor`, because it is stored in a
   * packet's priority field, which nft formats as a traffic class.
   */
  #newNumber(): string {
    const number = ++this.#lastNumber;
    return `${(number >>> 16).toString(16)}:${(number & 0xffff).toString(16)}`;
  }
}
