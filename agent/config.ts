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
  /** Listen address of the plain HTTP API (compatible with the Go original), health checks and metrics. */
  httpBindAddr: HostPort;
  /**
   * TLS certificate of both APIs. If absent, a self-signed certificate is used, or plain HTTP if both APIs listen on loopback or
   * `insecure` is set.
   */
  apiTls?: TlsFiles;
  /** The flags that are also settings of the cluster. `NodeSettings` has the values that are in force. */
  settings: SettingValues;
  /** Certificate of the reverse proxy in front of the workloads; absent means plain HTTP. */
  proxyTls?: TlsFiles;
  /** These two are as in {@linkcode AcmeConfig}. They hold for any authority, also that of the cluster. */
  acmeCaCerts?: string;
  acmeDnsCommand?: string;
  /** Local addresses on which the proxy listens for requests to workloads' host ports. */
  proxyBindHosts: readonly string[];
  /** How clients find a live node; absent if this node has no part in that. */
  entry?: IngressConfig;
  /** Proxy threads; 0 means one for up to four CPUs, and otherwise one per CPU. */
  proxyWorkers: number;
  /** Access log of the proxy: its file, and whether query strings are logged. If absent, requests are not logged. */
  accessLog?: { file: string; hasQueries: boolean };
  /**
   * Whether to disable the API token, and TLS outside loopback. On a node without a cluster's keys, it also disables join tokens and,
   * unless a gossip key is given, gossip encryption.
   */
  insecure: boolean;
  /** API token; by default the one in the data directory, generated at the first start. */
  token?: string;
  /** File with the node's Ed25519 key, generated at the first start; by default in the data directory. */
  identityFile?: string;
  cniPath: readonly string[];
  /** Subnet of a cluster's first node, IPv4 CIDR; absent to choose one. A node that joins gets another one of this size: see `OwnSubnet`. */
  subnet?: string;
  /** Network that becomes the cluster's pool of subnets, IPv4 CIDR; absent to leave the pool as it is. */
  subnetPool?: string;
  /** Network of this node's virtual addresses, a /16 in CIDR notation; absent to keep it, take that of the cluster, or choose one. */
  virtualNetwork?: string;
  /** DNS servers for workloads that specify none; empty means those of the node. */
  dns?: readonly string[];
  /** Host directories that workloads may mount, including their subdirectories; none by default. */
  allowedMounts?: readonly string[];
  /** Host devices that workloads may use: device paths, directories of devices, and CDI names or kinds; none by default. */
  allowedDevices?: readonly string[];
  /** Directories of CDI (Container Device Interface) specifications; those of the CDI standard by default. */
  cdiDirs?: readonly string[];
  /** Whether to run workloads in user namespaces, on machines that support them; true by default. */
  hasUserNamespaces?: boolean;
  /** Settings for virtual machines; those of the runtime by default. */
  vm?: VmSettings;
  /** Interval between two proofs of a running workload, milliseconds. */
  proofIntervalMs: number;
  /** Time for which this node must be well and in sync before applications return whose home it is, milliseconds. */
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
  /** Fraction that one workload may hold of the connection table's entries that all others leave free; 1 disables the check. */
  connectionShare: number;
  /** Fraction of the disk above which unused images are deleted, 0 to 1; 1 disables it. */
  imageDiskLimit: number;
  /** Size at which a workload's log is rotated, bytes. */
  logMaxBytes: number;
  /** Maximum number of rotated log files per workload, in addition to the current one. */
  logMaxFiles: number;
  cluster: ClusterConfig;
  /** Settings of the node's beacon; `DEFAULT_BEACON` by default. */
  beacon?: BeaconConfig;
  /** File with the placement policy of the cluster; absent for none. */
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
  | "hsts"
  | "registry-mirror"
  | "trusted-proxy";

/** The canonical values of the settings that are set. */
export type SettingValues = Partial<Record<SettingName, readonly string[]>>;

/** Configuration of a node's cluster membership. */
export interface ClusterConfig {
  /** Listen address for gossip and calls between nodes, UDP and TCP. */
  bind: HostPort;
  /**
   * Address at which other nodes reach this one; by default `bind` or, if that is a wildcard address, this machine's private
   * address.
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
  /** Whether this node also reschedules standalone workloads of failed nodes. It always replaces replicas of applications. */
  respawn: boolean;
  /**
   * When this node reschedules workloads, creates volumes and starts scheduled runs: only while it reaches more than half of the
   * members (`majority`), or always (`any`).
   */
  quorum: "any" | "majority";
  /**
   * Whether nodes that run the Go original can join without enrolment. If so, every participant in gossip can publish states, and
   * start and stop workloads.
   */
  allowsOriginals: boolean;
  /** Whether to reject unsigned states of other nodes. */
  requireSigned: boolean;
}

/** The way in. Each address, and the program, has one holder among the nodes that are configured with it. */
export interface IngressConfig {
  /** Floating addresses, in the notation of RFC 5952. */
  addresses: readonly string[];
  /** Absolute path of the program that points DNS records or a cloud's address at live nodes. */
  command?: string;
}

/** ACME configuration: certificate authority, account and challenge type. */
export interface AcmeConfig {
  /** URL of the certificate authority's ACME directory. */
  directory: string;
  /** Contact email address of the account. */
  email?: string;
  /** External account binding (EAB): key id and HMAC key from the authority; `key` is base64url. */
  external?: { kid: string; key: string };
  /**
   * Root certificates for HTTPS connections to a private certificate authority, PEM. They are trusted in addition to the default
   * ones.
   */
  caCerts?: string;
  /** Program that creates the DNS records for DNS-01 challenges; absent to use HTTP-01 challenges. */
  dnsCommand?: string;
  /** Wildcard domain for which the cluster orders a certificate, `*.<base domain>`; absent for none. */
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
  /** `base` is a URL without a trailing slash. */
  | { kind: "http"; base: string }
  /** IPv6 hosts have no brackets. */
  | { kind: "tcp"; host: string; port: number };
