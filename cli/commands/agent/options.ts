import { type Command, Option } from "@commander-js/extra-typings";
import { parseRegistryEndpoint } from "../../../agent/trust/beacon/registry_endpoint.ts";
import { parseJoin } from "../../../agent/cluster/members/join_address.ts";
import { DEFAULT_BASE_URL, SETTINGS } from "../../../agent/settings/definitions.ts";
import { MAX_BOOT_MS } from "../../../agent/spec/limits.ts";
import { isIpv4 } from "../../../runtime/lib/ipv4.ts";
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
import { entryCommandOption, floatingAddressOption } from "./entry_options.ts";

/** Default bind address of gossip. */
export const DEFAULT_CLUSTER_BIND = ":7946";
/** Begins a status line of the service that reports no failure. */
export const WARNING = "warning: ";
export const DEFAULT_STATE_DIR = "/run/hypercore";
/** Where Debian and Ubuntu, the releases of the CNI project, and Fedora install the plugins. */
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
      parsed("--grpc-bind-addr <host:port>", "API: gRPC, gRPC-Web, Connect", parseHostPort)
        .default(parseHostPort(DEFAULT_API), DEFAULT_API),
    )
    .addOption(
      parsed("--http-bind-addr <host:port>", "plain HTTP API, health, metrics", parseHostPort)
        .default(parseHostPort("127.0.0.1:8001"), "127.0.0.1:8001"),
    )
    .addOption(
      new Option(
        "--api-tls-cert <file>",
        "certificate of both APIs (default: the agent generates one, except on loopback)",
      ),
    )
    .addOption(new Option("--api-tls-key <file>", "private key of that certificate"))
    .addOption(
      new Option("--token <token>", "API token (default: made at first start, kept in the data dir)"),
    )
    .addOption(
      new Option(
        "--insecure",
        "serve the API without a token or TLS; a node that has no cluster keys yet also lets any machine join without a join token",
      ),
    );
}

/** Adds the options for this node: its identity, data and log. */
function addNodeOptions(command: Command) {
  return command
    .addOption(new Option("--data-dir <dir>", "directory for persistent data").default(DEFAULT_DATA_DIR))
    .addOption(
      new Option("--data-mount <dir>", "mount point of that directory's disk, for which the agent waits"),
    )
    .addOption(
      new Option("--state-dir <dir>", "directory for runtime state, which a reboot may delete").default(
        DEFAULT_STATE_DIR,
      ),
    )
    .addOption(
      new Option(
        "--identity-key <file>",
        "the node's Ed25519 key, made at first start (default: identity.key in the data dir)",
      ),
    )
    .addOption(parsed("--node-name <name>", "name of this node (default: host name)", parseNodeName))
    .addOption(collected("--tag <K=V>", "tag of this node", parsePair))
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
    .addOption(
      new Option(
        "--containerd-socket <path>",
        "containerd's socket; the agent runs its own containerd if none answers at the first start (default: in the data dir)",
      ),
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
        `network of the first node's workloads (initially ${DEFAULT_SUBNET}, if free); a node that joins gets one of this size`,
        parseSubnet,
      ),
    )
    .addOption(
      parsed(
        "--subnet-pool <cidr>",
        `set the network from which joining and full nodes get subnets (initially ${DEFAULT_POOL}, if free)`,
        parseSubnet,
      ),
    )
    .addOption(
      parsed(
        "--virtual-network <cidr>",
        `/16 network of the addresses of services' names (initially the cluster's, or ${
          VIRTUAL_NETWORKS[0]
        }, if free)`,
        parseSubnet,
      ),
    )
    .addOption(
      collected(
        "--dns <address>",
        "name server of workloads that have none of their own (default: this machine's)",
        parseIpv4Address,
      ),
    )
    .addOption(
      collected(
        "--allow-mount <dir>",
        "directory of this machine that workloads can mount, with everything in it",
        parseAbsolute,
      ),
    )
    .addOption(
      collected(
        "--allow-device <device>",
        "device that workloads can use: path, directory of devices, or CDI name, e.g. nvidia.com/gpu",
        (text) => text,
      ),
    )
    .addOption(
      collected("--cdi-dir <dir>", "CDI specifications (default: /etc/cdi, /var/run/cdi)", parseAbsolute),
    )
    .addOption(
      new Option(
        "--userns <mode>",
        "auto: workloads have user namespaces if this machine supports them; host: root in a workload is root on this machine",
      ).choices(["auto", "host"] as const).default("auto" as const),
    )
    .addOption(
      collected(
        "--registry-mirror <host=url>",
        "mirror tried before a registry",
        SETTINGS["registry-mirror"].parse,
      ),
    )
    .addOption(collected("--insecure-registry <host>", "registry reached by plain HTTP", (text) => text))
    .addOption(
      parsed("--log-max-bytes <bytes>", "size at which a workload's log is rotated", parseBytes).default(
        16_777_216,
        "16m",
      ),
    )
    .addOption(
      parsed("--log-max-files <count>", "rotated log files kept", (text) => parseInteger(text, 1, 100))
        .default(2),
    );
}

