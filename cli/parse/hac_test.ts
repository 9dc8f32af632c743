import assert from "node:assert/strict";
import { runCli } from "../testing/run_cli.ts";
import { hacWarnings, parseHac, workloadName } from "./hac.ts";
import { spawnRequest } from "../options/spawn.ts";

Deno.test("an upstream hac.toml becomes a request for a VM; flags override it", () => {
  const hac = parseHac(`
    [spacecore]
    name = "Test Node"
    description = "Testing"
    [hardware]
    cores = 4
    memory = 4096
    kernel = "/vmlinux"
    drive = "/rootfs.ext4"
    interface = "ens2"
    ref = "web:1"
  `);
  const request = spawnRequest([], { mem: 256 }, hac);
  assert.equal(request.imageRef, "web:1");
  assert.equal(request.cores, 4);
  assert.equal(request.memory, 256);
  assert.equal(request.name, "test-node");
  assert.deepEqual(request.runtime, { name: "vm", options: { kernel: "/vmlinux" } });
  assert.match(hacWarnings(hac).join(), /hardware.drive is ignored.*hardware.interface is ignored/);
  assert.equal(spawnRequest([], { name: "other" }, hac).name, "other");
  for (const flags of [{ runtime: "runc" }, { provider: "runc" }]) {
    assert.deepEqual(spawnRequest([], flags, hac).runtime, { name: "runc", options: {} });
  }
});

Deno.test("the example hac.toml is a VM named web", () => {
  const hac = parseHac(Deno.readTextFileSync(new URL("../../examples/hac.toml", import.meta.url)));
  const { name, memory, runtime } = spawnRequest([], {}, hac);
  assert.deepEqual([name, memory, runtime?.name, hacWarnings(hac)], ["web", 128, "vm", []]);
});

Deno.test("--provider implies a VM, and contradicts other runtimes", () => {
  const runtimeOf = (flags: object) => spawnRequest([], { image: "a", ...flags }, {}).runtime;
  const vm = (provider: string) => ({ name: "vm", options: { provider } });
  assert.equal(runtimeOf({}), undefined);
  assert.deepEqual(runtimeOf({ provider: "cloudhypervisor" }), vm("cloud-hypervisor"));
  assert.deepEqual(runtimeOf({ provider: "firecracker", runtime: "vm" }), vm("firecracker"));
  assert.throws(() => runtimeOf({ provider: "qemu", runtime: "crun" }), /means --runtime vm/);
});

Deno.test("hac.toml with an unknown or wrong key is refused by name", () => {
  assert.throws(() => parseHac("[nope]\na = 1"), /unknown section \[nope\]/);
  assert.throws(() => parseHac("[hardware]\ncpus = 1"), /unknown key hardware\.cpus/);
  assert.throws(() => parseHac('[hardware]\ncores = "4"'), /hardware\.cores is not a whole number/);
  assert.throws(() => parseHac("[hardware]\ncores = 0"), /hardware\.cores is 0/);
  assert.throws(() => parseHac("[hardware]\nref = 'a b'"), /not an image reference/);
});

Deno.test("spawn reads ./hac.toml when nothing else names an image", async () => {
  const { err } = await runCli(["spawn", "--api", "127.0.0.1:1"], {
    files: { "hac.toml": '[hardware]\nref = "web:7"' },
  });
  assert.match(err, /Cannot spawn "web:7"/);
});

Deno.test("a name in hac.toml does not depend on how its accents are encoded", () => {
  const nameOf = (name: string) =>
    workloadName(parseHac(`[spacecore]\nname = "${name}"\n[hardware]\nref = "web"`));
  assert.deepEqual([nameOf("Caf\u00e9 1"), nameOf("Cafe\u0301 1")], ["caf-1", "caf-1"]);
});
