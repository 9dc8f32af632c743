import type { TunnelKind } from "../runtime/network/tunnel/contract.ts";
import type { VmSettings } from "../runtime/vm/selection.ts";

/** An address to listen on or connect to. IPv6 hosts have no brackets. */
export interface HostPort {
  host: string;
  port: number;
}

/** Configuration of an agent, parsed and validated by the CLI (cli/commands/agent/agent.ts). */
export interface AgentConfig {
  nodeName: string;
  dataDir: string;
  stateDir: string;
  /** Path of containerd's socket. If no containerd responds there, the agent starts its own. */
  containerdSocket: string;
  containerdNamespace: string;
  /** Listen address of the API for Connect, gRPC and gRPC-Web. */
  grpcBindAddr: HostPort;
  /**
   * Listen address of the plain HTTP API (compatible with the upstream Go implementation), health checks and
   * metrics.
   */
  httpBindAddr: HostPort;
  /**
   * TLS certificate of both APIs. If absent, a self-signed certificate is used, or plain HTTP if both APIs listen on loopback or
   * `insecure` is set.
   */
  apiTls?: TlsFiles;
  /** Values of the agent's flags that are also cluster settings. `NodeSettings` has the effective values. */
  settings: SettingValues;
  /** Certificate of the reverse proxy in front of the workloads; absent means plain HTTP. */
  proxyTls?: TlsFiles;
  /**
   * Root certificates for HTTPS connections to a private certificate authority; see {@linkcode
   * AcmeConfig.caCerts}. Like `acmeDnsCommand`, this applies to any authority, including one that is set for
   * the whole cluster.
   */
  acmeCaCerts?: string;
  acmeDnsCommand?: string;
  /** Local addresses on which the proxy listens for requests to workloads' host ports. */
  proxyBindHosts: readonly string[];
  /**
   * Configuration of the floating IP addresses and the ingress command, which direct outside clients to a
   * live node. Absent if this node uses neither.
   */
  entry?: IngressConfig;
  /**
   * Number of proxy threads. 0 means automatic: one thread on machines with up to four CPUs, and otherwise
   * one per CPU.
   */
  proxyWorkers: number;
  /** Access log of the proxy: its file, and whether query strings are logged. If absent, requests are not logged. */
  accessLog?: { file: string; hasQueries: boolean };
  /**
   * Whether to disable the API token, and to allow plain HTTP outside loopback. On a node without cluster
   * keys, this also disables join tokens and, unless a gossip key is given, gossip encryption.
   */
  insecure: boolean;
  /** API token. Defaults to the token in the data directory, which is generated at the first start. */
  token?: string;
  /** File with the node's Ed25519 key, generated at the first start; by default in the data directory. */
  identityFile?: string;
  cniPath: readonly string[];
  /**
   * Subnet of a cluster's first node, in IPv4 CIDR notation; chosen automatically if absent. A node that
   * joins a cluster gets a different subnet of this size; see `OwnSubnet`.
   */
  subnet?: string;
  /**
   * Network to set as the cluster's subnet pool, in IPv4 CIDR notation. If absent, the pool is left
   * unchanged.
   */
  subnetPool?: string;
  /**
   * Network of the virtual IP addresses that service names resolve to on this node, a /16 in CIDR notation.
   * If absent, the node keeps its current network, uses the cluster's, or chooses one.
   */
  virtualNetwork?: string;
  /** DNS servers for workloads that specify none. If empty, the node's own DNS servers are used. */
  dns?: readonly string[];
  /** Host directories that workloads may mount, including their subdirectories; none by default. */
  allowedMounts?: readonly string[];
  /** Host devices that workloads may use: device paths, directories of devices, and CDI names or kinds; none by default. */
  allowedDevices?: readonly string[];
  /**
   * Directories with CDI (Container Device Interface) specifications. Defaults to the directories that the
   * CDI standard defines.
   */
  cdiDirs?: readonly string[];
  /** Whether to run workloads in user namespaces, on machines that support them; true by default. */
  hasUserNamespaces?: boolean;
  /** Settings for virtual machines. If absent, the runtime's defaults apply. */
  vm?: VmSettings;
  /** Interval between two signed reports (proofs) of a running workload's resource use, in milliseconds. */
  proofIntervalMs: number;
  /**
   * How long this node must be healthy and in sync before applications fail back to it as their home node, in
   * milliseconds.
   */
  failbackMs: number;
  /** Hosts of image registries that are accessed by plain HTTP, besides loopback. */
  insecureRegistries: readonly string[];
  /** Maximum number of allocated vCPUs; by default the number of CPUs or 225, whichever is greater. */
  vcpuLimit?: number;
  /**
   * Fraction of the disk that is kept free, 0 to 1; 0 disables the check. If less is free, the agent stops the workloads that fill
   * the disk.
   */
  diskReserve: number;
  /**
   * Maximum fraction of the available connection tracking entries that one workload may use. Available
   * entries are the entries that all other workloads leave free. 1 disables the check.
   */
  connectionShare: number;
  /** Disk usage above which unused images are deleted, as a fraction from 0 to 1. 1 disables the deletion. */
  imageDiskLimit: number;
  /** Size at which a workload's log is rotated, in bytes. */
  logMaxBytes: number;
  /** Maximum number of rotated log files per workload, in addition to the current one. */
  logMaxFiles: number;
  cluster: ClusterConfig;
  /**
   * Settings of the node's beacon, which publishes its measurements, price and reputation. `DEFAULT_BEACON`
   * by default.
   */
  beacon?: BeaconConfig;
  /** File with the placement policy of the cluster. Absent if the cluster has no policy. */
  clusterPolicyFile?: string;
  /**
   * Directory of additional placement policies, which spawn requests can select by name; by default `policies` in the data
   * directory.
   */
  policyDir?: string;
  logLevel: "debug" | "info" | "warn" | "error";
  logFormat: "text" | "json";
}

