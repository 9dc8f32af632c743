import { type Command, Option } from "@commander-js/extra-typings";
import { parseRegistryEndpoint } from "../../../agent/trust/beacon/registry_endpoint.ts";
import { parseJoin } from "../../../agent/cluster/members/join_address.ts";
import { DEFAULT_BASE_URL, SETTINGS } from "../../../agent/settings/definitions.ts";
import { MAX_BOOT_MS } from "../../../agent/spec/limits.ts";
import { isIpv4 } from "../../../runtime/lib/ipv4.ts";
import { bareToken } from "../../../runtime/lib/text_files/credentials.ts";
import { DEFAULT_VM_SETTINGS } from "../../../runtime/vm/selection.ts";
import {
  DEFAULT_POOL,
  DEFAULT_SUBNET,
  VIRTUAL_NETWORKS,
} from "../../../agent/cluster/subnets/core/ranges.ts";
import {
  collected,
  configOption,
  DEFAULT_API,
  DEFAULT_DATA_DIR,
  type OptionsOf,
  parsed,
} from "../../options/mod.ts";
import { parseDuration } from "../../parse/duration.ts";
import { isIpv6, parseAdvertiseAddress, parseHostPort } from "../../parse/host_port.ts";
import { parseHsts } from "../../parse/hsts.ts";
import {
  parseBytes,
  parseDecimal,
  parseInteger,
  parseIpv4Address,
  parsePair,
  parseSubnet,
} from "../../parse/values.ts";
import { floatingAddressOption, ingressCommandOption } from "./ingress_options.ts";

/** Default bind address of gossip. */
export const DEFAULT_CLUSTER_BIND = ":7946";
/** Prefix of a systemd status line that is a warning rather than a failure. */
export const WARNING = "warning: ";

/**
 * Time allowed for all workloads to stop at shutdown, in seconds. After that, systemd forces the shutdown.
 */
export const SHUTDOWN_TIMEOUT_SECONDS = 1_800;

export const DEFAULT_STATE_DIR = "/run/hypercore";
/**
 * Directories in which the CNI plugins are installed by Debian and Ubuntu, by the CNI project's releases, and
 * by Fedora.
 */
export const DEFAULT_CNI_PATH = ["/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"];
export const DEFAULT_CONTAINERD_NS = "vistara";

/** Maximum price per GB in `--beacon-price`. */
const MAX_PRICE = 1_000_000;

/** Parsed options of `hypercore agent`. */
export type AgentOptions =
  & OptionsOf<typeof addApiOptions>
  & OptionsOf<typeof addNodeOptions>
  & OptionsOf<typeof addContainerOptions>
  & OptionsOf<typeof addVmOptions>
  & OptionsOf<typeof addCapacityOptions>
  & OptionsOf<typeof addProxyOptions>
  & OptionsOf<typeof addCertificateOptions>
  & OptionsOf<typeof addMembershipOptions>;

/** Adds the options of `hypercore agent`. Returns a function that reads their values after parsing. */
export function addAgentOptions(command: Command): () => AgentOptions {
  const api = addApiOptions(command);
  const node = addNodeOptions(command);
  const container = addContainerOptions(command);
  const vm = addVmOptions(command);
  const capacity = addCapacityOptions(command);
  const proxy = addProxyOptions(command);
  const certificates = addCertificateOptions(command);
  const membership = addMembershipOptions(command);
  return () => ({
    ...api.opts(),
    ...node.opts(),
    ...container.opts(),
    ...vm.opts(),
    ...capacity.opts(),
    ...proxy.opts(),
    ...certificates.opts(),
    ...membership.opts(),
  });
}

/** Adds the options for the API, its certificate and its token. */
function addApiOptions(command: Command) {
  return command
    .addOption(configOption())
    .addOption(
      parsed(
        "--grpc-bind-addr <host:port>",
        "listen address of the API (gRPC, gRPC-Web and Connect)",
        parseHostPort,
      )
        .default(parseHostPort(DEFAULT_API), DEFAULT_API),
    )
    .addOption(
      parsed(
        "--http-bind-addr <host:port>",
        "listen address of the plain HTTP API, the health endpoint and the metrics",
        parseHostPort,
      )
        .default(parseHostPort("127.0.0.1:8001"), "127.0.0.1:8001"),
    )
    .option(
      "--api-tls-cert <file>",
      "TLS certificate of the gRPC and HTTP APIs (default: self-signed, or no TLS on a loopback address)",
    )
    .option("--api-tls-key <file>", "private key of --api-tls-cert")
    .addOption(
      parsed(
        "--token <token>",
        "token that clients must send to the API (default: generated at the first start, and kept in the data directory)",
        bareToken,
      ),
    )
    .option(
      "--insecure",
      "serve the API without a token or TLS; on a node without cluster keys, also let any machine join without a join token",
    );
}

