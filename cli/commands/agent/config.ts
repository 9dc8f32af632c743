import { normalizePem } from "../../../runtime/lib/text_files/credentials.ts";
import { TAG } from "../../../agent/cluster/core/tags.ts";
import type { AgentConfig, ClusterConfig, SettingValues } from "../../../agent/config.ts";
import {
  MAX_JOIN_ADDRESSES,
  parseGossipKey,
  parseJoin,
} from "../../../agent/cluster/members/join_address.ts";
import { DEFAULT_RESPAWN, SETTINGS } from "../../../agent/settings/definitions.ts";
import { MAX_DNS_SERVERS } from "../../../agent/spec/container_options.ts";
import { UsageError } from "../../exit.ts";
import { orUsageError } from "../../parse/values.ts";
import { ingressConfig } from "./ingress_options.ts";
import { type AgentOptions, DEFAULT_CNI_PATH } from "./options.ts";

/**
 * Converts the flags of `hypercore agent` to the agent's configuration. Throws {@linkcode UsageError} for invalid
 * combinations.
 */
export function agentConfig(
  address: string | undefined,
  options: AgentOptions,
  hostName: string,
  readTextFile: (path: string) => string,
): AgentConfig {
  for (const flag of ["dataDir", "dataMount", "stateDir", "containerdSocket", "identityKey"] as const) {
    const path = options[flag];
    if (path !== undefined && !path.startsWith("/")) {
      throw new UsageError(`${flagOf(flag)}: "${path}" is not an absolute path`);
    }
  }
  if (!/^[a-zA-Z0-9]([a-zA-Z0-9_.-]{0,74}[a-zA-Z0-9])?$/.test(options.containerdNs)) {
    throw new UsageError(`--containerd-ns: "${options.containerdNs}" is not a containerd namespace`);
  }
  const entry = ingressConfig(options);
  const apiTls = tlsFiles("--api-tls", options.apiTlsCert, options.apiTlsKey);
  if (options.token !== undefined && !/^[\x21-\x7e]{16,512}$/.test(options.token)) {
    throw new UsageError("--token: must be 16 to 512 printable characters without spaces");
  }
  if (options.dns !== undefined && options.dns.length > MAX_DNS_SERVERS) {
    throw new UsageError(`--dns: at most ${MAX_DNS_SERVERS} name servers`);
  }
  checkFloatingAddresses(options);
  return {
    nodeName: options.nodeName ?? hostName,
    dataDir: options.dataDir,
    stateDir: options.stateDir,
    containerdSocket: options.containerdSocket ?? `${options.dataDir}/containerd.sock`,
    containerdNamespace: options.containerdNs,
    grpcBindAddr: options.grpcBindAddr,
    httpBindAddr: options.httpBindAddr,
    apiTls,
    settings: settingFlags(options, readTextFile),
    proxyTls: tlsFiles("--cluster-tls", options.clusterTlsCert, options.clusterTlsKey),
    acmeCaCerts: options.acmeCa &&
      orUsageError(() => normalizePem(readTextFile(options.acmeCa!)), "--acme-ca"),
    acmeDnsCommand: options.acmeDnsCommand,
    proxyBindHosts: options.proxyBindAddr ?? [ipv6Sockets(readTextFile) === "none" ? "0.0.0.0" : "::"],
    ...entry && { entry },
    proxyWorkers: options.proxyWorkers,
    accessLog: options.accessLog === undefined
      ? undefined
      : { file: options.accessLog, hasQueries: options.accessLogQueries === true },
    insecure: options.insecure === true,
    token: options.token,
    identityFile: options.identityKey,
    cniPath: options.cniPath ?? DEFAULT_CNI_PATH,
    ...options.subnet !== undefined && { subnet: options.subnet },
    ...options.virtualNetwork !== undefined && { virtualNetwork: options.virtualNetwork },
    ...options.subnetPool !== undefined && { subnetPool: options.subnetPool },
    dns: options.dns ?? [],
    allowedMounts: options.allowMount ?? [],
    allowedDevices: options.allowDevice ?? [],
    cdiDirs: options.cdiDir,
    hasUserNamespaces: options.userns !== "host",
    vm: {
      allowsEmulation: options.vmEmulation === true,
      kernel: options.vmKernel,
      bootTimeoutMs: options.vmBootTimeout,
    },
    insecureRegistries: options.insecureRegistry ?? [],
    vcpuLimit: options.vcpuLimit,
    connectionShare: options.connectionShare / 100,
    diskReserve: options.diskReserve / 100,
    imageDiskLimit: options.imageDiskLimit / 100,
    failbackMs: options.failbackAfter,
    proofIntervalMs: options.proofInterval,
    logMaxBytes: options.logMaxBytes,
    logMaxFiles: options.logMaxFiles,
    beacon: {
      pricePerGb: options.beaconPrice,
      reputation: options.beaconReputation,
      endpoint: options.beaconEndpoint,
    },
    cluster: clusterConfig(address, options, readTextFile),
    clusterPolicyFile: options.clusterPolicy,
    policyDir: options.policyDir,
    logLevel: options.logLevel,
    logFormat: options.logFormat,
  };
}

