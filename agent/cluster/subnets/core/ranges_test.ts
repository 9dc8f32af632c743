import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import { overlaps } from "../../../../runtime/lib/cidr.ts";
import { Claims, type SubnetNeeds } from "./claims.ts";
import { findClashes, MAX_CLASHES } from "./clashes.ts";
import { chooseRanges, DEFAULT_POOL, type MachineRoutes, type Ranges } from "./ranges.ts";

const PRIVATE = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"];

Deno.test("a new cluster avoids the machine's routes, and wide ones if it can", () => {
  const defaults = "192.168.127.0/24 10.48.0.0/12 10.127.0.0/16";
  const cases: [Partial<MachineRoutes & Ranges>, string][] = [
    [{ routes: ["192.168.1.0/24", "172.17.0.0/16"] }, defaults],
    [
      { routes: ["10.50.0.0/20", "10.127.3.0/24", "192.168.127.9/32"] },
      "10.208.0.0/24 10.208.0.0/12 10.207.0.0/16",
    ],
    [{ wideRoutes: ["10.0.0.0/8"] }, "192.168.127.0/24 172.28.0.0/15 172.27.0.0/16"],
    [{ wideRoutes: PRIVATE }, defaults],
    [{ wideRoutes: PRIVATE, routes: ["192.168.127.0/24"] }, "10.48.0.0/24 10.48.0.0/12 10.127.0.0/16"],
    [{ routes: PRIVATE }, defaults],
    [{ pool: "10.64.0.0/10" }, "192.168.127.0/24 10.64.0.0/10 10.207.0.0/16"],
    [{ virtualNetwork: "192.168.0.0/16" }, "10.48.0.0/24 10.48.0.0/12 192.168.0.0/16"],
  ];
  for (const [given, expected] of cases) {
    assert.equal(Object.values(chooseRanges(given, { routes: [], ...given })).join(" "), expected);
  }
});

Deno.test("a joining node's subnet avoids its routes, if need be outside of the pool", () => {
  const random = seededRandom(1);
  const choose = (needs: Partial<SubnetNeeds>) =>
    new Claims().choose({ pool: DEFAULT_POOL, prefix: 24, routes: [], ...needs }, { random, nowMs: 0 }).cidr;
  const cases: [Partial<SubnetNeeds>, string][] = [
    [
      { routes: ["10.48.0.0/13", "nonsense"], memberRoutes: ["10.56.0.0/14"], wideRoutes: ["10.60.0.0/15"] },
      "10.62.0.0/15",
    ],
    [{ routes: ["10.0.0.0/8"] }, "172.28.0.0/15"],
    [{ wideRoutes: ["10.0.0.0/8"] }, "172.28.0.0/15"],
    [{ wideRoutes: PRIVATE }, DEFAULT_POOL],
    [{ wideRoutes: ["10.0.0.0/8"], pool: "10.1.0.0/16" }, "10.1.0.0/16"],
  ];
  for (const [needs, within] of cases) {
    for (let n = 0; n < 20; n++) assert.ok(overlaps(choose(needs), within), within);
  }
  assert.throws(() => choose({ routes: PRIVATE }), /route to 10.0.0.0\/8; .*another --subnet-pool/);
  assert.throws(() => choose({ routes: ["10.48.0.0/24"], isPoolGiven: true }), /route to 10.48.0.0\/24/);
});

Deno.test("a node names each range that clashes, up to a limit", () => {
  const claims = new Claims();
  claims.set("n1", { cidr: "10.48.1.0/24", sinceMs: 1, virtualNetwork: "10.207.0.0/16" });
  const remedies = (routes: string[], virtualNetwork = "10.207.0.0/16") =>
    findClashes(claims, {
      nodeId: "n2",
      own: { cidr: "10.49.0.0/24", virtualNetwork, routes },
      nameOf: String,
    })
      .map(({ remedy }) => remedy);
  assert.deepEqual(remedies(["10.50.0.0/16"]), []);
  assert.deepEqual(remedies([], "10.127.0.0/16"), ["give all nodes the same --virtual-network"]);
  assert.deepEqual(remedies(["10.0.0.0/8"]), [
    "give it another --subnet",
    "give all nodes another --virtual-network",
    "give that node another --subnet",
  ]);
  for (let n = 2; n < 50; n++) claims.set(`m${n}`, { cidr: `10.48.${n}.0/24`, sinceMs: n });
  assert.equal(remedies(["10.48.0.0/16"]).length, MAX_CLASHES);
});