/** Adds the options for this node: its identity, data and log. */
function addNodeOptions(command: Command) {
  return command
    .addOption(new Option("--data-dir <dir>", "directory for persistent data").default(DEFAULT_DATA_DIR))
    .option(
      "--data-mount <dir>",
      "mount point of the disk that contains --data-dir; the agent waits until it is mounted; `install --data-dir` sets this",
    )
    .addOption(
      new Option("--state-dir <dir>", "directory for runtime state, which a reboot may delete").default(
        DEFAULT_STATE_DIR,
      ),
    )
    .option(
      "--identity-key <file>",
      "file with the node's Ed25519 key, generated at the first start (default: identity.key in the data directory)",
    )
    .addOption(parsed("--node-name <name>", "name of this node (default: host name)", parseNodeName))
    .addOption(
      collected(
        "--tag <K=V>",
        "tag of this node, which placement constraints and policies can match",
        parsePair,
      ),
    )
    .addOption(
      new Option("--log-level <level>", "level of the agent's own log").choices(
        ["debug", "info", "warn", "error"] as const,
      ).default("info" as const),
    )
    .addOption(
      new Option("--log-format <format>", "format of the agent's own log").choices(["text", "json"] as const)
        .default("text" as const),
    )
    .addOption(
      new Option("--provider <name>", "ignored; accepted for compatibility with the original Hypercore in Go")
        .hideHelp(),
    )
    .addOption(
      new Option("--hac <file>", "ignored; accepted for compatibility with the original Hypercore in Go")
        .hideHelp(),
    );
}

/** Adds the options for containers and their network. */
function addContainerOptions(command: Command) {
  return command
    .option(
      "--containerd-socket <path>",
      "socket of the containerd to use; if none responds there at the first start, the agent runs its own (default: in the data directory)",
    )
    .addOption(new Option("--containerd-ns <name>", "containerd namespace").default(DEFAULT_CONTAINERD_NS))
    .addOption(
      collected(
        "--cni-path <dir>",
        `directories with CNI plugins (default: ${DEFAULT_CNI_PATH.join(", ")})`,
        parseAbsolute,
      ),
    )
    .addOption(
      parsed(
        "--subnet <cidr>",
        `subnet for the first node's workloads; nodes that join get subnets of the same size (default: ${DEFAULT_SUBNET}, if unused)`,
        parseSubnet,
      ),
    )
    .addOption(
      parsed(
        "--subnet-pool <cidr>",
        `address range from which nodes get a subnet when they join or run out of addresses (default: ${DEFAULT_POOL}, if unused)`,
        parseSubnet,
      ),
    )
    .addOption(
      parsed(
        "--virtual-network <cidr>",
        `/16 range of the virtual IP addresses to which service names resolve (default: the cluster's range, or ${
          VIRTUAL_NETWORKS[0]
        } if unused)`,
        parseSubnet,
      ),
    )
    .addOption(
      collected(
        "--dns <address>",
        "DNS server for workloads that do not set their own (default: this machine's DNS servers)",
        parseIpv4Address,
      ),
    )
    .addOption(
      collected(
        "--allow-mount <dir>",
        "allow workloads to bind-mount this host directory and everything in it",
        parseAbsolute,
      ),
    )
    .addOption(
      collected(
        "--allow-device <device>",
        "allow workloads to use this device: a path, a directory of devices, or a CDI name such as nvidia.com/gpu",
        (text) => text,
      ),
    )
    .addOption(
      collected(
        "--cdi-dir <dir>",
        "directory with Container Device Interface (CDI) specifications (default: /etc/cdi, /var/run/cdi)",
        parseAbsolute,
      ),
    )
    .addOption(
      new Option(
        "--userns <mode>",
        "auto: run workloads in user namespaces if this machine supports them; host: root in a workload is root on this machine",
      ).choices(["auto", "host"] as const).default("auto" as const),
    )
    .addOption(
      collected(
        "--registry-mirror <host=url>",
        "registry mirror to try before the registry itself, e.g. docker.io=https://mirror.example.org",
        SETTINGS["registry-mirror"].parse,
      ),
    )
    .addOption(
      collected(
        "--insecure-registry <host>",
        "pull from this registry with any certificate, or over plain HTTP",
        (text) => text,
      ),
    )
    .addOption(
      parsed("--log-max-bytes <bytes>", "size at which a workload's log is rotated", parseBytes).default(
        16_777_216,
        "16m",
      ),
    )
    .addOption(
      parsed(
        "--log-max-files <count>",
        "number of rotated log files to keep for each workload",
        (text) => parseInteger(text, 1, 100),
      )
        .default(2),
    );
}

