/** Subnet of the virtual addresses, which are not assigned to any interface. */
export const VIRTUAL_NETWORK = "10.127.0.0/16";

/** Addresses at which containers reach workloads of their private networks. */
export interface VirtualAddresses {
  /** Addresses of the containers in each private network, and the virtual addresses that these containers may use. */
  networks: readonly { containers: readonly string[]; addresses: readonly string[] }[];
  /**
   * DNAT targets: the local containers behind each virtual address. If an address has several containers, each new connection goes
   * to a random one.
   */
  replicas: readonly DnatTarget[];
  /** Containers that keep their open connections but receive no new ones; none by default. */
  draining?: readonly DnatTarget[];
  /**
   * Virtual addresses whose packets are redirected to the relay. The relay listens on `port`: for TCP on 127.0.0.1 (TPROXY), for
   * UDP on the containers' gateway address.
   */
  relay?: { port: number; addresses: readonly string[] };
}

/** A DNAT target: a virtual address, and the address of a local container behind it. */
export interface DnatTarget {
  address: string;
  container: string;
}

/** Default without virtual addresses: no container can reach another one. */
export const NO_VIRTUAL_ADDRESSES: VirtualAddresses = { networks: [], replicas: [] };

/** Names of the nft chains whose rules depend on the virtual addresses. */
const PRIVATE_NETWORKS = "private_networks";
const SPREAD = "spread";
const RELAY = "relay";
const UDP_RELAY = "udp_relay";
/** Matches the names of the chains whose rules depend on the virtual addresses. */
export const VIRTUAL_CHAIN = new RegExp(`^(${PRIVATE_NETWORKS}|${SPREAD}|${RELAY}|${UDP_RELAY})$`);

/**
 * Returns the parts of the nft table that translate virtual addresses to containers or redirect packets to the relay. Containers
 * can only connect to the virtual addresses of their own private networks. All other connections to virtual addresses are rejected,
 * including those to unassigned addresses.
 *
 * New TCP connections to the relay get the conntrack mark `mark`. The table accepts all later packets of marked connections.
 */
export function virtualBlocks(virtual: VirtualAddresses, mark: string): string {
  const elements = (items: readonly string[]) => items.length > 0 ? `elements = { ${items.join(", ")} }` : "";
  const chain = (name: string, rules: readonly string[]) =>
    `  chain ${name} {\n${rules.map((rule) => `    ${rule}\n`).join("")}  }\n`;
  return `  map replicas {
    typeof ip daddr : ip daddr
    ${elements(replicaElements(virtual))}
  }
  set hairpins {
    typeof ip saddr . ip daddr
    ${elements(hairpinElements(virtual))}
  }
  set relayed {
    typeof ip daddr
    ${elements(virtual.relay?.addresses ?? [])}
  }
  chain members {
    ip saddr vmap @egress
    accept
  }
${chain(PRIVATE_NETWORKS, networkRules(virtual))}  chain to_virtual {
    meta l4proto { tcp, udp } jump ${PRIVATE_NETWORKS}
    ct state related accept
    jump rejected
  }
  chain rejected {
    meta l4proto tcp reject with tcp reset
    reject
  }
${chain(RELAY, relayRules(virtual))}  chain to_relay {
    type filter hook prerouting priority mangle + 1; policy accept;
    ct state new iifname @veths meta l4proto tcp ip daddr @relayed ct mark set ${mark} jump ${RELAY}
  }
${chain(UDP_RELAY, udpRelayRules(virtual))}${chain(SPREAD, spreadRules(virtual))}  chain to_replicas {
    type nat hook prerouting priority dstnat; policy accept;
    iifname @veths meta l4proto { tcp, udp } jump ${SPREAD}
    iifname @veths meta l4proto { tcp, udp } dnat ip to ip daddr map @replicas
    iifname @veths meta l4proto udp ip daddr @relayed jump ${UDP_RELAY}
  }
  chain to_nowhere {
    type filter hook prerouting priority dstnat + 1; policy accept;
    ct state new iifname @veths ip daddr ${VIRTUAL_NETWORK} ct mark != ${mark} jump rejected
  }
`;
}

