import type { FirewallBlock } from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { INTERFACE_PREFIX } from "../interface_names.ts";
import { type BaseChain, type Packet, type PredictedOutcome, predictedOutcomeIn } from "./chains.ts";
import { type Connection, connectionsOf, examplesOf, packetsOf, type Ports, type Site } from "./needs.ts";
import { forwardedVisitOf, visitOf, visitorsOf } from "./visitors.ts";

/**
 * A firewall chain of another program that drops a connection which the node needs. See the protobuf message
 * `FirewallBlock` for the fields.
 */
export interface Block extends Ports {
  need: string;
  isServer: boolean;
  certainty: FirewallBlock["certainty"];
  tool: FirewallBlock["tool"];
  family: string;
  table: string;
  chain: string;
  hook: string;
  manager: FirewallBlock["manager"];
  zone: string;
  opening: FirewallBlock["opening"];
}

/** The firewall rules that other programs have installed on a machine. */
export interface Firewall {
  chains: readonly BaseChain[];
  /** Content of /etc/nftables.conf; empty if it is missing. */
  nftablesConf: string;
  /**
   * Names of the interfaces with an IPv4 default route, through which clients from the internet arrive. If
   * absent, there are no such interfaces.
   */
  uplinks?: readonly string[];
}

/** Returns the chains of a node's firewall that drop, or may drop, connections which the node needs. */
export function blocksOf(firewall: Firewall, site: Site): Block[] {
  const filters = { ...firewall, chains: firewall.chains.filter(mayDrop) };
  const general = connectionsOf(site).flatMap((connection) => blocksOfConnection(connection, filters));
  const visitors = visitorsOf(site.interfaces, firewall.uplinks);
  const partial = site.ports.filter(({ need }) => need === "published").flatMap((ports) => {
    const closed = general.filter(({ need, certainty, protocol, port }) =>
      certainty === "all" &&
      (need === "forwarding" || need === "published" && protocol === ports.protocol && port === ports.port)
    );
    const visits = visitors.map((visitor) => visitOf(visitor, ports));
    return visits.flatMap((visit) => [
      ...blocksOfClient(visit, filters),
      ...blocksOfForwarding(visit, { firewall: filters, workload: { address: site.workload, port: 0 } }),
    ]).filter((block) => !closed.some((each) => chainKey(each) === chainKey(block)));
  });
  return [...new Map([...general, ...partial].map((block) => [JSON.stringify(block), block])).values()];
}

/**
 * Returns the firewall chains that certainly drop the connection of one specific client. The results are
 * marked with the certainty `some`, because these chains may let other clients pass.
 */
export function blocksOfClient(connection: Connection, firewall: Firewall): Block[] {
  return blocksOfConnection(connection, firewall).filter(({ certainty }) => certainty === "all")
    .map((block) => ({ ...block, certainty: "some" }));
}

/**
 * Returns the firewall chains that certainly drop an external client's connection to a published port while
 * the node forwards it to a workload. Rules meant for Docker, such as those in DOCKER-USER, can match that
 * connection too.
 */
export function blocksOfForwarding(
  visit: Connection,
  { firewall, workload }: { firewall: Firewall; workload: { address?: string; port: number } },
): Block[] {
  const chains = firewall.chains.filter(({ hook }) => hook === "forward");
  return blocksOfClient(forwardedVisitOf(visit, workload), { ...firewall, chains })
    .map((block) => ({ ...block, port: visit.port, lastPort: visit.lastPort }));
}

function blocksOfConnection(connection: Connection, { chains, nftablesConf }: Firewall): Block[] {
  const { need, protocol, port, lastPort, client } = connection;
  return chains.flatMap((base) =>
    dropsOf(connection, base).map(({ packet, predicted, certainty }): Block => {
      const { tool, family, table, name: chain, hook } = base;
      return {
        ...{ need, protocol, port, lastPort, isServer: isServer(client), certainty },
        ...{ tool, family, table, chain, hook, opening: openingOf(packet) },
        ...managerOf(base, { predicted, nftablesConf }),
      };
    })
  );
}

function chainKey({ tool, family, table, chain }: Block): string {
  return `${tool} ${family} ${table} ${chain}`;
}

/**
 * Returns those packets of a connection that the firewall chain `base` may drop, each with how certain the
 * drop is.
 */
function dropsOf(
  connection: Connection,
  base: BaseChain,
): { packet: Packet; predicted: PredictedOutcome; certainty: Block["certainty"] }[] {
  const dropped = (each: Connection) =>
    packetsOf(each).filter(({ hook }) => hook === base.hook)
      .map(({ packet }) => ({ packet, predicted: predictedOutcomeIn(base, packet) })).filter((
        { predicted },
      ) => predicted.droppers.size > 0);
  const general = dropped(connection);
  if (general.length === 0) return [];
  const always = general.filter(({ predicted }) => !predicted.mayPass).map((drop) => ({
    ...drop,
    certainty: "all" as const,
  }));
  if (always.length > 0) return always;
  return examplesOf(connection).flatMap(dropped).map((drop) => (
    { ...drop, certainty: drop.predicted.mayPass ? "possible" : "some" }
  ));
}

function mayDrop({ dropsByPolicy, rules }: BaseChain): boolean {
  return dropsByPolicy || rules.values().some((chain) => chain.some(({ verdict }) => verdict === "drop"));
}

/**
 * Reports whether this node is the server of a connection, which is the case if the client arrives through a
 * network interface and is not this machine itself.
 */
function isServer({ via }: Connection["client"]): boolean {
  return via !== undefined && !via[0].startsWith(`${INTERFACE_PREFIX}v`);
}

function openingOf({ iif: [iif], oif: [oif], state }: Packet): Block["opening"] {
  if (iif.startsWith(INTERFACE_PREFIX)) return "from-workloads";
  if (oif.startsWith(INTERFACE_PREFIX)) return "to-workloads";
  return state === "established" ? "replies" : "port";
}

function managerOf(
  { tool, family, table, name, rules }: BaseChain,
  { predicted, nftablesConf }: { predicted: PredictedOutcome; nftablesConf: string },
): Pick<Block, "manager" | "zone"> {
  const droppers = [...predicted.droppers];
  if (table === "firewalld") {
    const zones = new Set(droppers.flatMap((chain) => /^filter_IN_([^_]+)/.exec(chain)?.[1] ?? []));
    return { manager: "firewalld", zone: zones.size === 1 ? [...zones][0] : "" };
  }
  if (tool !== "nft") {
    // Count ufw as active only if its chains contain rules, because a disabled ufw leaves empty chains in
    // place.
    const isActive = rules.entries().some(([chain, { length }]) =>
      /^ufw6?-before-/.test(chain) && length > 0
    );
    const isUfw = isActive && droppers.some((chain) => chain === "" || chain.startsWith("ufw"));
    const isDenied = droppers.some((chain) => /^ufw6?-user-/.test(chain));
    return isUfw ? { manager: "ufw", zone: isDenied ? "user" : "" } : { manager: "", zone: "" };
  }
  // Suggest nftables.conf only if that file defines the chain. A rule for an undefined chain would keep the
  // whole file from loading.
  const words = nftablesConf.replace(/#.*/g, "").split(/\btable\s+/).map((part) => part.split(/[\s{]+/));
  const isDefined = words.some((part) =>
    (part[0] === family && part[1] === table || family === "ip" && part[0] === table) &&
    part.some((word, at) => word === "chain" && part[at + 1] === name)
  );
  return { manager: isDefined ? "nftables.conf" : "", zone: "" };
}
