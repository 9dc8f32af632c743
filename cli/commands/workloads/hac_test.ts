import assert from "node:assert/strict";
import { runCli } from "../../testing/run_cli.ts";
import { parseHac } from "./hac.ts";
import { spawnRequest } from "./spawn_options.ts";

Deno.test("hac.toml of the original becomes a request for its VM shim; flags override it", () => {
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
  assert.deepEqual(request.runtime, {
    name: "hypercore.example",
    options: {},
    microVm: {
      provider: "firecracker",
      vcpu: 4,
      memoryInMb: 256,
      hostNetDev: "ens2",
      kernel: "/vmlinux",
      rootfsPath: "/rootfs.ext4",
    },
  });
  assert.deepEqual(spawnRequest([], { runtime: "runc" }, hac).runtime, { name: "runc", options: {} });
  assert.equal(
    spawnRequest([], { provider: "cloudhypervisor" }, hac).runtime?.microVm?.provider,
    "cloudhypervisor",
  );
  assert.equal(spawnRequest([], {}, { ref: "a" }).runtime, undefined);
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
