import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import {
  addressesOf,
  MAX_OPENED_ADDRESSES,
  OPEN_MS,
  type OpenedAddress,
  withAnswers,
} from "./opened_addresses.ts";

Deno.test("the opened addresses are the newest answers that have not expired", () => {
  let longest = 0;
  for (let seed = 1; seed <= 10; seed++) {
    const random = seededRandom(seed);
    const answeredAtMs = new Map<string, number>();
    let opened: OpenedAddress[] = [];
    for (let step = 0, nowMs = 0; step < 100; step++) {
      nowMs += random.int(OPEN_MS / seed / 3);
      const [name, first] = [`host${random.int(3)}.test`, random.int(220)];
      const answers = Array.from({ length: random.int(33) }, (_, i) => ({
        name,
        address: `192.0.2.${first + i}`,
      }));
      opened = withAnswers(opened, { answers, nowMs });
      for (const { address } of answers) {
        answeredAtMs.delete(`${name} ${address}`);
        answeredAtMs.set(`${name} ${address}`, nowMs);
      }
      const expected = [...answeredAtMs].filter(([, atMs]) => nowMs - atMs < OPEN_MS).slice(
        -MAX_OPENED_ADDRESSES,
      );
      const actual = opened.map((each) => [`${each.name} ${each.address}`, each.answeredAtMs]);
      assert.deepEqual(actual, expected, `seed ${seed}`);
      longest = Math.max(longest, opened.length);
    }
  }
  assert.equal(longest, MAX_OPENED_ADDRESSES);
});

Deno.test("a clock that is set back keeps no address open", () => {
  const opened = [{ name: "a.test", address: "192.0.2.1", answeredAtMs: 5 * OPEN_MS }];
  assert.deepEqual(withAnswers(opened, { answers: [], nowMs: OPEN_MS }), []);
});

Deno.test("a rule opens only the addresses of its names within its network", () => {
  const opened = [
    { name: "b.a.test", address: "192.0.2.2" },
    { name: "c.a.test", address: "192.0.2.2" },
    { name: "c.a.test", address: "198.51.100.1" },
    { name: "b.test", address: "192.0.2.3" },
  ];
  assert.deepEqual(addressesOf({ domain: "*.a.test", cidr: "192.0.2.0/24", protocol: "any" }, opened), [
    "192.0.2.2",
  ]);
});
