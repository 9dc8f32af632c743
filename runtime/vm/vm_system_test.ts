import assert from "node:assert/strict";
import { gzipSync } from "node:zlib";
import { searchPath } from "../catalog/mod.ts";
import { testSpec } from "../container/testing.ts";
import type { ContainerSpec } from "../engine.ts";
import { hostFilePaths } from "../oci/host_files.ts";
import { parseImageConfig } from "../oci/image_config.ts";
import { buildSpec, type RuntimeSpec } from "../oci/spec.ts";
import { DRIVERS, type Machine, TUN } from "./drivers.ts";
import { kvmProblem, tscKHz, VmHost } from "./host.ts";
import { MAX_KERNEL_BYTES } from "./kernel.ts";
import { chooseAccelerator, DEFAULT_VM_SETTINGS, parseVmSelection, vmMemory } from "./selection.ts";
import { guestSpec, virtualCpus, vmmSpec } from "./specs.ts";
import { MAX_REPORT_BYTES, VmState } from "./state.ts";
import { checkedVersion } from "./version.ts";

const MACHINE: Machine = {
  architecture: "x86_64",
  accelerator: "kvm",
  cpus: 2,
  memoryMiB: 192,
  maxOpenFiles: 20_000,
  address: "10.0.0.2",
  gateway: "10.0.0.1",
};

/** Returns the kernel's command line with KVM. */
const commandLine = (own: string) =>
  "console=ttyS0 loglevel=3 oops=panic panic=-1 cryptomgr.notests initcall_blacklist=tracer_init_tracefs,trace_eval_init," +
  `init_blk_tracer,ftrace_check_for_weak_functions,slab_sysfs_init,crypto_kdf108_init ${own} ` +
  "vm_address=10.0.0.2 vm_gateway=10.0.0.1 vm_control=169.254.0.2 vm_address6=fd3c:9a41:7be6::a00:2 vm_has_ipv6=0";

// Change the next two tests only after `make test-machine` has booted the VMM.
Deno.test("Cloud Hypervisor gets the command line that is known to boot", () => {
  assert.equal(
    DRIVERS["cloud-hypervisor"].launch(MACHINE).args.join(" "),
    `--kernel /kernel --initramfs /initramfs --cmdline ${
      commandLine("vm_bus=pci vm_root=virtiofs vm_open_files=20000 vm_cached_files=5000")
    } ` +
      "--cpus boot=2 --memory size=192M,shared=on --fs tag=share,socket=/run/virtiofs " +
      "--balloon size=0,free_page_reporting=on --net tap=tap0,mac=02:00:00:00:00:01 tap=tap1,mac=02:00:00:00:00:02 " +
      "--serial tty --console off",
  );
});

Deno.test("Firecracker gets the configuration that is known to boot", () => {
  assert.deepEqual(DRIVERS.firecracker.launch(MACHINE), {
    args: ["--no-api", "--config-file", "/state/vmm.json", "--level", "Error"],
    config: {
      "boot-source": {
        kernel_image_path: "/kernel",
        initrd_path: "/initramfs",
        boot_args: commandLine("reboot=k pci=off vm_bus=mmio vm_root=disk"),
      },
      "machine-config": { vcpu_count: 2, mem_size_mib: 192 },
      "drives": [{
        drive_id: "root",
        path_on_host: "/disk/root.ext4",
        is_root_device: false,
        is_read_only: false,
        cache_type: "Writeback",
      }],
      "balloon": { amount_mib: 0, deflate_on_oom: false, free_page_reporting: true },
      "network-interfaces": [
        { iface_id: "tap0", host_dev_name: "tap0", guest_mac: "02:00:00:00:00:01" },
        { iface_id: "tap1", host_dev_name: "tap1", guest_mac: "02:00:00:00:00:02" },
      ],
    },
  });
});

Deno.test("QEMU emulates only on request, with the clock of the node", () => {
  const line = (machine: Machine) => DRIVERS.qemu.launch(machine).args.join(" ");
  assert.doesNotMatch(line(MACHINE), /tcg|mitigations/);
  const clock = tscKHz("cpu MHz\t\t: 800.000\nbogomips\t: 5192.24\n");
  assert.match(
    line({ ...MACHINE, accelerator: "emulation", tscKHz: clock }),
    /-accel tcg.*tsc_early_khz=2596120 /,
  );
});

Deno.test("QEMU boots with qboot, whatever its default firmware is", () => {
  assert.match(DRIVERS.qemu.launch(MACHINE).args.join(" "), /-bios qboot\.rom /);
});