/** The flags of the agent that a cluster can also set for all its nodes; see agent/settings/. */
export type SettingName =
  | "acme"
  | "acme-email"
  | "acme-eab"
  | "cluster-base-url"
  | "e2b-hosts"
  | "hsts"
  | "registry-mirror"
  | "respawn-on-node-failure"
  | "trusted-proxy";

/** The canonical values of the settings that are set. */
export type SettingValues = Partial<Record<SettingName, readonly string[]>>;

/** Configuration of a node's cluster membership. */
export interface ClusterConfig {
  /** Listen address for gossip and calls between nodes, UDP and TCP. */
  bind: HostPort;
  /**
   * Address at which other nodes reach this node. Defaults to `bind` or, if that is a wildcard address, to
   * this machine's private address.
   */
  advertise?: HostPort;
  /** Addresses of members through which this node joins the cluster: `host[:port]`, or names of SRV records. */
  joins: readonly string[];
  /** Join token, which authorizes this node to become a member. */
  joinToken?: string;
  /** AES key that encrypts gossip, set by the operator; 16, 24 or 32 bytes. */
  key?: Uint8Array;
  profile: "hypercore" | "lan" | "wan" | "local";
  /** Protocol for packets between the workloads of different nodes; WireGuard by default. */
  tunnel?: TunnelKind;
  /** Tags of this node, set by the operator for placement policies. */
  tags: Readonly<Record<string, string>>;
  /** Value of the setting `respawn-on-node-failure` if neither a flag nor the cluster sets it. */
  respawn: boolean;
  /**
   * When this node reschedules workloads, creates volumes and starts scheduled runs: only while it reaches more than half of the
   * members (`majority`), or always (`any`).
   */
  quorum: "any" | "majority";
  /**
   * Whether nodes that run the upstream Go implementation can join without a join token. If so, every
   * participant in gossip can publish states, and start and stop workloads.
   */
  allowsOriginals: boolean;
  /** Whether to reject unsigned states of other nodes. */
  requireSigned: boolean;
}

/**
 * Ingress configuration. Each floating address is held by one of the nodes that are configured with it, and
 * likewise only one node runs the command.
 */
export interface IngressConfig {
  /** Floating addresses, in the notation of RFC 5952. */
  addresses: readonly string[];
  /** Absolute path of the program that points DNS records, or a cloud provider's address, at live nodes. */
  command?: string;
}

/** ACME configuration: certificate authority, account and challenge type. */
export interface AcmeConfig {
  /** URL of the certificate authority's ACME directory. */
  directory: string;
  /** Contact email address for the account at the certificate authority. */
  email?: string;
  /** External account binding (EAB): key id and HMAC key from the authority; `key` is base64url. */
  external?: { kid: string; key: string };
  /**
   * Root certificates for HTTPS connections to a private certificate authority, in PEM format. They are
   * trusted in addition to the default root certificates.
   */
  caCerts?: string;
  /** Program that creates the DNS records for DNS-01 challenges; absent to use HTTP-01 challenges. */
  dnsCommand?: string;
  /**
   * Wildcard domain for which the cluster orders a certificate, `*.<base domain>`. If absent, no wildcard
   * certificate is ordered.
   */
  wildcard?: string;
}

export interface TlsFiles {
  certFile: string;
  keyFile: string;
}

/** Settings of a node's beacon, which publishes its signed measurements, price and reputation. */
export interface BeaconConfig {
  pricePerGb: number;
  /** Initial reputation of this node, 0 to 1. */
  reputation: number;
  /** External beacon registry; absent if the node runs without one. */
  endpoint?: RegistryEndpoint;
}

/** Address of an external beacon registry. */
export type RegistryEndpoint =
  /** A registry that is reached over HTTP. `base` is its URL without a trailing slash. */
  | { kind: "http"; base: string }
  /** A registry that is reached over TCP. An IPv6 address in `host` has no brackets. */
  | { kind: "tcp"; host: string; port: number };
