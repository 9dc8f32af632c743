import { isIPv4 } from "node:net";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isPrivateAddress } from "../../../runtime/access/private_address.ts";
import { affectsOnlyContainer } from "../../../runtime/oci/capabilities.ts";

/** Fields of a spawn request that determine how a workload is separated from its node. */
export type Privileges = Pick<
  VmSpawnRequest,
  | "userns"
  | "seccomp"
  | "apparmor"
  | "newPrivileges"
  | "capAdd"
  | "ulimits"
  | "runtime"
  | "dns"
  | "privileged"
  | "networkMode"
  | "hostNamespaces"
  | "unconfinedPaths"
>;

/**
 * Returns the first option of a request that weakens the containment of its workload, for example `capability "SYS_ADMIN"`;
 * undefined if there is none.
 */
export function weakerContainment(request: Partial<Privileges>): string | undefined {
  const { userns, seccomp, apparmor, newPrivileges, capAdd = [], ulimits = [], runtime, dns = [] } = request;
  if (request.privileged) return named("security option", "privileged");
  if (request.unconfinedPaths) return named("security option", "systempaths=unconfined");
  if (request.hostNamespaces?.length) return named("namespace of the node", request.hostNamespaces[0]);
  // Sharing the network of the host or of another container weakens the workload's isolation, because that
  // container can be anyone's. The mode `service:` is safe, because it can only name a service of the same
  // application.
  if (/^(host|container:)/.test(request.networkMode ?? "")) {
    return named("network mode", request.networkMode!);
  }
  if (userns) return named("user namespace", userns);
  if (seccomp) return named("seccomp profile", seccomp);
  if (apparmor) return named("AppArmor profile", apparmor);
  if (newPrivileges) return named("security option", "no-new-privileges=false");
  const capability = capAdd.find((name) => !affectsOnlyContainer(name));
  if (capability !== undefined) return named("capability", capability);
  // Permission to use real-time priorities weakens the isolation, because a workload's CPU limit does not
  // apply to real-time processes.
  if (ulimits.some(({ name, hard }) => name === "rtprio" && hard !== 0n)) return named("ulimit", "rtprio");
  // A runtime selected by its containerd name may run without a user namespace, and its options can name
  // files on the node.
  if (runtime?.name.includes(".")) return named("runtime", runtime.name);
  // Using a name server with a private address weakens the workload's isolation. The agent forwards the
  // workload's DNS queries, and can reach private addresses that the workload itself cannot.
  const server = dns.find((address) => isIPv4(address) && isPrivateAddress(address));
  return server === undefined ? undefined : named("private name server", server);
}

function named(kind: string, name: string): string {
  return `${kind} "${name.slice(0, 64).replace(/\s+/g, " ")}"`;
}
