/** Protocols that can carry packets between nodes. VXLAN is neither encrypted nor authenticated. */
export const TUNNEL_KINDS = ["wireguard", "vxlan"] as const;
export type TunnelKind = typeof TUNNEL_KINDS[number];

/** Another node. All fields become parts of commands, so the caller must have validated them. */
export interface TunnelPeer {
  /** Subnet of its containers, IPv4 CIDR. */
  subnet: string;
  /** Further subnets of its containers, which have the gateway of the first; none if absent. */
  further?: readonly string[];
  /** IP address, without brackets, and UDP port of its end of the tunnel. */
  host: string;
  port: number;
  /** Its WireGuard key, base64. */
  publicKey: string;
  /** Size of the largest packet that reaches it, bytes; if absent, its route keeps the MTU that it has. */
  mtu?: number;
  /** Whether its machine is gone. Connections to its workloads are then refused, so that their clients do not wait. */
  isDead?: boolean;
}

/** Returns all subnets of a peer, IPv4 CIDR. */
export function subnetsOf({ subnet, further = [] }: Pick<TunnelPeer, "subnet" | "further">): string[] {
  return [subnet, ...further];
}

/** The desired state of a node's end of the tunnel. */
export interface TunnelPlan {
  kind: TunnelKind;
  /** Address of this node inside the cluster. */
  gateway: string;
  /** IP address and UDP port that this node announces. */
  host: string;
  port: number;
  /** Whether `host` is not an address of this machine. */
  isBehindNat: boolean;
  /** WireGuard key, base64. */
  privateKey: string;
  /** Subnets of other nodes (CIDR), whose packets must not take the default route while they have no peer. */
  reserved: readonly string[];
  /** Without peers, there is no interface. */
  peers: readonly TunnelPeer[];
}

/** A node's end of the tunnel. It is kernel state, which outlives the agent. */
export interface Tunnel {
  /** MTU of the interface, bytes; undefined while it is not set up. */
  readonly mtu: number | undefined;
  /** Why the plan is not in force, with the way out; undefined if it is. */
  readonly failure: string | undefined;
  /** Changes what differs from the plan, and keeps it so. Until the first call, the tunnel of an earlier agent stays. Never throws. */
  set(plan: TunnelPlan): Promise<void>;
  /** Compares the tunnel with the plan soon. For damage that the kernel does not announce, such as a removed peer. */
  verify(): void;
  /** Sends ICMP echo requests of these sizes (whole packets, bytes) to a peer's gateway. Returns the largest that is answered, or 0. */
  echo(gateway: string, options: { sizes: readonly number[]; signal: AbortSignal }): Promise<number>;
}

/** An interface, as `ip -details -json address` lists it. */
export interface Link {
  mtu: number;
  flags: string[];
  /** MAC address. */
  address?: string;
  linkinfo?: { info_kind?: string; info_data?: { port?: number; local?: string; local6?: string } };
  addr_info: { local?: string }[];
}

/** What differs between the kinds of tunnels. Methods throw RuntimeError with a reason as its message. */
export interface TunnelDriver {
  /** Returns the MTU of the interface on a network with the MTU `underlay`, bytes. */
  mtu(underlay: number, plan: TunnelPlan): number;
  /** Reports whether an existing interface can serve the plan. */
  canAdopt(link: Link, plan: TunnelPlan): Promise<boolean>;
  create(plan: TunnelPlan): Promise<void>;
  /** Changes the settings and peers that differ from the plan. Returns whether any did. */
  configure(plan: TunnelPlan): Promise<boolean>;
}