/** Adds the options for capacity, proofs of resource use, policies and the beacon. */
function addCapacityOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--vcpu-limit <count>",
        "total vCPUs that workloads may reserve on this node (default: the number of CPUs, but at least 225)",
        (text) => parseInteger(text, 1, 1_000_000),
      ),
    )
    .addOption(
      parsed(
        "--connection-share <percent>",
        "percentage of the kernel's free connection tracking entries that one workload may use; 100 for no limit",
        (text) => parseInteger(text, 1, 100),
      ).default(50),
    )
    .addOption(
      parsed(
        "--disk-reserve <percent>",
        "percentage of the disk to keep free, by stopping a workload that is about to fill it; 0 turns this off",
        (text) => parseInteger(text, 0, 50),
      ).default(5),
    )
    .addOption(
      parsed(
        "--image-disk-limit <percent>",
        "delete unused images when the disk is fuller than this percentage; 100 keeps them",
        (text) => parseInteger(text, 1, 100),
      ).default(85),
    )
    .addOption(
      parsed(
        "--proof-interval <duration>",
        "how often to sign a proof (a record of a workload's resource use), e.g. 30s or 5m",
        (text) => parseDuration(text, { minMs: 100, maxMs: 86_400_000 }),
      ).default(60_000, "60s"),
    )
    .addOption(
      parsed(
        "--failback-after <duration>",
        "how long this node must be healthy and in sync after an outage before its services fail back to it",
        (text) => parseDuration(text, { minMs: 100, maxMs: 86_400_000 }),
      ).default(300_000, "5m"),
    )
    .option(
      "--cluster-policy <file>",
      "policy file that decides which workloads may run on which nodes; reloaded when it changes and on SIGHUP",
    )
    .option(
      "--policy-dir <dir>",
      "directory with the policy files that spawn --policy can name (default: policies in the data directory)",
    )
    .addOption(parsed(
      "--beacon-endpoint <url>",
      "also send this node's beacon (its signed latency, price and reputation) to this http://, https:// or tcp:// address",
      parseRegistryEndpoint,
    ))
    .addOption(
      parsed(
        "--beacon-price <price>",
        "price per GB that this node advertises to placement policies, in any currency",
        (text) => parseDecimal(text, 0, MAX_PRICE),
      ).default(0),
    )
    .addOption(
      parsed(
        "--beacon-reputation <score>",
        "reputation score with which this node starts, from 0 to 1; placement policies can rank nodes by it",
        (text) => parseDecimal(text, 0, 1),
      ).default(0.5),
    );
}

/** Adds the options for the proxy. */
function addProxyOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--cluster-base-url <domain>",
        `base domain of the workloads' URLs, which are <name>.<domain> (default: as in the cluster, or ${DEFAULT_BASE_URL})`,
        SETTINGS["cluster-base-url"].parse,
      ),
    )
    .option(
      "--cluster-tls-cert <file>",
      "TLS certificate with which the proxy serves workloads on all HTTP ports except 80",
    )
    .option("--cluster-tls-key <file>", "private key of --cluster-tls-cert")
    .addOption(
      collected(
        "--proxy-bind-addr <host>",
        "IP address on which the proxy listens for traffic to workloads (default: all addresses)",
        parseHost,
      ),
    )
    .addOption(floatingAddressOption())
    .addOption(ingressCommandOption())
    .addOption(
      collected(
        "--trusted-proxy <cidr>",
        "trust the X-Forwarded-* and Forwarded headers from load balancers in this address range",
        SETTINGS["trusted-proxy"].parse,
      ),
    )
    .option("--access-log <file>", "log the requests to workloads, in Apache's format vhost_combined")
    .option("--access-log-queries", "also log query strings, which can contain secrets")
    .addOption(
      parsed(
        "--proxy-workers <count>",
        "number of proxy threads; 0 means one thread, or one per CPU on machines with more than four CPUs",
        (text) => parseInteger(text, 0, 256),
      ).default(0),
    );
}

/** Adds the options for the TLS certificates of workloads' domains. */
function addCertificateOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--acme <authority>",
        "get HTTPS certificates for workloads' domains from letsencrypt, letsencrypt-staging or an ACME directory URL, and accept that authority's terms",
        SETTINGS.acme.parse,
      ),
    )
    .addOption(
      parsed(
        "--acme-email <address>",
        "contact email address for the account at the certificate authority",
        SETTINGS["acme-email"].parse,
      ),
    )
    .addOption(
      parsed(
        "--acme-eab <kid:key>",
        "key id and key for ACME external account binding, which some certificate authorities require; or @file",
        (text) => text,
      ),
    )
    .option("--acme-ca <file>", "root certificates of a private ACME server")
    .addOption(
      parsed(
        "--acme-dns-command <file>",
        "program that creates the DNS records for ACME challenges; needed for wildcard certificates, and for clusters that the internet cannot reach",
        parseAbsolute,
      ),
    )
    .addOption(
      parsed(
        "--hsts <duration>",
        "tell browsers to use only HTTPS for this long (HSTS), on domains that have a certificate, e.g. 365d (default: off)",
        parseHsts,
      ),
    );
}

