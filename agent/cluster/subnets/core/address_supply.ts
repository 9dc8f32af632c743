import { addressCount } from "../../../../runtime/network/subnet.ts";
import { MAX_FURTHER_SUBNETS } from "./claims.ts";

/** How many IP addresses a node can have for its workloads. */
export interface AddressSupply {
  /** Maximum number of addresses, including the addresses of subnets that the node can still claim. */
  max: number;
  /** Advice for the operator on how to give the node more IP addresses for its workloads. */
  remedy: string;
}

/**
 * The facts that decide whether a node can get additional subnets. All networks are in IPv4 CIDR notation.
 */
export interface SupplyFacts {
  /**
   * The node's subnets, starting with its first subnet. Additional subnets have the same size as the first.
   */
  cidrs: readonly string[];
  pool: string;
  /** Number of free subnets in the pool that have the size of the node's first subnet. */
  freeSubnets: number;
}

/** Returns how many addresses a node can have, and how to raise the limit that the node would reach first. */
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
