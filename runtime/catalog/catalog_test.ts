import assert from "node:assert/strict";
import { RuntimeError } from "../lib/errors.ts";
import { hasVirtualization, type MicroVmSpec, RuntimeCatalog, searchPath } from "./mod.ts";
import { parsePlatforms, planGvisor, planRuntime, shimProgram } from "./plans.ts";

const select = (name: string, options: Record<string, string> = {}, microVm?: MicroVmSpec) => ({
  name,
  options,
  microVm,
});

const MICRO_VM: MicroVmSpec = {
  provider: "firecracker",
  vcpu: 2,
  memoryMiB: 2048,
  hostNetDev: "eth0",
  kernel: "/vmlinux",
  rootfsPath: "",
};

Deno.test("runtime names become containerd's, and the shim's program follows", () => {
  const names = ["runc", "kata", "cloud-hypervisor", "firecracker", "io.containerd.wasmtime.v1"]
    .map((name) => planRuntime(select(name)).name);
  assert.deepEqual(names, [
    "io.containerd.runc.v2",
    "io.containerd.kata.v2",
    "io.containerd.kata.v2",
    "aws.firecracker",
    "io.containerd.wasmtime.v1",
  ]);
  assert.equal(shimProgram("hypercore.example"), "containerd-shim-hypercore-example");
});

Deno.test("unknown options, names and paths are refused", () => {
  assert.throws(
    () => planRuntime(select("runc", { binary: "/tmp/x" })),
    /unknown option "binary"; it has none/,
  );
  assert.throws(() => planRuntime(select("kata", { debug: "1" })), /unknown option "debug"; it knows config/);
  for (const name of ["/tmp/evil-shim", "io..x", "bogus", "a/b.c"]) {
    assert.throws(() => planRuntime(select(name)), /neither a known runtime/);
  }
  for (const config of ["/etc/shadow", "../../etc/shadow.toml", "/etc/kata-containers/../shadow.toml"]) {
    assert.throws(() => planRuntime(select("kata", { config })), /is not a \.toml in/);
  }
  assert.throws(() => planRuntime(select("a.b", { config_path: "/x" })), /go together/);
  assert.throws(() => planRuntime(select("runc", {}, MICRO_VM)), /for hypercore\.example only/);
});

Deno.test("the Go original's VM shim receives its spec as JSON", () => {
  const plan = planRuntime(select("hypercore.example", {}, MICRO_VM));
  assert.equal(plan.isVm, true);
  assert.deepEqual(plan.options, {
    kind: "json",
    typeUrl: "models.MicroVMSpec",
    value: {
      provider: "firecracker",
      kernel: "/vmlinux",
      vcpu: 2,
      memory_inmb: 2048,
      host_net_dev: "eth0",
      rootfs_path: "",
    },
  });
  const cases: [Partial<MicroVmSpec>, RegExp][] = [
    [{ provider: "toString" }, /provider "toString"/],
    [{ vcpu: 0 }, /vCPUs/],
    [{ vcpu: 65 }, /vCPUs/],
    [{ memoryMiB: 1023 }, /MiB/],
    [{ memoryMiB: 32_769 }, /MiB/],
    [{ kernel: "vmlinux" }, /absolute path/],
    [{ hostNetDev: "eth0;x" }, /network interface/],
  ];
  for (const [over, reason] of cases) {
    assert.throws(() => planRuntime(select("hypercore.example", {}, { ...MICRO_VM, ...over })), reason);
  }
});

Deno.test("gVisor uses the best platform of its build", () => {
  const platforms = parsePlatforms(
    "-platform string\n\tspecifies which platform to use: systrap (default), ptrace, kvm.",
  );
  assert.deepEqual(platforms, ["systrap", "ptrace", "kvm"]);
  const plan = (options: Record<string, string>, platforms: string[]) =>
    planGvisor(select("runsc", options), { hasShim: false, platforms });
  assert.equal(plan({}, platforms).platform, "systrap");
  assert.equal(plan({}, ["ptrace", "kvm"]).platform, "ptrace");
  assert.throws(() => plan({}, ["kvm"]), /names no platform/);
  assert.throws(() => plan({ platform: "systrap" }, ["ptrace"]), /no platform "systrap"; it has ptrace/);
  assert.throws(() => plan({ network: "bridge" }, ["ptrace"]), /network "bridge"/);
  assert.throws(() => plan({ rootless: "1" }, ["ptrace"]), /unknown option "rootless"/);
});

Deno.test("a missing requirement of a runtime is named before any change", async () => {
  const catalog = new RuntimeCatalog({ dir: "/nonexistent", searchPath: ["/nonexistent/bin"] });
  for (const name of ["runc", "crun", "kata", "firecracker", "io.containerd.wasmtime.v1", "runsc"]) {
    await assert.rejects(catalog.resolve(select(name)), (error: unknown) => {
      assert.ok(error instanceof RuntimeError && error.code === "precondition");
      assert.match(error.message, /program "\S+" is not in \/nonexistent\/bin/);
      return true;
    });
  }
});

Deno.test("a CPU without virtualization is detected by its flags", () => {
  assert.equal(hasVirtualization("flags\t\t: fpu vme svm\n"), true);
  assert.equal(hasVirtualization("flags\t\t: fpu vme\n"), false);
  assert.equal(hasVirtualization("Features\t: fp asimd\n"), true);
  assert.deepEqual(searchPath("/x:rel:/usr/bin").slice(0, 2), ["/x", "/usr/bin"]);
});

Deno.test("a shim reads its configuration only from the node's settings", () => {
  const plan = (path: string) => planRuntime(select("a.b", { type_url: "t", config_path: path }));
  plan("/etc/containerd/a.toml");
  for (const path of ["/srv/a.toml", "/etc/../srv/a.toml", "/etcetera/a.toml"]) {
    assert.throws(() => plan(path), /config_path .* is not below \/etc/, path);
  }
});