/** Returns nft commands that replace the virtual addresses in a table. */
export function virtualChange(table: string, virtual: VirtualAddresses): string[] {
  const replace = (kind: "map" | "set", name: string, elements: readonly string[]) => [
    `flush ${kind} ${table} ${name}`,
    ...elements.length > 0 ? [`add element ${table} ${name} { ${elements.join(", ")} }`] : [],
  ];
  const replaceRules = (chain: string, rules: readonly string[]) => [
    `flush chain ${table} ${chain}`,
    ...rules.map((rule) => `add rule ${table} ${chain} ${rule}`),
  ];
  return [
    ...replace("map", "replicas", replicaElements(virtual)),
    ...replace("set", "hairpins", hairpinElements(virtual)),
    ...replace("set", "relayed", virtual.relay?.addresses ?? []),
    ...replaceRules(PRIVATE_NETWORKS, networkRules(virtual)),
    ...replaceRules(SPREAD, spreadRules(virtual)),
    ...replaceRules(RELAY, relayRules(virtual)),
    ...replaceRules(UDP_RELAY, udpRelayRules(virtual)),
  ];
}

/** Parses the virtual addresses from a listing of the nft table. Returns undefined if another program has changed their rules. */
export function parseVirtual(listing: string): VirtualAddresses | undefined {
  const bodies = new Map(Array.from(listing.matchAll(CHAINS), ([, name, body]) => [name, body]));
  const rules = bodies.get(PRIVATE_NETWORKS) ?? "";
  const relay = bodies.get(RELAY) ?? "";
  const port = RELAY_RULES.exec(relay)?.[1];
  const spread = bodies.get(SPREAD) ?? "";
  if (rules.replace(NETWORK_RULE, "") !== "" || (relay !== "" && port === undefined)) return undefined;
  if (spread.replace(SPREAD_RULE, "") !== "") return undefined;
  const udpRelay = port === undefined ? "" : `\t\tmeta l4proto udp redirect to :${port}\n`;
  if ((bodies.get(UDP_RELAY) ?? "") !== udpRelay) return undefined;
  const elementsOf = (name: string) =>
    new RegExp(`\\b(?:map|set) ${name} \\{[^{}]*elements = \\{([^}]*)\\}`).exec(listing)?.[1] ?? "";
  return {
    networks: [...rules.matchAll(NETWORK_RULE)].map(([, addresses, containers]) => ({
      containers: addressesIn(containers),
      addresses: addressesIn(addresses),
    })),
    replicas: [
      ...[...elementsOf("replicas").matchAll(/([\d.]+) : ([\d.]+)/g)]
        .map(([, address, container]) => ({ address, container })),
      ...[...spread.matchAll(SPREAD_RULE)]
        .flatMap(([, address, containers]) =>
          addressesIn(containers).map((container) => ({ address, container }))
        ),
    ],
    ...(port !== undefined &&
      { relay: { port: Number(port), addresses: addressesIn(elementsOf("relayed")) } }),
  };
}

/** Returns a listing of the nft table without the rules that {@linkcode parseVirtual} reads. */
export function withoutVirtual(listing: string): string {
  return listing.replace(CHAINS, "");
}

/** Reports whether two sets of virtual addresses result in the same nft rules, regardless of their order. */
export function isSameVirtual(a: VirtualAddresses, b: VirtualAddresses): boolean {
  return a === b || canonical(a) === canonical(b);
}

/** Returns the virtual addresses without the entries of a removed container. `container` is the container's address. */
export function withoutContainer(virtual: VirtualAddresses, container: string): VirtualAddresses {
  const isMember = virtual.networks.some(({ containers }) => containers.includes(container));
  if (!isMember && !leadsTo(virtual, container)) return virtual;
  return {
    ...virtual,
    networks: virtual.networks.map(({ containers, addresses }) => ({
      containers: containers.filter((each) => each !== container),
      addresses,
    })),
    replicas: virtual.replicas.filter((replica) => replica.container !== container),
    draining: virtual.draining?.filter((replica) => replica.container !== container),
  };
}

/**
 * Reports whether any virtual address leads to the container with the address `container`. Includes draining containers, which keep
 * their open connections but receive no new ones.
 */
