import assert from "node:assert/strict";
import { dirname } from "node:path";
import { kernelLimitUses, raiseKernelLimits } from "./kernel_limits.ts";

const INOTIFY = "proc/sys/fs/inotify/max_user_instances", NEIGHBOURS = "proc/sys/net/ipv4/neigh/default";

/** Returns a root directory with these files. */
function machine(files: Record<string, string>) {
  const root = Deno.makeTempDirSync({ prefix: "hc-kernel-" });
  for (const [path, text] of Object.entries(files)) {
    Deno.mkdirSync(dirname(`${root}/${path}`), { recursive: true });
    Deno.writeTextFileSync(`${root}/${path}`, `${text}\n`);
  }
  return {
    root,
    values: () => Object.keys(files).map((path) => Number(Deno.readTextFileSync(`${root}/${path}`))),
    [Symbol.dispose]: () => Deno.removeSync(root, { recursive: true }),
  };
}

Deno.test("limits of the kernel are raised, but never lowered, and not by a guest", async () => {
  using own = machine({
    [INOTIFY]: "128",
    [`${NEIGHBOURS}/gc_thresh2`]: "512",
    [`${NEIGHBOURS}/gc_thresh3`]: "99999",
  });
  using guest = machine({ [INOTIFY]: "128" });
  for (const { root } of [own, guest]) await raiseKernelLimits(root);
  assert.deepEqual([own.values(), guest.values()], [[16_384, 8_192, 99_999], [128]]);
});

Deno.test("the use of the kernel's limits is read from its table and counted by containers", async () => {
  using own = machine({
    [INOTIFY]: "128",
    [`${NEIGHBOURS}/gc_thresh3`]: "1024",
    "proc/net/stat/arp_cache": "entries  allocs\n00000384 000034ca",
    "sys/fs/cgroup/cgroup.controllers": "memory",
  });
  const uses = await kernelLimitUses(110, own.root);
  assert.deepEqual(uses.map(({ used, max }) => [used, max]), [[110, 128], [900, 1_024]]);
});