function specOf(options: Partial<ContainerSpec>): RuntimeSpec {
  return buildSpec(parseImageConfig("image", {}), testSpec("a", options), {
    architecture: "x86_64",
    cgroup: { mode: "v2", hasSwapAccounting: true },
    containerdNamespace: "test",
    user: { uid: 7, gid: 7, additionalGids: [] },
    netnsPath: "/netns",
    maxOpenFiles: 4096,
    pidsShare: 8192,
    hostFiles: hostFilePaths("/files"),
    kernel: "6.1",
  });
}

Deno.test("a container's privileges and settings reach its guest, and not its VMM", () => {
  const options = { architecture: "x86_64", rootDir: "/root", devices: [TUN], maxOpenFiles: 4096 } as const;
  const spec = specOf({
    env: ["LD_PRELOAD=/a"],
    sysctls: { "net.ipv4.ip_forward": "1" },
    security: { capabilities: ["CAP_SYS_MODULE"], seccomp: "unconfined", hasNewPrivileges: true },
  });
  const [vmm, guest] = [vmmSpec(spec, options), guestSpec(spec) as unknown as RuntimeSpec];
  assert.deepEqual(vmm, vmmSpec(specOf({}), options));
  assert.deepEqual([guest.process, guest.linux.sysctl], [spec.process, spec.linux.sysctl]);
  assert.deepEqual([guest, vmm].map(({ linux }) => linux.resources.memory.limit), [
    64 << 20,
    vmMemory(64 << 20).totalBytes,
  ]);
  const { source } = guest.mounts.find(({ destination }) => destination === "/etc/hosts")!;
  assert.equal(vmm.mounts.find(({ destination }) => destination === source)?.source, "/files/hosts");
});

Deno.test("a privileged guest's VMM gets nothing but a read-only disk", () => {
  const options = { architecture: "x86_64", rootDir: "/root", devices: [TUN], maxOpenFiles: 4096 } as const;
  const security = { capabilities: ["CAP_SYS_ADMIN"], hasUnconfinedPaths: true, isPrivileged: true };
  const spec = specOf({ security, sysctls: { "kernel.panic": "1" } });
  spec.linux.devices = [{ path: "/dev/sda", type: "b", major: 8, minor: 0, fileMode: 0o600, uid: 0, gid: 0 }];
  assert.deepEqual(vmmSpec(spec, options), vmmSpec(specOf({}), options));
  for (const [provider, driver] of Object.entries(DRIVERS)) {
    const launch = (isPrivileged: boolean) => JSON.stringify(driver.launch({ ...MACHINE, isPrivileged }));
    assert.doesNotMatch(launch(false), /modules/, provider);
    assert.match(launch(true), /\/modules[^ }]*(readonly=on|"is_read_only":true)/, provider);
  }
});

Deno.test("Firecracker gets the helper as its last disk, read-only, and the guest knows that disk's name", () => {
  for (const isPrivileged of [false, true]) {
    const { config } = DRIVERS.firecracker.launch({
      ...MACHINE,
      isPrivileged,
      helperDisk: "/share/mounts/7",
    });
    const { drives, "boot-source": boot } = config as {
      drives: object[];
      "boot-source": { boot_args: string };
    };
    const drive = {
      drive_id: "helper",
      path_on_host: "/share/mounts/7",
      is_root_device: false,
      is_read_only: true,
    };
    assert.deepEqual(drives.at(-1), drive);
    assert.ok(
      boot.boot_args.includes(`vm_helper=/share/mounts/7 vm_helper_disk=vd${"abc"[drives.length - 1]} `),
    );
  }
});

Deno.test("a guest that needs KVM is not emulated, even where that is allowed", () => {
  const node = { kvmProblem: "it is missing", canEmulate: true, allowsEmulation: true };
  const strict = parseVmSelection({ accelerator: "kvm" });
  assert.equal(chooseAccelerator(parseVmSelection({}), node), "emulation");
  assert.throws(() => chooseAccelerator(strict, node), /needs KVM .*, but it is missing; enable/);
  assert.equal(chooseAccelerator(strict, { ...node, kvmProblem: undefined }), "kvm");
});

Deno.test("a guest has enough CPUs for its limit, and no more than the node", () => {
  const cpus = (milliCpus: number, usesIdleCpus = false) =>
    virtualCpus(specOf({ milliCpus, usesIdleCpus }), 4);
  assert.deepEqual([cpus(100), cpus(2_500), cpus(9_000), cpus(100, true)], [1, 3, 4, 2]);
});

