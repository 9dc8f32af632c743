import { BOOT_TIMEOUT_MS, guestKernel } from "../../tests/support/guest_kernel.ts";
import { testSpec } from "../container/testing.ts";
import type { ContainerSpec } from "../engine.ts";
import { runtimeSite } from "../testing/runtime_site.ts";
import type { VmSettings } from "./selection.ts";

/**
 * Opens a real runtime that can boot virtual machines, under emulation if necessary. Containers can mount the
 * returned test directory. `programs` is prepended to the PATH.
 */
export async function vmBench({ programs, ...settings }: Partial<VmSettings> & { programs?: string } = {}) {
  await using stack = new AsyncDisposableStack();
  const site = stack.use(await runtimeSite());
  const folder = `${site.dir}/folder`;
  await Deno.mkdir(folder);
  const vm = {
    allowsEmulation: true,
    kernel: await guestKernel(),
    bootTimeoutMs: BOOT_TIMEOUT_MS,
    ...settings,
  };
  const path = programs && `${programs}:${Deno.env.get("PATH")}`;
  const runtime = stack.use(await site.open({ vm, allowedMounts: [folder], path }));
  const owned = stack.move();
  return {
    site,
    folder,
    runtime,
    engine: runtime.engine,
    id: () => `v${crypto.randomUUID().slice(0, 8)}`,
    spec: (id: string, options: Partial<ContainerSpec> = {}) =>
      testSpec(id, { runtime: { name: "vm", options: {} }, ...options }),
    /** Returns the host pid of the container's process whose name begins with `name`. */
    pidOf(id: string, name: string): number {
      const cgroup = Deno.readDirSync("/sys/fs/cgroup").some((entry) => entry.name === "pids") ? "pids/" : "";
      const pids = Deno.readTextFileSync(`/sys/fs/cgroup/${cgroup}${site.namespace}/${id}/cgroup.procs`);
      const { stdout } = new Deno.Command("ps", { args: ["-o", "pid,comm", ...pids.trim().split("\n")] })
        .outputSync();
      return Number(new RegExp(`(\\d+) ${name}`).exec(new TextDecoder().decode(stdout))![1]);
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}
