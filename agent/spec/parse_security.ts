import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasOwnKernel } from "../../runtime/catalog/plans.ts";
import type { SecurityOptions } from "../../runtime/engine.ts";
import { refusedCapability, selectCapabilities } from "../../runtime/oci/capabilities.ts";
import { userNamespaceNeed } from "../../runtime/oci/confinement.ts";
import { parseSeccompProfile } from "../../runtime/oci/seccomp_profile.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { invalid } from "./invalid.ts";
import { MAX_CAPABILITIES } from "./limits.ts";

const PROFILE_NAME = /^[A-Za-z0-9][A-Za-z0-9_./-]{0,127}$/;

/** Validates the privileges of a workload. Rejects privileges that allow a container escape. */
export function parseSecurity(request: VmSpawnRequest): SecurityOptions {
  const { readOnly, newPrivileges, seccomp, apparmor, userns, runtime } = request;
  if (seccomp !== "" && seccomp !== "unconfined") {
    try {
      parseSeccompProfile(seccomp);
    } catch (error) {
      throw invalid("seccomp", seccomp, reasonOf(error));
    }
  }
  if (apparmor !== "" && !PROFILE_NAME.test(apparmor)) {
    throw invalid("apparmor", apparmor, "it must be unconfined, or the name of a profile");
  }
  const capabilities = parseCapabilities(request);
  const options: SecurityOptions = {
    ...(capabilities !== undefined && { capabilities }),
    ...(seccomp !== "" && { seccomp }),
    ...(apparmor !== "" && { appArmor: apparmor }),
    isReadOnly: readOnly,
    hasNewPrivileges: newPrivileges,
  };
  if (hasOwnKernel(runtime?.name ?? "")) return options;
  const hasHostUsers = userns === "host";
  const refused = refusedCapability(capabilities, { hasHostUsers });
  if (refused !== undefined) {
    throw invalid("cap_add", refused.name.slice("CAP_".length), refused.reason);
  }
  const need = userNamespaceNeed(options);
  if (need === undefined) return options;
  const danger = `the host's root would control the machine with ${need}`;
  if (hasHostUsers) throw invalid("userns", userns, danger);
  // containerd finds the shim by the last two parts of such a name, so any of them may be runc.
  if (runtime?.name.includes(".")) {
    throw invalid("runtime", runtime.name, `it may have no user namespace, and ${danger}`);
  }
  return options;
}

function parseCapabilities({ capAdd: add, capDrop: drop }: VmSpawnRequest): string[] | undefined {
  for (const [field, names] of [["cap_add", add], ["cap_drop", drop]] as const) {
    if (names.length > MAX_CAPABILITIES) {
      throw invalid(field, String(names.length), `at most ${MAX_CAPABILITIES} capabilities`);
    }
    for (const name of names) {
      try {
        selectCapabilities({ add: [name], drop: [] });
      } catch (error) {
        throw invalid(field, name, reasonOf(error));
      }
    }
  }
  return selectCapabilities({ add, drop });
}
