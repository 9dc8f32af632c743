import { isIPv4 } from "node:net";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasOwnKernel } from "../../runtime/catalog/plans.ts";
import {
  HOST_NAMESPACES,
  type HostNamespace,
  type NetworkMode,
} from "../../runtime/contract/container_options.ts";
import { isPrivateAddress } from "../../runtime/access/private_address.ts";
import { invalid } from "./invalid.ts";
import { hasPrivilegedGuest, isVm } from "./vm.ts";

const JOINED = /^(container|service):([A-Za-z0-9][A-Za-z0-9_.-]{0,62})$/;
const SYSCTL = /^[a-z]+(\.[\w-]+)+$/;
const NETWORK_SYSCTL = /^net(\.[\w-]+)+$/;
const IPC_SYSCTL = /^(fs\.mqueue\.\w+|kernel\.(msgmax|msgmnb|msgmni|sem|shm(all|max|mni|_rmid_forced)))$/;

/**
 * The network mode in which a workload has its own network namespace, and can reach only public addresses
 * outside the cluster.
 */
export const INTERNET_ONLY = "internet-only";

type Sharing = Pick<VmSpawnRequest, "networkMode">;

/**
 * Returns the id or name of the workload whose network namespace a request joins (the network owner), or
 * undefined if there is none.
 */
export function joinedWorkload({ networkMode }: Sharing): string | undefined {
  return networkMode.startsWith("container:") ? JOINED.exec(networkMode)?.[2] : undefined;
}

/**
 * Returns the name of the service whose network namespace a workload joins with `network_mode: service:NAME`;
 * undefined if it joins none.
 */
export function joinedService({ networkMode }: Sharing): string | undefined {
  return networkMode.startsWith("service:") ? JOINED.exec(networkMode)?.[2] : undefined;
}

/**
 * Validates `network_mode`, and checks that no other field needs the workload to have its own network.
 * Returns undefined for the modes in which it has one. Throws `invalid`.
 */
export function parseNetworkMode(request: VmSpawnRequest): NetworkMode | undefined {
  const { networkMode: text, ports, publish, networks, domains, health, connectionsLimit, runtime } = request;
  if (text === "") return undefined;
  if (text === INTERNET_ONLY) {
    checkInternetOnly(request);
    return undefined;
  }
  const id = JOINED.exec(text)?.[2];
  if (id === undefined && text !== "host" && text !== "none") {
    throw invalid(
      "network_mode",
      text,
      "it must be host, none, internet-only, container:NAME or service:NAME",
    );
  }
  const conflicts = {
    "ports": Object.keys(ports).length + publish.length > 0,
    "private networks": networks.length > 0 || request.internal,
    "domains": domains.length > 0 || request.routing !== undefined,
    "a health check by HTTP": Boolean(health?.httpPath),
    "a limit of connections": connectionsLimit > 0,
    "a kernel of its own": hasOwnKernel(runtime?.name ?? "") && !(text === "none" && isVm(request)),
    "a host name, name servers or extra hosts": id !== undefined &&
      request.hostname.length + request.dns.length + request.dnsSearch.length + request.extraHosts.length > 0,
  };
  const conflict = Object.entries(conflicts).find(([, applies]) => applies)?.[0];
  if (conflict !== undefined) {
    throw invalid("network_mode", text, `it cannot be combined with ${conflict}`);
  }
  return id === undefined ? { type: text === "host" ? "host" : "none" } : { type: "container", id };
}

function checkInternetOnly({ networks, internal, dns }: VmSpawnRequest): void {
  if (networks.length > 0 || internal) {
    throw invalid("network_mode", INTERNET_ONLY, "it cannot be combined with private networks");
  }
  const server = dns.find((address) => isIPv4(address) && isPrivateAddress(address));
  if (server === undefined) return;
  throw invalid(
    "dns",
    server,
    `${INTERNET_ONLY} closes this address; leave it out, and the node resolves names`,
  );
}

/** Whether a request has its own network namespace, rather than sharing the node's or another workload's. */
export function hasOwnNetwork({ networkMode }: Sharing): boolean {
  return ["", "none", INTERNET_ONLY].includes(networkMode);
}

/** Validates the namespaces that a workload shares with its node. Throws `invalid`. */
export function parseHostNamespaces({ hostNamespaces, hostname, runtime }: VmSpawnRequest): HostNamespace[] {
  return [...new Set(hostNamespaces)].map((text) => {
    const refuse = (reason: string) => invalid("host_namespaces", text, reason);
    const name = HOST_NAMESPACES.find((each) => each === text);
    if (name === undefined) throw refuse(`it must be one of ${HOST_NAMESPACES.join(", ")}`);
    if (hasOwnKernel(runtime?.name ?? "")) throw refuse(`runtime ${runtime!.name} has a kernel of its own`);
    if (name === "uts" && hostname !== "") {
      throw refuse("it cannot be combined with a custom host name");
    }
    return name;
  });
}

/**
 * Whether a sysctl affects only the workload: it belongs to a namespace that the workload does not share with
 * its node, or to the workload's own guest kernel.
 */
export function isOwnSysctl(name: string, request: VmSpawnRequest): boolean {
  const { networkMode, hostNamespaces } = request;
  if (hasPrivilegedGuest(request)) return SYSCTL.test(name);
  return (NETWORK_SYSCTL.test(name) && networkMode !== "host") ||
    (IPC_SYSCTL.test(name) && !hostNamespaces.includes("ipc"));
}
