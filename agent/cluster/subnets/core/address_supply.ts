import { addressCount } from "../../../../runtime/network/subnet.ts";
import { MAX_FURTHER_SUBNETS } from "./claims.ts";

/** How many addresses a node can have for its workloads. */
export interface AddressSupply {
  /** Number of addresses, including those of the subnets that it can still claim. */
  max: number;
  /** What an operator does to get more. */
  remedy: string;
}

/** What decides whether a node gets further subnets. All networks are IPv4 CIDR. */
export interface SupplyFacts {
  /** The node's subnets, beginning with the first. Each further one has its size. */
  cidrs: readonly string[];
  pool: string;
  /** Number of free subnets of that size in the pool. */
  freeSubnets: number;
}

/** Returns the addresses that a node can have, and the way past the limit that it meets first. */
export function addressSupply({ cidrs, pool, freeSubnets }: SupplyFacts): AddressSupply {
  const allowed = MAX_FURTHER_SUBNETS + 1 - cidrs.length;
  const withFurther = (count: number) => addressCount(cidrs) + count * addressCount([cidrs[0]]);
  if (freeSubnets < allowed) {
    return {
      max: withFurther(freeSubnets),
      remedy: `start an agent with a --subnet-pool that is larger than ${pool}`,
    };
  }
  const remedy = `start the agent with a --subnet that is larger than ${
    cidrs[0]
  }, which restarts its workloads`;
  return { max: withFurther(allowed), remedy };
}
