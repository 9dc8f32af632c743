import { systemRandom } from "../../../gossip/mod.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { readIfExists, writeAtomically } from "../../../runtime/lib/files.ts";
import { parseSubnet } from "../../../runtime/network/subnet.ts";
import type { AgentConfig } from "../../config.ts";
import { prefixOf } from "./core/cidr.ts";
import { checkPool, type Claim, Claims, DEFAULT_POOL, describeOverlap } from "./core/claims.ts";

const SUBNET_FILE = "subnet.json";

/** Content of the file with a node's subnet. */
export interface StoredSubnet extends Claim {
  /** Value of `--subnet` at the last start. */
  configured: string;
  /** Whether the node chose it without knowing its cluster's pool. */
  isGuess?: boolean;
  /** The subnet that the machine still has, and why the node leaves it. */
  former?: { cidr: string; reason: string };
}

export interface OwnSubnetOptions {
  /** Networks to which the machine has routes of its own, IPv4 CIDR. */
  routes: readonly string[];
  /** What a member has given to this node, if it was enrolled during this start. */
  assigned?: Claim;
}

/** This node's subnet. It is in a file of its own, because workloads need it before the records are read. */
export class OwnSubnet {
  /** The subnet of this run of the agent, IPv4 CIDR. */
  readonly cidr: string;
  /** The subnet of the previous run, if it was another one. */
  readonly former: StoredSubnet["former"];
  readonly routes: readonly string[];
  readonly #dataDir: string;
  #stored: StoredSubnet;

  private constructor(
    stored: StoredSubnet,
    { dataDir, routes }: { dataDir: string; routes: readonly string[] },
  ) {
    this.cidr = stored.cidr;
    this.former = stored.former;
    this.routes = routes;
    this.#dataDir = dataDir;
    this.#stored = stored;
  }

  /** Decides in which subnet the agent starts, and stores it. Throws `invalid` for an unusable pool, and the errors of its file. */
  static async open(config: AgentConfig, options: OwnSubnetOptions): Promise<OwnSubnet> {
    const { dataDir } = config;
    const before = await readSubnet(dataDir);
    const stored = before === undefined
      ? firstSubnet(config, options)
      : nextSubnet(before, { ...config, ...options });
    const own = new OwnSubnet(stored, { dataDir, routes: options.routes });
    if (stored !== before) await own.#store(stored);
    return own;
  }

  /** What the next run of the agent starts with. */
  get stored(): Readonly<StoredSubnet> {
    return this.#stored;
  }

  /** Stores the claim with which the agent starts the next time. */
  moveTo(claim: Claim, reason: string): Promise<void> {
    return this.#store({
      ...claim,
      configured: this.#stored.configured,
      former: { cidr: this.cidr, reason },
    });
  }

  /** Makes the claim younger than all that exist. */
  renew(): Promise<void> {
    return this.#store({ ...this.#stored, sinceMs: Date.now() });
  }

  /** Notes that nothing of the former subnet is left on the machine. */
  forgetFormer(): Promise<void> {
    return this.#store({ ...this.#stored, former: undefined });
  }

  async #store(stored: StoredSubnet): Promise<void> {
    await writeAtomically(`${this.#dataDir}/${SUBNET_FILE}`, JSON.stringify(stored));
    this.#stored = stored;
  }
}

/** Throws `invalid` if `--subnet` or `--subnet-pool` cannot be used on a machine with these routes. */
export function checkSubnetSettings({ subnet, subnetPool }: AgentConfig, routes: readonly string[]): void {
  const reason = describeOverlap(parseSubnet(subnet).cidr, []);
  if (reason !== undefined) {
    throw new RuntimeError("invalid", `Cannot use subnet "${subnet}": ${reason}; choose another --subnet`);
  }
  if (subnetPool !== undefined) {
    checkPool({ pool: parseSubnet(subnetPool).cidr, prefix: prefixOf(subnet), routes });
  }
}

/** Returns the subnet that the last agent has set up on this machine, IPv4 CIDR. Throws an Error if its file is damaged. */
export async function subnetInUse(config: Pick<AgentConfig, "dataDir" | "subnet">): Promise<string> {
  const stored = await readSubnet(config.dataDir);
  return (stored?.former ?? stored)?.cidr ?? config.subnet;
}

function firstSubnet(config: AgentConfig, { assigned, routes }: OwnSubnetOptions): StoredSubnet {
  const { subnet: configured, subnetPool, cluster: { joins } } = config, nowMs = Date.now();
  if (assigned !== undefined) return { ...assigned, configured };
  if (joins.length === 0) return { cidr: configured, sinceMs: nowMs, configured };
  // Without enrolment a node starts before it has reached a member.
  const needs = { pool: subnetPool ?? DEFAULT_POOL, prefix: prefixOf(configured), routes };
  const claim = new Claims().choose(needs, { random: systemRandom(), nowMs });
  return { ...claim, configured, isGuess: subnetPool === undefined };
}

function nextSubnet(
  before: StoredSubnet,
  { subnet, assigned }: { subnet: string; assigned?: Claim },
): StoredSubnet {
  if (assigned === undefined && subnet === before.configured) return before;
  const claim = assigned ?? { cidr: subnet, sinceMs: subnet === before.cidr ? before.sinceMs : Date.now() };
  const reason = assigned === undefined ? "--subnet has changed" : "it has joined a cluster";
  const { cidr } = before.former ?? before;
  return { ...claim, configured: subnet, ...cidr !== claim.cidr && { former: { cidr, reason } } };
}

async function readSubnet(dataDir: string): Promise<StoredSubnet | undefined> {
  const path = `${dataDir}/${SUBNET_FILE}`, text = await readIfExists(path);
  if (text === undefined) return undefined;
  try {
    const stored: StoredSubnet = JSON.parse(text);
    parseSubnet(stored.cidr);
    if (!Number.isSafeInteger(stored.sinceMs)) throw new Error("it has no valid timestamp");
    return stored;
  } catch (cause) {
    throw new Error(`Cannot read "${path}": ${reasonOf(cause)}; delete it and reboot for a new subnet`, {
      cause,
    });
  }
}