async function tempDir() {
  const path = await Deno.makeTempDir();
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

Deno.test("a guest's reports count only if they are short and well-formed", async () => {
  await using dir = await tempDir();
  const state = new VmState(dir.path);
  const usage = (text: string) => (Deno.writeTextFileSync(`${dir.path}/usage`, text), state.usage());
  assert.deepEqual(usage("10 2 0\nof an earlier one\n"), { memoryBytes: 10, pids: 2, oomKills: 0 });
  for (const text of ["", "10 2 0", "-1 2 0\n", "1e9 2 0\n", `${"9".repeat(20)} 2 0\n`]) {
    assert.equal(usage(text), undefined, text);
  }
  await Deno.writeTextFile(`${dir.path}/console`, `\x1b[1mbold\r\n${"x".repeat(MAX_REPORT_BYTES)}\n`);
  assert.deepEqual(state.console(), ["[1mbold"]);
});

Deno.test("a node names the package, kernel or device that it lacks", async () => {
  await using dir = await tempDir();
  const kernel = `${dir.path}/vmlinuz`;
  const host = (searchPath: string[]) =>
    new VmHost({ dataDir: dir.path, searchPath, settings: { ...DEFAULT_VM_SETTINGS, kernel } });
  await assert.rejects(
    host([]).resolve({ provider: "qemu" }),
    /install --vm` on the node \(package qemu-system-/,
  );
  await assert.rejects(
    host([]).resolve({ provider: "firecracker" }),
    /"firecracker" is missing; put it into/,
  );
  assert.ok(host([]).missingPackages().includes("dropbear-bin"));
  await assert.rejects(host(searchPath()).resolve({ provider: "qemu" }), /vmlinuz" does not exist; copy it/);
  assert.deepEqual([...Deno.readDirSync(dir.path)], []);
  await Deno.writeTextFile(kernel, "");
  if (await kvmProblem() === undefined) return;
  await assert.rejects(
    host(searchPath()).resolve({ provider: "qemu" }),
    /needs KVM, but .* with --vm-emulation/,
  );
  assert.deepEqual(await host(searchPath()).providers(), []);
});

/** Writes a program that prints a line, as a VMM does for `--version`. */
async function writeVmm(path: string, line: string): Promise<string> {
  await Deno.writeTextFile(path, `#!/bin/sh\necho '${line}'\n`, { mode: 0o755 });
  return path;
}

Deno.test("a Firecracker before 1.14 is rejected with its version and the remedy", async () => {
  await using dir = await tempDir();
  const host = new VmHost({ dataDir: dir.path, searchPath: [dir.path], settings: DEFAULT_VM_SETTINGS });
  const cases = {
    "v0.25.2": /Firecracker 0\.25 at ".*" is too old; put Firecracker 1\.14 or later into/,
    "v1.9.1": /Firecracker 1\.9 at/,
    "v1.13.1": /Firecracker 1\.13 at/,
    "v1.14.0": /"mkfs.ext4" is missing/,
    "v2.0.0-dev": /"mkfs.ext4" is missing/,
  };
  for (const [version, message] of Object.entries(cases)) {
    await writeVmm(`${dir.path}/firecracker`, `Firecracker ${version}`);
    await assert.rejects(host.check({ provider: "firecracker" }), { code: "precondition", message });
  }
});

Deno.test("Cloud Hypervisor gets a disk's image type only if its release has the option", async () => {
  await using dir = await tempDir();
  const cases = {
    "v49.0": false,
    "v50.0.0": false,
    "v50.1": true,
    "v53.0-7-g0a1b2c": true,
    "nightly": false,
  };
  for (const [version, hasType] of Object.entries(cases)) {
    const program = await writeVmm(`${dir.path}/cloud-hypervisor`, `cloud-hypervisor ${version}`);
    const vmmVersion = await checkedVersion("cloud-hypervisor", program);
    const { args } = DRIVERS["cloud-hypervisor"].launch({ ...MACHINE, isPrivileged: true, vmmVersion });
    const disk = args[args.indexOf("--disk") + 1];
    assert.equal(disk, `path=/modules,readonly=on${hasType ? ",image_type=raw" : ""}`, version);
  }
});

Deno.test("boot files are built again if a source has changed, and only from a kernel", async () => {
  await using dir = await tempDir();
  const [kernel, crun] = [`${dir.path}/vmlinuz`, `${dir.path}/crun`];
  const settings = { ...DEFAULT_VM_SETTINGS, kernel };
  const host = new VmHost({ dataDir: dir.path, searchPath: searchPath(dir.path), settings });
  const built = async () => (await Deno.stat((await host.prepareGuest()).initramfs)).ino;
  await Deno.writeFile(kernel, gzipSync("\x7fELF Linux version 6.1.0-test (builder)"));
  await Deno.copyFile("/bin/true", crun);
  const first = await built();
  assert.deepEqual([(await host.prepareGuest()).release, await built()], ["6.1.0-test", first]);
  await Deno.copyFile("/bin/ls", crun);
  assert.notEqual(await built(), first);
  await Deno.truncate(kernel, MAX_KERNEL_BYTES + 1);
  await assert.rejects(host.prepareGuest(), /is not a Linux kernel/);
});
