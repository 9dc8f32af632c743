import assert from "node:assert/strict";
import { request } from "../workloads/testing.ts";
import { memoryLimit } from "./resources.ts";
import { parseStored } from "./mod.ts";

const parse = (options: Record<string, string>, fields = {}) =>
  parseStored(request({ runtime: { name: "vm", options }, ...fields }));

Deno.test("a request for a VM that no node could run is invalid", () => {
  const firecracker = { provider: "firecracker" };
  assert.equal(parse(firecracker, { mounts: [{ type: "tmpfs", target: "/tmp" }] }).memoryBytes, 512 << 20);
  assert.throws(() => parse({ provider: "xen" }), /"xen" is not one of/);
  assert.throws(() => parse({ kernel: "vmlinux" }), /not an absolute path/);
  assert.throws(() => parse({}, { memory: 8 }), /too little/);
  assert.throws(() => parse(firecracker, { diskBytes: 1n << 30n }), /--disk/);
  assert.throws(
    () => parse(firecracker, { mounts: [{ type: "volume", source: "data", target: "/data" }] }),
    /"\/data"/,
  );
});

Deno.test("a VM without a memory limit gets the default, or its higher reservation", () => {
  const limits = [0n, 64n, 1024n].map((mib) => {
    const spec = parse({}, { exceedsDefaults: true, memoryReservationBytes: mib << 20n });
    return memoryLimit(spec, { memoryBytes: 2 ** 36 }) / 2 ** 20;
  });
  assert.deepEqual(limits, [512, 512, 1024]);
});