/** Adds the options for capacity, proofs of resource use, policies and the beacon. */
function addCapacityOptions(command: Command) {
  return command
    .addOption(
      parsed(
        "--vcpu-limit <count>",
        "maximum number of allocated vCPUs (default: max(CPUs, 225))",
        (text) => parseInteger(text, 1, 1_000_000),
      ),
    )
    .addOption(
      parsed(
        "--connection-share <percent>",
        "share of the free conntrack entries that one workload may use; 100 for no check",
        (text) => parseInteger(text, 1, 100),
      ).default(50),
    )
    .addOption(
      parsed(
        "--disk-reserve <percent>",
        "share of the disk that is kept free: a workload about to fill it is stopped; 0 for no check",
        (text) => parseInteger(text, 0, 50),
      ).default(5),
    )
    .addOption(
      parsed(
        "--image-disk-limit <percent>",
        "use of the disk above which unused images are deleted; 100 to keep them",
        (text) => parseInteger(text, 1, 100),
      ).default(85),
    )
    .addOption(
      parsed(
        "--proof-interval <duration>",
        "interval between signed records (proofs) of a workload's resource use, e.g. 30s or 5m",
        (text) => parseDuration(text, { minMs: 100, maxMs: 86_400_000 }),
      ).default(60_000, "60s"),
    )
    .addOption(
      parsed(
        "--failback-after <duration>",
        "time for which this node must be well and in sync before the services whose home it is return",
        (text) => parseDuration(text, { minMs: 100, maxMs: 86_400_000 }),
      ).default(300_000, "5m"),
    )
    .addOption(
      new Option(
        "--cluster-policy <file>",
        "policy of the cluster, read again when it changes and on SIGHUP",
      ),
    )
    .addOption(
      new Option(
        "--policy-dir <dir>",
        "folder with the policies that spawn --policy can name (default: policies in the data dir)",
      ),
    )
    .addOption(parsed(
      "--beacon-endpoint <url>",
      "optional external registry for beacons (signed node measurements): http://, https:// or tcp://host:port",
      parseRegistryEndpoint,
    ))
    .addOption(
      parsed(
        "--beacon-price <price>",
        "price per GB on this node, in any currency",
        (text) => parseDecimal(text, 0, MAX_PRICE),
      ).default(0),
    )
    .addOption(
      parsed(
        "--beacon-reputation <score>",
        "initial reputation of this node, 0 to 1",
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
        `workloads answer at <name>.<domain> (default: the cluster's setting, or ${DEFAULT_BASE_URL})`,
        SETTINGS["cluster-base-url"].parse,
      ),
    )
    .addOption(
      new Option("--cluster-tls-cert <file>", "certificate of the workload proxy (port 80 stays plain)"),
    )
    .addOption(new Option("--cluster-tls-key <file>", "private key of that certificate"))
    .addOption(
      collected(
        "--proxy-bind-addr <host>",
        "address the proxy's host ports are opened on (default: all)",
        parseHost,
      ),
    )
    .addOption(floatingAddressOption())
    .addOption(entryCommandOption())
    .addOption(
      collected(
        "--trusted-proxy <cidr>",
        "load balancer whose X-Forwarded-* and Forwarded fields are trusted",
        SETTINGS["trusted-proxy"].parse,
      ),
    )
    .option("--access-log <file>", "log the requests to workloads, in Apache's format vhost_combined")
    .option("--access-log-queries", "also log query strings, which can contain secrets")
    .addOption(
      parsed(
        "--proxy-workers <count>",
        "proxy threads; 0 for one, or one per CPU above four CPUs",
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
        "HTTPS for the domains of workloads, with certificates of letsencrypt, letsencrypt-staging, or the authority with this directory URL, whose terms you accept",
        SETTINGS.acme.parse,
      ),
    )
    .addOption(
      parsed("--acme-email <address>", "contact address for the ACME account", SETTINGS["acme-email"].parse),
    )
    .addOption(
      parsed(
        "--acme-eab <kid:key>",
        "ACME external account binding, or @file",
        (text) => text,
      ),
    )
    .addOption(new Option("--acme-ca <file>", "root certificates of a private ACME server"))
    .addOption(
      parsed(
        "--acme-dns-command <file>",
        "program that creates DNS records, for wildcards and clusters that the authority cannot reach",
        parseAbsolute,
      ),
    )
    .addOption(
      parsed(
        "--hsts <duration>",
        "browsers use only HTTPS for domains with a certificate, for this time after each visit, e.g. 365d",
        parseHsts,
      ),
    );
}

