import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { contains } from "../../../runtime/lib/cidr.ts";
import { claimRules } from "./claim_rules.ts";
import { parseEgress } from "./lists.ts";

const NETWORKS = ["0.0.0.0/0", "192.0.2.0/24", "192.0.2.0/25", "192.0.2.7", "198.51.100.0/24"];

Deno.test("a claim's rules permit the addresses that are allowed or not denied", () => {
  for (let seed = 1; seed <= 200; seed++) {
    const random = seededRandom(seed);
    const some = (least: number) =>
      Array.from({ length: least + random.int(3) }, () => NETWORKS[random.int(NETWORKS.length)]);
    const [allow, deny] = [some(0), some(1)];
    const { egress = [], denial } = claimRules(parseEgress({ allow, deny })!);
    for (const address of ["192.0.2.7", "192.0.2.8", "192.0.2.200", "198.51.100.1", "203.0.113.1"]) {
      const isIn = (networks: readonly string[] = []) => networks.some((cidr) => contains(cidr, address));
      const isPermitted = isIn(egress.map(({ cidr }) => cidr)) &&
        (!isIn(denial?.networks) || isIn(denial?.exceptions));
      assert.equal(isPermitted, isIn(allow) || !isIn(deny), `seed ${seed} ${address}`);
    }
  }
});

Deno.test("a claim that denies everything resolves only its domains", () => {
  const domainsOf = (allow: string[], deny: string[]) =>
    claimRules({ allow, deny }).egressDomains?.map(({ domain }) => domain);
  assert.deepEqual(domainsOf(["a.test", "192.0.2.7/32"], ["0.0.0.0/0"]), ["a.test"]);
  assert.deepEqual(domainsOf([], ["0.0.0.0/0"]), []);
  assert.equal(domainsOf([], ["192.0.2.0/24"]), undefined);
});
