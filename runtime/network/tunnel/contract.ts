/** Protocols that can carry packets between nodes. VXLAN is neither encrypted nor authenticated. */
export const TUNNEL_KINDS = ["wireguard", "vxlan"] as const;
export type TunnelKind = typeof TUNNEL_KINDS[number];

/**
 * Another node at the far end of the tunnel. All fields become parts of commands, so the caller must have
 * validated them.
 */
export interface TunnelPeer {
  /** Subnet of the peer's containers, as an IPv4 CIDR. */
  subnet: string;
  /**
   * Additional subnets of the peer's containers, which share the gateway of `subnet`. If absent, the peer has
   * only `subnet`.
   */
  further?: readonly string[];
  /** IP address, without brackets, and UDP port of the peer's end of the tunnel. */
  host: string;
  port: number;
  /** The peer's public WireGuard key, in base64. */
  publicKey: string;
  /**
   * Size of the largest packet that reaches the peer, in bytes. If absent, the route to the peer keeps its
   * current MTU.
   */
  mtu?: number;
  /**
   * Whether the peer's machine is gone. Connections to its workloads are then refused, so that clients do not
   * wait for a timeout.
   */
  isDead?: boolean;
}

/** Returns all subnets of a peer, IPv4 CIDR. */
export function subnetsOf({ subnet, further = [] }: Pick<TunnelPeer, "subnet" | "further">): string[] {
  return [subnet, ...further];
}

/** The desired state ("plan") of a node's end of the tunnel between the nodes. */
export interface TunnelPlan {
  kind: TunnelKind;
  /** Address of this node inside the cluster. */
  gateway: string;
  /** IP address and UDP port that this node announces. */
  host: string;
  port: number;
  /**
   * Whether this node is behind NAT: the IP address that it announces (`host`) is not an address of this
   * machine.
   */
  isBehindNat: boolean;
  /** This node's private WireGuard key, in base64. */
  privateKey: string;
  /**
   * Subnets that belong to other nodes, as CIDRs. While such a subnet has no entry in `peers`, it gets an
   * "unreachable" route, so that its packets do not take the default route.
   */
  reserved: readonly string[];
  /** The other nodes. If there are none, the tunnel interface is removed. */
  peers: readonly TunnelPeer[];
}

/** A node's end of the tunnel. The tunnel is kernel state, which outlives the agent. */
export interface Tunnel {
  /** MTU of the tunnel interface, in bytes. Undefined while the interface is not set up. */
  readonly mtu: number | undefined;
  /** Why the tunnel could not be set up as planned, with a remedy. Undefined if it works. */
  readonly failure: string | undefined;
  /**
   * Makes the tunnel match the plan, and keeps repairing it afterwards. Until the first call, the previous
   * agent's tunnel stays. Never throws.
   */
  set(plan: TunnelPlan): Promise<void>;
  /**
   * Schedules an early check and repair of the tunnel's configuration. Use this for damage that the kernel
   * does not report, such as a removed peer.
   */
  verify(): void;
  /**
   * Pings a peer's gateway with packets of these total sizes, in bytes. Returns the largest size that is
   * answered, or 0.
   */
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

/**
 * The operations that differ between WireGuard and VXLAN. Methods throw a RuntimeError whose message is the
 * reason.
 */
export interface TunnelDriver {
  /** Returns the MTU of the tunnel interface on a network with the MTU `underlay`, in bytes. */
  mtu(underlay: number, plan: TunnelPlan): number;
  /** Returns whether an existing network interface can be reused for the tunnel that `plan` describes. */
  canAdopt(link: Link, plan: TunnelPlan): Promise<boolean>;
  create(plan: TunnelPlan): Promise<void>;
  /** Makes the tunnel interface's settings and peers match `plan`. Returns whether anything was changed. */
  configure(plan: TunnelPlan): Promise<boolean>;
}
