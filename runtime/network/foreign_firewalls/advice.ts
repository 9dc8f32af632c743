import { commandLine } from "../../lib/wording/command_line.ts";
import { INTERFACE_PREFIX } from "../interface_names.ts";
import type { Block } from "./blocks.ts";
import { PORT_NEEDS, type Ports, WORKLOAD_NEEDS } from "./needs.ts";
import { isForVisitors } from "./visitors.ts";

export const NFTABLES_CONF = "/etc/nftables.conf";
/**
 * Matches names that need no quoting in nft or in a shell. Other names are unsafe, because a firewall report
 * may come from another node, and the suggested commands are run as root.
 */
const PLAIN = /^[\w./-]*$/;

/** Advice for an operator on how to fix a firewall that drops traffic which the node needs. */
export interface Advice {
  blocks: Block[];
  /** The chains that drop the traffic, such as `chain "input" of table "inet filter"`. */
  where: string;
  /** The dropped traffic, such as `TCP port 7946 (gossip)`. */
  what: string;
  /**
   * What the operator must still do, after running the suggested commands, to make the change permanent.
   * Empty if the commands' effect already survives a reboot.
   */
  rest: string;
  /** Shell commands for root that let the traffic through. */
  commands: string[];
}

/**
 * Returns advice on how to open the firewall chains that drop traffic which the node needs. There is one
 * piece of advice for all chains of ufw or firewalld together, and one for each other chain. Does not change
 * the firewall.
 */
export function adviceFor(blocks: readonly Block[]): Advice[] {
  const isManaged = ({ manager }: Block) => manager === "ufw" || manager === "firewalld";
  const groups = Map.groupBy(blocks, (block) => isManaged(block) ? block.manager : chainText(block));
  return Array.from(groups.values(), (group) => {
    const [{ manager, tool }] = group;
    const chains = distinct(group.map(chainText)).join(" and ");
    const isPlain = (block: Block) =>
      [block.tool, block.family, block.table, block.chain, block.zone, block.protocol].every((name) =>
        PLAIN.test(name)
      );
    const commands = (COMMANDS.get(manager) ?? (tool === "nft" ? nftCommands : iptablesCommands))(
      group.filter(isPlain),
    );
    return {
      blocks: group,
      where: isManaged(group[0]) ? `${manager} (${chains})` : chains,
      what: whatOf(group),
      rest: manager === "" ? "add the same rules to what loads that chain at boot" : "",
      commands: distinct(commands),
    };
  });
}

const COMMANDS = new Map([["ufw", ufwCommands], ["firewalld", firewalldCommands]]);

function chainText({ tool, family, table, chain }: Block): string {
  if (tool === "nft") return `chain "${chain}" of nftables table "${family} ${table}"`;
  return `chain "${chain}" of ${iptablesProgram({ tool, family })} table "${table}"`;
}

function whatOf(blocks: readonly Block[]): string {
  const needs = Object.entries(WORKLOAD_NEEDS).filter(([name]) => blocks.some(({ need }) => need === name));
  const ports = Object.entries(PORT_NEEDS).flatMap(([name, purpose]) => {
    const closed = blocks.filter((block) => block.need === name && isAboutPort(block));
    return closed.length === 0 ? [] : `${distinct(closed.map(portsText)).join(", ")} (${purpose})`;
  });
  const others = blocks.filter((block) => block.need in PORT_NEEDS && !isAboutPort(block))
    .map(({ opening }) => opening === "replies" ? "replies between machines" : "the probes of the tunnel");
  return [...needs.map(([, text]) => text), ...ports, ...distinct(others)].join(", ");
}

function isAboutPort(block: Block): boolean {
  return block.opening === "port" || isForVisitors(block);
}

function portsText(block: Block): string {
  const { isServer, protocol, port, lastPort } = block;
  const ports = `${lastPort > port ? "ports" : "port"} ${rangeOf(block, "-")}`;
  return `${isServer ? "" : "outgoing "}${protocol.toUpperCase()} ${ports}`;
}

/**
 * Returns in which directions a firewall chain needs an accept rule for the workloads' network interfaces, to
 * stop dropping a connection that the node needs. Forwarded connections always need both directions.
 */
function directionsOf({ opening, hook }: Block): ("in" | "out")[] {
  if (!opening.endsWith("-workloads")) return [];
  return hook === "forward" ? ["in", "out"] : [opening === "from-workloads" ? "in" : "out"];
}

