import { RuntimeError } from "../../runtime/lib/errors.ts";
import { cdiChanges, isCdiName } from "../../runtime/oci/cdi.ts";
import { deviceMounts } from "../../runtime/oci/devices.ts";
import type { WorkloadSpec } from "../spec/spec.ts";

/** Allowlist of the devices that workloads can use on this node. */
export class NodeDevices {
  readonly #allowed: readonly string[];
  readonly #cdiDirs: readonly string[] | undefined;

  /**
   * `allowed` lists paths of devices, directories of devices, and device names or kinds of the Container Device Interface (CDI).
   * `cdiDirs` are the directories with CDI specifications.
   */
  constructor({ allowed, cdiDirs }: { allowed: readonly string[]; cdiDirs?: readonly string[] }) {
    this.#allowed = allowed;
    this.#cdiDirs = cdiDirs;
  }

  /** Checks that this node has the requested devices and allows their use. Otherwise throws `precondition` with the reason. */
  async check({ devices, hasHostUsers }: Pick<WorkloadSpec, "devices" | "hasHostUsers">): Promise<void> {
    for (const { source } of devices) {
      if (
        this.#allowed.some((each) =>
          source === each || source.startsWith(`${each}${isCdiName(source) ? "=" : "/"}`)
        )
      ) {
        continue;
      }
      const allowed = this.#allowed.length === 0 ? "none" : `only ${this.#allowed.join(", ")}`;
      throw new RuntimeError(
        "precondition",
        `Cannot use device "${source}": this node allows ${allowed} (agent --allow-device)`,
      );
    }
    await cdiChanges(devices.map(({ source }) => source).filter(isCdiName), this.#cdiDirs);
    await deviceMounts(devices.filter(({ source }) => !isCdiName(source)), {
      hasUserNamespace: !hasHostUsers,
    });
  }
}
