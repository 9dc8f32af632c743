import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { deviceEntry, HOST_PRIVILEGES, type HostPrivilege } from "../../../runtime/access/allowlist.ts";
import { hasOwnKernel } from "../../../runtime/catalog/plans.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import {
  controlsMachine,
  controlsNetwork,
  needsHostUsers,
  needsUserNamespace,
} from "../../../runtime/oci/capabilities.ts";
import { hasRole, type Principal } from "../../rpc/principal.ts";
import { clusterGrants, DOCKER_SOCKET } from "../grants.ts";

/**
 * Returns the host privileges that a node must allow in order to run a request. Only administrators may
 * request any of them. The request need not be validated yet. See docs/trust.md.
 */
export function hostPrivileges(request: VmSpawnRequest): HostPrivilege[] {
  const {
    privileged,
    networkMode,
    hostNamespaces,
    unconfinedPaths,
    capAdd,
    seccomp,
    apparmor,
    userns,
    runtime,
  } = request;
  if (hasOwnKernel(runtime?.name ?? "")) return [];
  const sharesUsers = userns === "host" || networkMode === "host" || hostNamespaces.length > 0;
  const reliesOnOwnUsers = capAdd.some(needsUserNamespace) || seccomp !== "" || apparmor !== "";
  const isPrivileged = privileged || unconfinedPaths || capAdd.some(controlsMachine) ||
    (sharesUsers && reliesOnOwnUsers);
  const needs: Record<HostPrivilege, boolean> = {
    "host-network": networkMode === "host" || hostNamespaces.includes("uts") ||
      (sharesUsers && !isPrivileged && capAdd.some(controlsNetwork)),
    "host-pid": hostNamespaces.some((name) => name !== "uts"),
    "privileged": isPrivileged,
  };
  return HOST_PRIVILEGES.filter((name) => needs[name]);
}

/**
 * Returns the grants other than host paths that a request needs on each node that runs it, such as
 * `host-network` or `device:/dev/dri`. The request need not be validated yet.
 */
export function nodeGrants(request: VmSpawnRequest): string[] {
  return [...hostPrivileges(request), ...request.devices.map((each) => deviceEntry(each.split(":")[0]))];
}

/**
 * Whether a workload runs without a user namespace. Host privileges imply this, because they would have no
 * effect inside one.
 */
export function hasHostUsers(request: VmSpawnRequest): boolean {
  return request.userns === "host" || hostPrivileges(request).length > 0;
}

/** Returns the values of `cap_add` that would have no effect in the workload's user namespace. */
export function idleCapabilities(request: VmSpawnRequest): string[] {
  return hasHostUsers(request) || hasOwnKernel(request.runtime?.name ?? "")
    ? []
    : request.capAdd.filter(needsHostUsers);
}

/**
 * Returns whether only administrators may start, change or enter a workload. That applies to host privileges,
 * and to Docker's socket, which shows the logs and the labels of all applications.
 */
export function needsAdmin(request: VmSpawnRequest): boolean {
  return hostPrivileges(request).length > 0 || clusterGrants(request).includes(DOCKER_SOCKET);
}

/** Throws `denied` if a client that is not an administrator requests host privileges or Docker's socket. */
export function checkHostRole(request: VmSpawnRequest, client: Principal | undefined): void {
  if (!needsAdmin(request) || client === undefined || hasRole(client, "admin")) return;
  const [privilege = DOCKER_SOCKET] = hostPrivileges(request);
  const effect = privilege === DOCKER_SOCKET
    ? "shows the labels and logs of all applications"
    : "gives access to the node";
  throw cannot(`use "${privilege}"`, "denied", `it ${effect}, which needs a token with the role admin`);
}

/** Reports whether a request has host privileges or Docker's socket, but names its image only by a tag. */
export function lacksPinnedImage(request: VmSpawnRequest): boolean {
  return request.imageDigest === "" && !request.imageRef.includes("@") && needsAdmin(request);
}

/**
 * Throws `precondition` if a stored spawn request has host privileges or Docker's socket, but names its image
 * without a digest. Those privileges would otherwise go to whichever image currently has that name.
 */
export function checkPinnedImage(request: VmSpawnRequest): void {
  if (!lacksPinnedImage(request)) return;
  throw cannot(
    `run image "${request.imageRef}" with host privileges or Docker's socket`,
    "precondition",
    "no digest is stored for it, " +
      "and the name may mean another image by now; an administrator must deploy or spawn it again",
  );
}
