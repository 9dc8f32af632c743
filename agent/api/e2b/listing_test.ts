import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import type { Listed } from "../../sandboxes/calls/mod.ts";
import { Listing } from "./listing.ts";

Deno.test("pages give each lasting sandbox once and in order, while others come and go", () => {
  for (let seed = 1; seed <= 200; seed++) {
    const random = seededRandom(seed);

    let count = 0;
    const next = (): Listed => ({
      id: `${String(count++).padStart(8, "0")}-0000-0000-0000-000000000000`,
      pool: ["acme-base", "acme-big"][random.int(2)],
      claimedAtMs: 995 + random.int(10),
      isPaused: random.float() < 0.5,
      tokenName: "acme",
    });
    const lasting = Array.from({ length: random.int(30) }, next);
    const order = ["asc", "desc"][random.int(2)];
    const query = { order: [order], limit: [`${1 + random.int(4)}`], state: ["paused"], template: ["base"] };
    const seen: Listed[] = [];
    let token: string | undefined;
    do {
      const page = new Listing({ ...query, ...token && { nextToken: [token] } }).page([next(), ...lasting]);
      seen.push(...page.sandboxes.filter((each) => lasting.includes(each)));
      token = page.nextToken;
    } while (token !== undefined);
    const wanted = lasting.filter(({ pool, isPaused }) => pool === "acme-base" && isPaused)
      .sort((a, b) => a.claimedAtMs - b.claimedAtMs);
    assert.deepEqual(seen, order === "asc" ? wanted : wanted.reverse(), `seed ${seed}`);
  }
});

Deno.test("a wrong or unknown parameter of the list is named", () => {
  const wrong = {
    limit: "101",
    state: "gone",
    order: "up",
    startedAfter: "soon",
    nextToken: "1",
    toString: "",
  };
  for (const [name, text] of Object.entries(wrong)) {
    assert.throws(() => new Listing({ [name]: [text] }), { status: 400, message: new RegExp(`"${name}"`) });
  }
});
