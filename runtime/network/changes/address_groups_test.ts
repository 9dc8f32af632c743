import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/mod.ts";
import { type AddressGroup, AddressGroups, type GroupLookup } from "./address_groups.ts";

/** Returns the index of the group that the kernel would find for a packet. */
function groupOf(
  { sets: [sources, ...maps], levels }: GroupLookup,
  from: string,
  to: string,
): number | undefined {
  const level = maps.findIndex(({ elements }) => {
    const number = elements.find((element) => element.startsWith(`${to} : `))?.split(" : ")[1];
    return sources.elements.includes(`${number} . ${from}`);
  });
  return levels[level]?.groups.get(to);
}

Deno.test("a packet matches the first group that has both its addresses, and no other", () => {
  const random = seededRandom(1), subject = new AddressGroups("test");
  const addresses = Array.from({ length: 8 }, (_, index) => `10.0.0.${index}`);
  const some = () => addresses.filter(() => random.int(3) === 0);
  const groups: AddressGroup[] = [];
  for (let round = 0; round < 300; round++) {
    const added = groups.length < 6 ? [{ sources: some(), destinations: some() }] : [];
    groups.splice(random.int(groups.length + 1), random.int(2), ...added);
    const lookup = subject.lookup(groups);
    for (const [from, to] of addresses.flatMap((from) => addresses.map((to) => [from, to]))) {
      const index = groups.findIndex((each) => each.sources.includes(from) && each.destinations.includes(to));
      assert.equal(groupOf(lookup, from, to) ?? -1, index, `round ${round}, ${from} to ${to}`);
    }
  }
});