export function leadsTo({ replicas, draining = [] }: VirtualAddresses, container: string): boolean {
  return [...replicas, ...draining].some((replica) => replica.container === container);
}

/** Matches the chains whose rules depend on the virtual addresses, in a listing of the nft table. */
const CHAINS = new RegExp(
  `\\tchain (${PRIVATE_NETWORKS}|${SPREAD}|${RELAY}|${UDP_RELAY}) \\{\\n((?:\\t\\t.*\\n)*)\\t\\}\\n`,
  "g",
);
/**
 * Matches a rule that lets the containers of a private network use its virtual addresses. Each set may lack its braces, because nft
 * omits them if a set has only one element.
 */
const NETWORK_RULE = /\t\tip daddr (\{[^}]*\}|[\d.]+) ip saddr (\{[^}]*\}|[\d.]+) goto members\n/g;
/** Matches the rule of a virtual address with several containers, which selects a random container for each connection. */
const SPREAD_RULE = /\t\tip daddr ([\d.]+) dnat ip to numgen random mod \d+ map \{([^}]*)\}\n/g;
/** Matches the complete rules of the nft chain that redirects TCP connections to the relay, and captures the relay's port. */
const RELAY_RULES = /^\t\tmeta l4proto tcp tproxy ip to 127\.0\.0\.1:(\d+) accept\n\t\tjump rejected\n$/;

function networkRules({ networks }: VirtualAddresses): string[] {
  return networks.filter(({ containers, addresses }) => containers.length > 0 && addresses.length > 0)
    .map(({ containers, addresses }) =>
      `ip daddr { ${addresses.join(", ")} } ip saddr { ${containers.join(", ")} } goto members`
    );
}

/**
 * Returns the nft rules that redirect TCP connections to the relay. While the relay is not listening, e.g. during a restart of the
 * agent, connections are rejected.
 */
function relayRules({ relay }: VirtualAddresses): string[] {
  if (relay === undefined) return [];
  return [`meta l4proto tcp tproxy ip to 127.0.0.1:${relay.port} accept`, "jump rejected"];
}

/**
 * Returns the rule that redirects datagrams to the relay. nft's `redirect` sends them to the address of the incoming interface,
 * which is the containers' gateway.
 */
function udpRelayRules({ relay }: VirtualAddresses): string[] {
  return relay === undefined ? [] : [`meta l4proto udp redirect to :${relay.port}`];
}

/** Returns the containers of each virtual address, sorted. */
function containersByAddress({ replicas }: VirtualAddresses): [address: string, containers: string[]][] {
  return Array.from(
    Map.groupBy(replicas, ({ address }) => address),
    ([address, entries]) => [address, entries.map(({ container }) => container).sort()],
  );
}

function replicaElements(virtual: VirtualAddresses): string[] {
  return containersByAddress(virtual).filter(([, containers]) => containers.length === 1)
    .map(([address, [container]]) => `${address} : ${container}`);
}

function spreadRules(virtual: VirtualAddresses): string[] {
  return containersByAddress(virtual).filter(([, containers]) => containers.length > 1).map(
    ([address, containers]) => {
      const elements = containers.map((container, at) => `${at} : ${container}`).join(", ");
      return `ip daddr ${address} dnat ip to numgen random mod ${containers.length} map { ${elements} }`;
    },
  );
}

/**
 * Returns the elements of the nft set for hairpin connections, in which a container reaches itself through a virtual address. They
 * are masqueraded, so that the responses pass through the host, which translates the addresses back.
 */
function hairpinElements({ replicas }: VirtualAddresses): string[] {
  return [...new Set(replicas.map(({ container }) => `${container} . ${container}`))];
}

function addressesIn(text: string): string[] {
  return text.match(/\d+\.\d+\.\d+\.\d+/g) ?? [];
}

function canonical(virtual: VirtualAddresses): string {
  const rules = networkRules(virtual).map((rule) => addressesIn(rule).sort().join());
  const { port, addresses = [] } = virtual.relay ?? {};
  const replicas = [...replicaElements(virtual), ...spreadRules(virtual)].sort();
  return [...rules.sort(), ...replicas, port, ...addresses.toSorted()].join("\n");
}
