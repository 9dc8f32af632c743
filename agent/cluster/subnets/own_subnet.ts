import { systemRandom } from "../../../gossip/mod.ts";
import { prefixOf } from "../../../runtime/lib/cidr.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { parseSubnet, parseVirtualNetwork } from "../../../runtime/network/subnet.ts";
import type { AgentConfig } from "../../config.ts";
import {
  checkPool,
  type Claim,
  Claims,
  describeOverlap,
  inNetwork,
  type SubnetClaim,
  virtualNetworkOf,
} from "./core/claims.ts";
import {
  chooseRanges,
  classifyRoutes,
  DEFAULT_POOL,
  DEFAULT_SUBNET,
  type HostRoute,
  type MachineRoutes,
} from "./core/ranges.ts";

const SUBNET_FILE = "subnet.json";

/** Content of the file with a node's subnet. */
export interface StoredSubnet extends Claim {
  /** Value of `--subnet` at the last start, or its default. */
  configured: string;
  /**
   * Whether the node chose a subnet other than the default, because the machine has a route to the default
   * subnet.
   */
  isChosen?: boolean;
  /**
   * The address range for node subnets that this node chose when it created the cluster. Absent if it uses
   * the default range.
   */
  pool?: string;
  /**
   * Whether the node chose its subnet without knowing the address pool from which the cluster assigns
   * subnets.
   */
  isGuess?: boolean;
  /**
   * The node's previous subnets, which are still configured on the machine, and the reason why the node is
   * leaving them.
   */
  former?: Pick<Claim, "cidr" | "further"> & { reason: string };
}

export interface OwnSubnetOptions extends MachineRoutes {
  /** The subnet that a member assigned to this node, if the node was enrolled during this start. */
  assigned?: Claim;
}

/**
 * This node's subnet. It is stored in a separate file, because workloads need it before the records are
 * loaded.
 */
export class OwnSubnet {
  /** The subnet that this run of the agent uses, in IPv4 CIDR notation. */
  readonly cidr: string;
  /**
   * The node's subnet during the agent's previous run. Set only if the subnet or the virtual network has
   * changed since then.
   */
  readonly former: StoredSubnet["former"];
  /** Network of the virtual addresses in this run, in IPv4 CIDR notation. */
  readonly virtualNetwork: string;
  readonly routes: readonly string[];
  readonly wideRoutes: readonly string[];
  readonly #dataDir: string;
  #stored: StoredSubnet;

  private constructor(
    stored: StoredSubnet,
    { dataDir, routes, wideRoutes = [] }: MachineRoutes & { dataDir: string },
  ) {
    this.cidr = stored.cidr;
    this.former = stored.former;
    this.virtualNetwork = virtualNetworkOf(stored);
    this.routes = routes;
    this.wideRoutes = wideRoutes;
    this.#dataDir = dataDir;
    this.#stored = stored;
  }

  /**
   * Decides which subnet the agent starts with, and stores it. Throws `invalid` for an unusable pool, and an
   * Error if the subnet file cannot be read or written.
   */
  static async open(config: AgentConfig, options: OwnSubnetOptions): Promise<OwnSubnet> {
    const { dataDir } = config;
    const before = await subnetFile(dataDir).read();
    const stored = before === undefined ? firstSubnet(config, options) : nextSubnet(before, config, options);
    const own = new OwnSubnet(stored, { ...options, dataDir });
    if (stored !== before) await own.#store(stored);
    return own;
  }

  /** The subnet settings that the next run of the agent will start with. */
  get stored(): Readonly<StoredSubnet> {
    return this.#stored;
  }

  /** Stores the subnets that the agent will use instead of the current ones after its next start. */
  moveTo(claim: Claim, reason: string): Promise<void> {
    const { further } = this.#stored;
    return this.#store({
      ...claim,
      configured: this.#stored.configured,
      former: { cidr: this.cidr, ...further && { further }, reason },
    });
  }

  /** Stores that this node has claimed an additional subnet. */
  add({ cidr, sinceMs }: SubnetClaim): Promise<void> {
    return this.#store({ ...this.#stored, further: [...this.#stored.further ?? [], { cidr, sinceMs }] });
  }

  /**
   * Sets the time at which this node has claimed its subnets to now. If another node has already claimed an
   * overlapping subnet, that node then wins.
   */
  renew(): Promise<void> {
    const sinceMs = Date.now();
    const further = this.#stored.further?.map(({ cidr }) => ({ cidr, sinceMs }));
    return this.#store({ ...this.#stored, sinceMs, further });
  }

  /** Records that this node's previous container subnet has been completely removed from the machine. */
  forgetFormer(): Promise<void> {
    return this.#store({ ...this.#stored, former: undefined });
  }

  async #store(stored: StoredSubnet): Promise<void> {
    await subnetFile(this.#dataDir).write(stored);
    this.#stored = stored;
  }
}

