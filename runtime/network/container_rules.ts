import type { EgressRule, NetworkRules, PortRange } from "./rules.ts";

/**
 * Names of the nft verdict maps that assign a chain of rules to a container's address: `egress` for packets from the container,
 * `ingress` for packets to it.
 */
export const RULE_MAPS = ["egress", "ingress"] as const;

/** A chain with the rules of one container. */
interface ContainerChain {
  map: (typeof RULE_MAPS)[number];
  name: string;
  /** Rules in nft's syntax, each without its line break. */
  rules: string[];
}

/** Returns the nft chains for a container's network rules; none if there are no restrictions. */
export function containerChains(address: string, rules: NetworkRules | undefined): ContainerChain[] {
  const chains: ContainerChain[] = [];
  const add = (map: ContainerChain["map"], accepted: string[]) => {
    chains.push({ map, name: chainName(map, address), rules: [...accepted, "counter drop"] });
  };
  if (rules?.egress !== undefined) add("egress", rules.egress.map(egressText));
  if (rules?.ingressPorts !== undefined) {
    const { ingressPorts } = rules;
    add(
      "ingress",
      ingressPorts.length === 0 ? [] : [`meta l4proto { tcp, udp } th dport ${portSet(ingressPorts)} accept`],
    );
  }
  return chains;
}

/** Returns the definitions of the chains of all containers, as a part of the nft table. */
export function chainBlocks(containers: readonly { address: string; rules?: NetworkRules }[]): string {
  return containers.flatMap(({ address, rules }) => containerChains(address, rules)).map(({ name, rules }) =>
    `  chain ${name} {\n${rules.map((rule) => `    ${rule}\n`).join("")}  }\n`
  ).join("");
}

/** Returns the elements of the verdict map `map`, which assign each container's address to its chain. */
export function mapElements(
  map: ContainerChain["map"],
  containers: readonly { address: string; rules?: NetworkRules }[],
): string[] {
  return containers.flatMap(({ address, rules }) =>
    containerChains(address, rules).filter((chain) => chain.map === map).map(({ name }) =>
      `${address} : goto ${name}`
    )
  );
}

/** Returns nft commands that remove the chains for a container's address. Idempotent. */
export function removeChains(table: string, address: string): string[] {
  return RULE_MAPS.flatMap((map) => {
    const name = chainName(map, address);
    const element = `element ${table} ${map} { ${address} : goto ${name} }`;
    // Deleting a missing object fails, but adding an existing one succeeds, so each object is added first.
    return [
      `add chain ${table} ${name}`,
      `add ${element}`,
      `delete ${element}`,
      `flush chain ${table} ${name}`,
      `delete chain ${table} ${name}`,
    ];
  });
}

/** Returns nft commands that create the chains of a container, which must have none yet. */
export function addChains(table: string, container: { address: string; rules?: NetworkRules }): string[] {
  return containerChains(container.address, container.rules).flatMap(({ map, name, rules }) => [
    `add chain ${table} ${name}`,
    ...rules.map((rule) => `add rule ${table} ${name} ${rule}`),
    `add element ${table} ${map} { ${container.address} : goto ${name} }`,
  ]);
}

/** Returns the names of the nft chains that may exist for a container's address. */
export function chainNames(address: string): string[] {
  return RULE_MAPS.map((map) => chainName(map, address));
}

/**
 * Parses a listing of the nft table. Returns the containers' chains by name, and the elements of the verdict maps that refer to
 * them, in the format `address chain`.
 */
export function parseChains(listing: string): { chains: Map<string, string>; jumps: Set<string> } {
  const chains = [...listing.matchAll(CHAIN)].map(([, name, body]) => [name, body] as const);
  const jumps = [...listing.matchAll(/(\d+\.\d+\.\d+\.\d+) : goto (\w+)/g)].map(([, address, name]) =>
    `${address} ${name}`
  );
  return { chains: new Map(chains), jumps: new Set(jumps) };
}

/** Returns a listing of the nft table without the containers' chains and without empty lines. */
export function withoutChains(listing: string): string {
  return listing.replace(CHAIN, "").replace(/\n{2,}/g, "\n");
}

/** Matches a container's chain in a listing. */
const CHAIN = /^\tchain ((?:egress|ingress)_\d+_\d+_\d+_\d+) \{\n((?:\t\t.*\n)*)\t\}\n/gm;

function chainName(map: ContainerChain["map"], address: string): string {
  return `${map}_${address.replaceAll(".", "_")}`;
}

function egressText({ cidr, protocol, ports }: EgressRule): string {
  const to = cidr === "0.0.0.0/0" ? "" : `ip daddr ${cidr} `;
  if (protocol === "any") return `${to}accept`;
  if (ports === undefined || protocol === "icmp") return `${to}meta l4proto ${protocol} accept`;
  return `${to}${protocol} dport ${portSet(ports)} accept`;
}

function portSet(ports: readonly PortRange[]): string {
  return `{ ${ports.map(({ from, to }) => from === to ? `${from}` : `${from}-${to}`).join(", ")} }`;
}
