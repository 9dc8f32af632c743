import assert from "node:assert/strict";
import { MAX_WORKLOADS } from "../../../spec/limits.ts";
import { addressSupply, type SupplyFacts } from "./address_supply.ts";
import { MAX_FURTHER_SUBNETS } from "./claims.ts";
import { DEFAULT_POOL, DEFAULT_SUBNET } from "./ranges.ts";

const supply = (facts: Partial<SupplyFacts>) =>
  addressSupply({ cidrs: [DEFAULT_SUBNET], pool: DEFAULT_POOL, freeSubnets: 4_000, ...facts });

Deno.test("the default subnets have an address for every workload that a node admits", () => {
  assert(supply({}).max >= MAX_WORKLOADS);
});

Deno.test("a node's addresses end with its subnets or the pool", () => {
  const cidrs = Array.from({ length: MAX_FURTHER_SUBNETS + 1 }, (_, n) => `10.48.${n}.0/28`);
  const cases: [Partial<SupplyFacts>, number, RegExp][] = [
    [{ cidrs: cidrs.slice(0, 2) }, 17 * 13, /--subnet that is larger than 10.48.0.0\/28/],
    [{ cidrs, freeSubnets: 0 }, 17 * 13, /--subnet that/],
    [{ freeSubnets: 1 }, 2 * 253, /--subnet-pool that is larger than 10.48.0.0\/12/],
  ];
  for (const [facts, max, remedy] of cases) {
    assert.equal(supply(facts).max, max);
    assert.match(supply(facts).remedy, remedy);
  }
});
