import { VM_PROVIDERS } from "../../runtime/contract/runtimes.ts";
import type { ContainerSpec } from "../../runtime/engine.ts";
import { checkVmNeeds, parseVmSelection, VM_RUNTIME } from "../../runtime/vm/selection.ts";
import { isKernelPath } from "../../runtime/volumes/names.ts";
import { invalid } from "./invalid.ts";

/** Reports whether a request or spec asks for a virtual machine. */
export function isVm({ runtime }: { runtime?: { name: string } }): boolean {
  return runtime?.name === VM_RUNTIME;
}

/** Reports whether a request asks for a virtual machine in which it is privileged. */
export function hasPrivilegedGuest(request: { runtime?: { name: string }; privileged?: boolean }): boolean {
  return isVm(request) && request.privileged === true;
}

/** Reports whether a request asks for a virtual machine that must not be emulated. */
export function needsKvm({ runtime }: Partial<Pick<ContainerSpec, "runtime">>): boolean {
  return isVm({ runtime }) && runtime!.options.accelerator !== undefined;
}

/** Returns the VMM provider that a microVM request selects. */
export function providerOf({ runtime }: Partial<Pick<ContainerSpec, "runtime">>): string {
  return runtime?.options.provider ?? VM_PROVIDERS[0];
}

/**
 * Whether a request's runtime cannot bind-mount host paths. Such a workload gets copies of small mounted
 * files instead.
 */
export function takesOnlyCopies(request: Partial<Pick<ContainerSpec, "runtime">>): boolean {
  return providerOf(request) === "firecracker";
}

/** Throws `invalid` if no node could run a workload in the virtual machine that it asks for. */
export function checkVm(
  { runtime, memoryBytes, mounts = [], diskBytes }: Pick<
    ContainerSpec,
    "runtime" | "memoryBytes" | "mounts" | "diskBytes"
  >,
): void {
  for (const mount of mounts.filter((each) => each.type === "bind")) {
    if (mount.propagation === undefined && !isKernelPath(mount.source)) continue;
    const reason =
      "a microVM has its own kernel, which sees neither the node's /proc, /sys and /dev nor its later mounts; use a container";
    throw invalid("mounts", mount.source, reason);
  }
  const share = mounts.find((each) => each.type === "share");
  if (share) throw invalid("mounts", share.source, "a microVM cannot mount a network share; use a container");
  checkVmNeeds(parseVmSelection(runtime.options).provider, {
    memoryBytes,
    directories: mounts.filter(({ type }) => type !== "tmpfs").map(({ target }) => target),
    hasDiskLimit: diskBytes !== undefined,
  });
}