/**
 * Throws {@linkcode UsageError} if the proxy would not listen on a floating IP address, or if another flag
 * binds or advertises that address. A floating address moves between nodes, so this machine does not always
 * have it.
 */
function checkFloatingAddresses(options: AgentOptions): void {
  const { floatingAddress = [], proxyBindAddr = ["::"], advertiseAddr, clusterBindAddr } = options;
  for (const address of floatingAddress) {
    const wildcards = address.includes(":") ? ["::"] : ["::", "0.0.0.0"];
    if (!proxyBindAddr.some((host) => wildcards.includes(host))) {
      throw new UsageError(
        `--floating-address: the proxy would not listen on ${address}; omit --proxy-bind-addr, which allows only fixed addresses`,
      );
    }
    if (
      [advertiseAddr, clusterBindAddr, options.grpcBindAddr, options.httpBindAddr].some((each) =>
        each?.host === address
      )
    ) {
      throw new UsageError(
        `--floating-address: ${address} moves between nodes, so it cannot be used in another flag`,
      );
    }
  }
}

function clusterConfig(
  address: string | undefined,
  options: AgentOptions,
  readTextFile: (path: string) => string,
): ClusterConfig {
  let joins = (options.join ?? []).flat();
  if (address !== undefined) {
    joins = [...joins, ...orUsageError(() => parseJoin(address))];
  }
  if (joins.length > MAX_JOIN_ADDRESSES) {
    throw new UsageError(`--join: at most ${MAX_JOIN_ADDRESSES} addresses`);
  }
  const keys = joins.flatMap(({ key }) => key ?? []);
  const { encrypt } = options;
  if (encrypt !== undefined) {
    const read = () => parseGossipKey(encrypt.startsWith("@") ? readTextFile(encrypt.slice(1)) : encrypt);
    keys.unshift(orUsageError(read, "--encrypt"));
  }
  const key = keys.at(0);
  if (keys.some((other) => other.toBase64() !== key?.toBase64())) {
    throw new UsageError(
      "--join and --encrypt: the gossip keys given differ; all nodes must use the same key",
    );
  }
  const tokens = new Set(joins.flatMap(({ token }) => token ?? []));
  if (tokens.size > 1) throw new UsageError("--join: the join tokens given differ; one is enough");
  const tags = Object.fromEntries(options.tag ?? []);
  for (const name of Object.keys(tags)) {
    if (Object.values<string>(TAG).includes(name)) {
      throw new UsageError(`--tag: "${name}" is reserved for the agent`);
    }
  }
  // By default, listen on `::` only if such a socket also accepts IPv4. Otherwise, for example with the
  // sysctl `bindv6only`, listen on `0.0.0.0`.
  const { host = ipv6Sockets(readTextFile) === "dual-stack" ? "::" : "0.0.0.0", port } =
    options.clusterBindAddr;
  return {
    bind: { host, port },
    advertise: options.advertiseAddr && { port, ...options.advertiseAddr },
    joins: joins.map((join) => join.address),
    joinToken: [...tokens].at(0),
    key,
    profile: options.profile,
    tags,
    allowsOriginals: options.allowOriginalNodes === true,
    requireSigned: options.requireSigned === true,
    respawn: DEFAULT_RESPAWN,
    quorum: options.respawnQuorum,
    tunnel: options.tunnel,
  };
}

/**
 * Returns which IP versions a socket bound to `::` receives. The result is `none` if the kernel was booted
 * with `ipv6.disable=1`.
 */
function ipv6Sockets(readTextFile: (path: string) => string): "dual-stack" | "ipv6-only" | "none" {
  try {
    return readTextFile("/proc/sys/net/ipv6/bindv6only").trim() === "0" ? "dual-stack" : "ipv6-only";
  } catch {
    return "none";
  }
}

/**
 * Returns the values of the given agent flags that are also cluster settings. `e2b-hosts` has no flag, because only a
 * running cluster can check it for conflicts.
 */
function settingFlags(options: AgentOptions, readTextFile: (path: string) => string): SettingValues {
  const { acmeEab } = options;
  const binding = (text: string) => text.startsWith("@") ? readTextFile(text.slice(1)) : text;
  const flags = {
    "acme": options.acme,
    "acme-email": options.acmeEmail,
    "acme-eab": acmeEab && orUsageError(() => SETTINGS["acme-eab"].parse(binding(acmeEab)), "--acme-eab"),
    "cluster-base-url": options.clusterBaseUrl,
    "hsts": options.hsts,
    "registry-mirror": options.registryMirror,
    "respawn-on-node-failure": options.respawnOnNodeFailure?.toString(),
    "trusted-proxy": options.trustedProxy,
  } satisfies Record<Exclude<keyof SettingValues, "e2b-hosts">, unknown>;
  return Object.fromEntries(
    Object.entries(flags).flatMap(([name, value]) =>
      value?.length ? [[name, [...new Set([value].flat())]]] : []
    ),
  );
}

function tlsFiles(flags: string, certFile: string | undefined, keyFile: string | undefined) {
  if (certFile === undefined && keyFile === undefined) return undefined;
  if (certFile === undefined || keyFile === undefined) {
    throw new UsageError(`${flags}-cert and ${flags}-key must be given together`);
  }
  return { certFile, keyFile };
}

function flagOf(attribute: string): string {
  return `--${attribute.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`;
}