/**
 * Returns the nft commands that make a firewall chain accept the needed connections that it drops. The rules
 * are inserted at the top of the chain, before any rule that drops. They match interfaces by name, because
 * the interfaces do not exist yet at boot.
 */
function nftCommands(blocks: readonly Block[]): string[] {
  if (blocks.length === 0) return [];
  const [{ family, table, chain, manager }] = blocks;
  const ports = Map.groupBy(blocks.filter(({ opening }) => opening === "port"), ({ protocol }) => protocol);
  const rules = distinct([
    ...blocks.flatMap(directionsOf).map((direction) => `${direction[0]}ifname "${INTERFACE_PREFIX}*"`),
    ...blocks.some(({ opening }) => opening === "replies") ? ["ct state established,related"] : [],
    ...ports.entries().map(([protocol, group]) => {
      const ranges = distinct(group.map((each) => rangeOf(each, "-")));
      return `${protocol} dport ${ranges.length === 1 ? ranges[0] : `{ ${ranges.join(", ")} }`}`;
    }),
  ]).map((match) => `insert rule ${family} ${table} ${chain} ${match} accept`);
  // The command that makes the new rules permanent, by appending them to nftables.conf. Saving a dump of the
  // whole ruleset instead would also save the agent's tables. The leading newline handles a file that does
  // not end with one.
  const saved = manager === "" ? [] : [commandLine`printf '\\n%s\\n' ${rules} >>${NFTABLES_CONF}`];
  return [...rules.map((rule) => commandLine`nft ${rule}`), ...saved];
}

function iptablesCommands(blocks: readonly Block[]): string[] {
  return blocks.flatMap((block) => {
    const { table, chain, opening, protocol } = block;
    const matches = directionsOf(block).map((direction) => [`-${direction[0]}`, `${INTERFACE_PREFIX}+`]);
    if (opening === "replies") matches.push(["-m", "conntrack", "--ctstate", "ESTABLISHED,RELATED"]);
    if (opening === "port") matches.push(["-p", protocol, "--dport", rangeOf(block, ":")]);
    const insert = [iptablesProgram(block), ...table === "filter" ? [] : ["-t", table], "-I", chain];
    return matches.map((match) => commandLine`${insert} ${match} -j ACCEPT`);
  });
}

function ufwCommands(blocks: readonly Block[]): string[] {
  return blocks.flatMap((block) => {
    const { hook, opening, protocol, zone } = block;
    const route = hook === "forward" ? ["route"] : [];
    const rules = opening === "port"
      ? [[...hook === "output" ? ["out"] : [], `${rangeOf(block, ":")}/${protocol}`]]
      : directionsOf(block).map((direction) => [direction, "on", `${INTERFACE_PREFIX}+`]);
    // If one of the operator's own ufw rules denies the traffic, the new rule must be prepended. But ufw
    // skips the prepend if a rule for the same traffic exists, even a deny rule. So first add the allow rule,
    // which replaces such a rule, then delete it, and then prepend it.
    const steps = zone === "user" ? [[], ["delete"], ["prepend"]] : [[]];
    return rules.map((rule) =>
      steps.map((step) => commandLine`ufw ${route} ${step} allow ${rule}`).join(" && ")
    );
  });
}

function firewalldCommands(blocks: readonly Block[]): string[] {
  const changes = blocks.map((block) =>
    block.opening === "port"
      ? [...block.zone ? [`--zone=${block.zone}`] : [], `--add-port=${rangeOf(block, "-")}/${block.protocol}`]
      : ["--zone=trusted", `--add-interface=${INTERFACE_PREFIX}+`]
  );
  return [
    ...changes.map((change) => commandLine`firewall-cmd --permanent ${change}`),
    "firewall-cmd --reload",
  ];
}

function iptablesProgram({ tool, family }: Pick<Block, "tool" | "family">): string {
  return `${family === "ip6" ? "ip6tables" : "iptables"}-${tool === "iptables-legacy" ? "legacy" : "nft"}`;
}

function rangeOf({ port, lastPort }: Ports, separator: string): string {
  return lastPort > port ? `${port}${separator}${lastPort}` : `${port}`;
}

function distinct(texts: readonly string[]): string[] {
  return [...new Set(texts)];
}
