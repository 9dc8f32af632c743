import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { HOST_PRIVILEGES, type HostPrivilege } from "../../runtime/allowlist.ts";
import { hasOwnKernel } from "../../runtime/catalog/plans.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import {
  controlsMachine,
  controlsNetwork,
  needsHostUsers,
  needsUserNamespace,
} from "../../runtime/oci/capabilities.ts";
import { hasRole, type Principal } from "../rpc/principal.ts";

/**
 * Returns the host privileges that a node must allow in order to run a request. Only administrators may
 * request any of them. The request need not be validated yet. See docs/explanations/security.md.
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

/** Throws `denied` if a client that is not an administrator requests host privileges. */
export function checkHostRole(request: VmSpawnRequest, client: Principal | undefined): void {
  const [privilege] = hostPrivileges(request);
  if (privilege === undefined || client === undefined || hasRole(client, "admin")) return;
  throw new RuntimeError(
    "denied",
    `Cannot use "${privilege}": it gives access to the node, which needs a token with the role admin`,
  );
}

/** Reports whether a request has host privileges, but names its image only by a tag. */
export function lacksPinnedImage(request: VmSpawnRequest): boolean {
  return request.imageDigest === "" && !request.imageRef.includes("@") && hostPrivileges(request).length > 0;
}

/**
 * Throws `precondition` if a stored request has host privileges but no image digest. The privileges would
 * otherwise go to whichever image currently has that name.
 */
export function checkPinnedImage(request: VmSpawnRequest): void {
  if (!lacksPinnedImage(request)) return;
  throw new RuntimeError(
    "precondition",
    `Cannot run image "${request.imageRef}" with host privileges: no digest is stored for it, and the name may mean ` +
      "another image by now; an administrator must deploy or spawn it again",
  );
}
