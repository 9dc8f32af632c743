import assert from "node:assert/strict";
import { against } from "../../testing/against.ts";

Deno.test("inspect shows the provider, accelerator and kernel of a VM", async () => {
  const vm = { provider: "qemu", accelerator: "emulation", kernel: "6.1.0" } as const;
  const workloads = { inspect: () => ({ workload: { id: "0123456789ab" }, runtime: "vm", vm }) };
  assert.match(
    (await against({ workloads }, ["inspect", "web"])).out,
    /^VM +qemu, emulation, kernel 6.1.0$/m,
  );
  assert.deepEqual(JSON.parse((await against({ workloads }, ["inspect", "web", "--json"])).out).vm, vm);
});