/** Throws `invalid` if `--subnet`, `--subnet-pool` or `--virtual-network` cannot be used on a machine with these routes. */
export async function checkSubnetSettings(config: AgentConfig, all: readonly HostRoute[]): Promise<void> {
  const { subnet, subnetPool: pool } = config;
  const stored = await subnetFile(config.dataDir).read();
  const given = config.virtualNetwork && parseVirtualNetwork(config.virtualNetwork);
  const virtualNetwork = given ??
    (stored ? stored.virtualNetwork : chooseRanges({ subnet, pool }, classifyRoutes(all)).virtualNetwork);
  const cidr = subnet ?? (given && stored?.cidr);
  const reason = cidr && describeOverlap(parseSubnet(cidr).cidr, { routes: [], virtualNetwork });
  if (reason !== undefined) {
    const why = `${reason}; choose another --subnet or --virtual-network`;
    throw cannot(`use subnet "${cidr}"`, "invalid", why);
  }
  if (pool === undefined) return;
  // Check the subnet pool for overlaps only with the main routing table. Otherwise a VPN, whose routes in
  // other tables come and go, could keep the agent from starting.
  const { routes } = classifyRoutes(all.filter(({ isInMainTable }) => isInMainTable));
  checkPool({
    pool: parseSubnet(pool).cidr,
    prefix: prefixOf(subnet ?? DEFAULT_SUBNET),
    routes,
    virtualNetwork,
  });
}

/** A node's subnets in the form that the container runtime takes, in IPv4 CIDR notation. */
export interface MachineSubnets {
  subnet: string;
  furtherSubnets: string[];
}

/** Returns the first subnet and the additional subnets that a node has claimed for its containers. */
export function machineSubnets({ cidr, further = [] }: Pick<Claim, "cidr" | "further">): MachineSubnets {
  return { subnet: cidr, furtherSubnets: further.map((each) => each.cidr) };
}

/**
 * Returns the subnets that the last agent set up on this machine. Throws an Error if the subnet file is
 * damaged.
 */
export async function subnetsInUse(config: Pick<AgentConfig, "dataDir" | "subnet">): Promise<MachineSubnets> {
  const stored = await subnetFile(config.dataDir).read();
  return machineSubnets(stored?.former ?? stored ?? { cidr: config.subnet ?? DEFAULT_SUBNET });
}

function firstSubnet(config: AgentConfig, { assigned, ...routes }: OwnSubnetOptions): StoredSubnet {
  const { subnet, subnetPool: pool, virtualNetwork, cluster: { joins } } = config;
  const configured = subnet ?? DEFAULT_SUBNET;
  const nowMs = Date.now();
  if (assigned !== undefined) return { ...inNetwork(assigned, virtualNetwork), configured };
  if (joins.length === 0) {
    const ranges = chooseRanges({ subnet, pool, virtualNetwork }, routes);
    return {
      ...inNetwork({ cidr: ranges.subnet, sinceMs: nowMs }, ranges.virtualNetwork),
      configured,
      ...ranges.subnet !== configured && { isChosen: true },
      ...pool === undefined && ranges.pool !== DEFAULT_POOL && { pool: ranges.pool },
    };
  }
  // Pick a random subnet. A node that has not enrolled with a member starts before it has reached the
  // cluster, so no member could assign it a subnet.
  const needs = {
    ...routes,
    pool: pool ?? DEFAULT_POOL,
    isPoolGiven: pool !== undefined,
    prefix: prefixOf(configured),
    virtualNetwork,
  };
  const claim = new Claims().choose(needs, { random: systemRandom(), nowMs });
  return { ...inNetwork(claim, virtualNetwork), configured, isGuess: pool === undefined };
}

function nextSubnet(
  before: StoredSubnet,
  config: AgentConfig,
  { assigned, ...routes }: OwnSubnetOptions,
): StoredSubnet {
  const { subnet } = config;
  const configured = subnet ?? DEFAULT_SUBNET;
  const virtualNetwork = config.virtualNetwork ?? virtualNetworkOf(assigned ?? before);
  const hasNewFlag = configured !== before.configured || (before.isChosen && subnet !== undefined);
  const hasNewNetwork = virtualNetwork !== virtualNetworkOf(before);
  if (assigned === undefined && !hasNewFlag && !hasNewNetwork) return before;
  const cidr = assigned?.cidr ??
    (hasNewFlag ? chooseRanges({ subnet, virtualNetwork }, routes).subnet : before.cidr);
  const sinceMs = assigned?.sinceMs ?? (cidr === before.cidr ? before.sinceMs : Date.now());
  const reason = assigned
    ? "it has joined a cluster"
    : `${hasNewFlag ? "--subnet" : "--virtual-network"} has changed`;
  const inUse = before.former ?? before;
  const former = { cidr: inUse.cidr, ...inUse.further && { further: inUse.further }, reason };
  const isMoving = former.cidr !== cidr || hasNewNetwork || before.former?.cidr === before.cidr;
  return {
    ...inNetwork({ cidr, sinceMs, further: isMoving ? [] : inUse.further }, virtualNetwork),
    configured,
    ...assigned === undefined &&
      { pool: before.pool, isChosen: hasNewFlag ? cidr !== configured : before.isChosen },
    ...isMoving && { former },
  };
}

function subnetFile(dataDir: string): JsonFile<StoredSubnet> {
  const path = `${dataDir}/${SUBNET_FILE}`;
  return new JsonFile<StoredSubnet>(path, {
    decode(stored) {
      for (const cidr of [stored.cidr, stored.pool ?? DEFAULT_POOL]) parseSubnet(cidr);
      for (const { cidr } of stored.further ?? []) parseSubnet(cidr);
      parseVirtualNetwork(virtualNetworkOf(stored));
      if (!Number.isSafeInteger(stored.sinceMs)) throw new Error("it has no valid timestamp");
      return stored;
    },
    onDamage(reason) {
      throw new Error(`Cannot read "${path}": ${reason}; delete it and reboot for a new subnet`);
    },
  });
}