/** Returns the option `--advertise-addr`. */
export function advertiseOption() {
  return parsed(
    "--advertise-addr <ip[:port]>",
    "address by which other members reach the node (default: that of its join); needed behind NAT",
    parseAdvertiseAddress,
  );
}

/** Like `parseHostPort`, but leaves a missing host open: it stands for all addresses of both IP versions. */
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
        "member to join; see `node join-token create`",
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
      new Option("--profile <name>", "gossip timing").choices(["hypercore", "lan", "wan", "local"] as const)
        .default("hypercore" as const),
    )
    .addOption(new Option("--encrypt <key>", "gossip key in base64, or @file (default: made at first start)"))
    .addOption(
      new Option(
        "--respawn-on-node-failure",
        "when a node dies, also reschedule workloads started with spawn, not only replicas",
      ),
    )
    .addOption(
      new Option(
        "--respawn-quorum <rule>",
        "reschedule only while more than half of the members can be reached, or on any side of a partition",
      )
        .choices(["majority", "any"] as const).default("majority" as const),
    )
    .addOption(
      new Option(
        "--tunnel <kind>",
        "protocol between the workloads of different nodes, the same on all; vxlan is not encrypted",
      )
        .choices(["wireguard", "vxlan"] as const).default("wireguard" as const),
    )
    .addOption(
      new Option(
        "--allow-original-nodes",
        "everyone with the gossip key can start and stop workloads, as agents of the Go original do",
      ),
    )
    .addOption(
      new Option("--require-signed", "ignore workload lists from other nodes that lack a valid signature"),
    );
}

/** Adds the options for virtual machines. */
function addVmOptions(command: Command) {
  return command
    .option("--vm-emulation", "without KVM, emulate virtual machines: slow, and not a security boundary")
    .addOption(
      parsed(
        "--vm-kernel <path>",
        "kernel of virtual machines (default: the one from install --vm, or this machine's)",
        parseAbsolute,
      ),
    )
    .addOption(
      parsed("--vm-boot-timeout <time>", "time in which a virtual machine must boot", parseBootTimeout)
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
