import assert from "node:assert/strict";
import { RuntimeError } from "../lib/errors.ts";
import { hasVirtualization, VmHost } from "../vm/host.ts";
import { DEFAULT_VM_SETTINGS } from "../vm/selection.ts";
import { RuntimeCatalog, searchPath } from "./mod.ts";
import { parsePlatforms, planGvisor, planRuntime, shimProgram } from "./plans.ts";

const select = (name: string, options: Record<string, string> = {}) => ({ name, options });

Deno.test("runtime names become containerd's, and the shim's program follows", () => {
  const names = ["runc", "io.containerd.wasmtime.v1"].map((name) => planRuntime(select(name)).name);
  assert.deepEqual(names, ["io.containerd.runc.v2", "io.containerd.wasmtime.v1"]);
  assert.equal(shimProgram(names[1]), "containerd-shim-wasmtime-v1");
});

Deno.test("unknown options, names and paths are refused", () => {
  assert.throws(
    () => planRuntime(select("runc", { binary: "/tmp/x" })),
    /unknown option "binary"; this runtime takes no options/,
  );
  for (const name of ["/tmp/evil-shim", "io..x", "bogus", "a/b.c"]) {
    assert.throws(() => planRuntime(select(name)), /neither a known runtime/);
  }
  assert.throws(() => planRuntime(select("a.b", { config_path: "/x" })), /must be given together/);
  assert.throws(() => planRuntime(select("firecracker")), /use --provider firecracker/);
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
  assert.throws(() => plan({}, ["kvm"]), /neither systrap nor ptrace/);
  assert.throws(() => plan({ platform: "systrap" }, ["ptrace"]), /no platform "systrap"; it has ptrace/);
  assert.throws(() => plan({ network: "bridge" }, ["ptrace"]), /network "bridge"/);
  assert.throws(() => plan({ rootless: "1" }, ["ptrace"]), /unknown option "rootless"/);
});

Deno.test("a missing requirement of a runtime is named before any change", async () => {
  const vmHost = new VmHost({ dataDir: "/nonexistent", searchPath: [], settings: DEFAULT_VM_SETTINGS });
  const catalog = new RuntimeCatalog({ dir: "/nonexistent", searchPath: ["/nonexistent/bin"], vmHost });
  for (const name of ["runc", "crun", "io.containerd.wasmtime.v1", "runsc"]) {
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
