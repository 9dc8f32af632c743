import { posix } from "node:path";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasOwnKernel } from "../../runtime/catalog/plans.ts";
import type { DeviceRequest } from "../../runtime/engine.ts";
import { isCdiName } from "../../runtime/oci/cdi.ts";
import { invalid } from "./invalid.ts";
import { MAX_DEVICES } from "./limits.ts";

/** Validates the devices of a request, each in Docker's notation `path[:path in the container[:rwm]]` or as a CDI name. */
export function parseDevices({ devices, runtime }: VmSpawnRequest): DeviceRequest[] {
  if (devices.length > MAX_DEVICES) {
    throw invalid("devices", String(devices.length), `at most ${MAX_DEVICES} devices`);
  }
  if (devices.length > 0 && hasOwnKernel(runtime?.name ?? "")) {
    throw invalid(
      "devices",
      devices[0],
      `runtime ${runtime?.name} has a kernel of its own, without the node's devices`,
    );
  }
  return devices.map((text) => {
    if (isCdiName(text)) return { source: text, target: "", access: "rw" };
    const [source, second = source, third = "rw", ...more] = text.split(":");
    const isAccess = /^[rwm]{1,3}$/.test(second);
    const [target, access] = isAccess ? [source, second] : [second, third];
    if (!isPath(source) || !isPath(target) || !target.startsWith("/dev/") || more.length > 0) {
      throw invalid("devices", text, "it must be PATH, PATH:/dev/NAME or a CDI name");
    }
    if (!/^[rwm]{1,3}$/.test(access) || !/[rw]/.test(access)) {
      throw invalid("devices", text, "its permissions must be r, w or rw");
    }
    return { source, target, access: access.replace("m", "") };
  });
}

function isPath(text: string): boolean {
  return text.startsWith("/") && text.length <= 1_024 && !/\p{Cc}/u.test(text) &&
    posix.normalize(text) === text &&
    !text.endsWith("/");
}