/** Returns the option `--advertise-addr`. */
export function advertiseOption() {
  return parsed(
    "--advertise-addr <ip[:port]>",
    "address at which the other nodes reach this node; needed behind NAT (default: detected when it joins)",
    parseAdvertiseAddress,
  );
}

/**
 * Parses the `[host]:port` on which the agent listens for other nodes. Without a host, `host` is undefined,
 * which means all IPv4 and IPv6 addresses.
 */
function parseClusterBind(text: string): { host?: string; port: number } {
  const { host, port } = parseHostPort(text);
  return text.startsWith(":") ? { port } : { host, port };
}

/** Adds the options for membership and rescheduling. */
function addMembershipOptions(command: Command) {
  return command
    .addOption(
      collected(
        "--join <[token@]host[:port]>",
        "join the cluster of this node; `node join-token create` prints the value; the token can also be in HYPERCORE_JOIN_TOKEN",
        parseJoin,
      ),
    )
    .addOption(
      parsed(
        "--cluster-bind-addr <host:port>",
        "listen address for gossip and calls between nodes, UDP and TCP",
        parseClusterBind,
      )
        .default(parseClusterBind(DEFAULT_CLUSTER_BIND), DEFAULT_CLUSTER_BIND),
    )
    .addOption(advertiseOption())
    .addOption(
      new Option(
        "--profile <name>",
        "timing preset for gossip, which determines how fast a dead node is detected",
      ).choices(["hypercore", "lan", "wan", "local"] as const)
        .default("hypercore" as const),
    )
    .option(
      "--encrypt <key>",
      "key that encrypts gossip between nodes, in base64 or as @file (default: generated at the first start)",
    )
    .option(
      "--respawn-on-node-failure",
      "when a node dies, restart its standalone workloads (from spawn) on other nodes too, as is always done for Compose services (default: as in the cluster, or on)",
    )
    .option("--no-respawn-on-node-failure", "restart only the Compose services of a dead node")
    .addOption(
      new Option(
        "--respawn-quorum <rule>",
        "when to restart a dead node's workloads: only while a majority of the nodes is reachable, or on any side of a network partition, so that a workload can run twice",
      )
        .choices(["majority", "any"] as const).default("majority" as const),
    )
    .addOption(
      new Option(
        "--tunnel <kind>",
        "tunnel for traffic between workloads on different nodes; all nodes must use the same kind, and vxlan is not encrypted",
      )
        .choices(["wireguard", "vxlan"] as const).default("wireguard" as const),
    )
    .option(
      "--allow-original-nodes",
      "let anyone with the gossip key start and stop workloads, which nodes that run the upstream Hypercore (in Go) need",
    )
    .option("--require-signed", "ignore workload lists from other nodes that lack a valid signature");
}

/** Adds the options for virtual machines. */
function addVmOptions(command: Command) {
  return command
    .option(
      "--vm-emulation",
      "emulate microVMs if this machine has no KVM; this is slow, and does not isolate them securely",
    )
    .addOption(
      parsed(
        "--vm-kernel <path>",
        "kernel with which microVMs boot (default: the kernel from install --vm, or this machine's kernel)",
        parseAbsolute,
      ),
    )
    .addOption(
      parsed("--vm-boot-timeout <time>", "how long to wait for a microVM to boot", parseBootTimeout)
        .default(DEFAULT_VM_SETTINGS.bootTimeoutMs, `${DEFAULT_VM_SETTINGS.bootTimeoutMs / 1000}s`),
    );
}

function parseNodeName(text: string): string {
  if (!/^[a-zA-Z0-9]([a-zA-Z0-9._-]{0,126}[a-zA-Z0-9])?$/.test(text)) {
    throw new Error(`"${text}" is not a node name (1 to 128 of a-z, 0-9, ., _ and -)`);
  }
  return text;
}

function parseHost(text: string): string {
  const host = text.replace(/^\[(.*)\]$/, "$1");
  if (!isIpv4(host) && !isIpv6(host)) throw new Error(`"${text}" is not an IP address`);
  return host;
}

function parseAbsolute(text: string): string {
  if (!text.startsWith("/")) throw new Error(`"${text}" is not an absolute path`);
  return text;
}

function parseBootTimeout(text: string): number {
  return parseDuration(text, { minMs: 1_000, maxMs: MAX_BOOT_MS });
}
