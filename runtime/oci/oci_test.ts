import assert from "node:assert/strict";
import type { OciOptions } from "../contract/oci_options.ts";
import { CONTAINER_CAPABILITIES } from "./capabilities.ts";
import { cgroupMode, requireMemoryCgroup, unifiedSwapAccounting } from "./cgroup.ts";
import { hostsFile } from "./host_files.ts";
import { inUserNamespace } from "../userns/oci_spec.ts";
import {
  buildSpec,
  MAX_ARGUMENT_BYTES,
  MIN_MEMORY_BYTES,
  openFilesLimit,
  renewedResources,
  type RuntimeSpec,
  type SpecContext,
} from "./spec.ts";
import { parseImageConfig } from "./image_config.ts";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { LayerFiles } from "./layer_files.ts";
import { MAX_FILE_BYTES, readLayeredFile } from "./layered_fs.ts";
import { snapshotLayers } from "./rootfs.ts";
import { type Architecture, defaultSeccomp } from "./seccomp.ts";
import { parseSeccompProfile, seccompFilter } from "./seccomp_profile.ts";
import { resolveUser } from "./user.ts";

const IMAGE = parseImageConfig("test", {
  Entrypoint: ["/start"],
  Cmd: ["--serve"],
  Env: ["A=image", "B=image", "PATH=/opt/bin"],
  WorkingDir: "/srv",
});

const REQUEST: OciOptions = {
  id: "c1",
  milliCpus: 1500,
  memoryBytes: 512 << 20,
  pidsLimit: 512,
  env: ["B=mine"],
  args: [],
  tty: false,
  hostname: "guest",
};

const CONTEXT: SpecContext = {
  architecture: "x86_64",
  cgroup: { mode: "hybrid", hasSwapAccounting: true },
  containerdNamespace: "ns",
  user: { uid: 0, gid: 0, additionalGids: [0] },
  netnsPath: "/run/netns/hc-c1",
  maxOpenFiles: 4096,
  pidsShare: 8192,
  kernel: "6.1.0-9-amd64",
  hostFiles: { resolvConf: "/d/resolv.conf", hosts: "/d/hosts", hostname: "/d/hostname" },
};

Deno.test("reserved memory does not count when the kernel chooses what to kill", () => {
  const score = (minOomScoreAdj: number) =>
    buildSpec(IMAGE, { ...REQUEST, reservedMemoryShare: 0.6 }, { ...CONTEXT, minOomScoreAdj }).process
      .oomScoreAdj;
  assert.deepEqual([score(-899), score(0)], [-500, 0]);
});

Deno.test("a container with Docker's socket has its id in its mount table", () => {
  const sourceOf = (mounts: OciOptions["mounts"]) =>
    buildSpec(IMAGE, { ...REQUEST, mounts }, CONTEXT).mounts.find(({ type }) => type === "devpts")!.source;
  assert.equal(sourceOf([{ type: "docker-socket", dockerId: "0a1b" }]), "containers/0a1b/pts");
  assert.equal(sourceOf([{ type: "volume" }]), "devpts");
});

Deno.test("a spec combines image, workload and machine", () => {
  const spec = buildSpec(IMAGE, REQUEST, CONTEXT);
  assert.deepEqual(spec.process.args, ["/start", "--serve"]);
  assert.deepEqual(spec.process.env, ["PATH=/opt/bin", "HOSTNAME=guest", "A=image", "B=mine"]);
  assert.equal(spec.process.cwd, "/srv");
  assert.equal(spec.process.noNewPrivileges, true);
  assert.equal(spec.process.oomScoreAdj, 100);
  assert.deepEqual(spec.process.rlimits, [{ type: "RLIMIT_NOFILE", soft: 1024, hard: 4096 }]);
  assert.deepEqual(spec.linux.resources.cpu, { shares: 1536, quota: 150_000, period: 100_000 });
  const free = buildSpec(IMAGE, { ...REQUEST, usesIdleCpus: true }, CONTEXT);
  assert.equal(free.linux.resources.cpu.quota, -1);
  assert.deepEqual(spec.linux.resources.memory, { limit: 512 << 20, swap: 512 << 20 });
  assert.deepEqual(spec.linux.resources.pids, { limit: 512 });
  assert.deepEqual(spec.linux.resources.devices[0], { allow: false, access: "rwm" });
  assert.equal(spec.linux.cgroupsPath, "/ns/c1");
  assert.deepEqual(spec.linux.namespaces.at(-1), { type: "network", path: "/run/netns/hc-c1" });
});

Deno.test("a spec has the limits of open files and disk rate, and the AppArmor profile", () => {
  const disk = { major: 8, minor: 0 };
  const request = { ...REQUEST, openFilesLimit: 2000, diskBytesPerSecond: 1 << 20 };
  const { process, linux } = buildSpec(IMAGE, request, { ...CONTEXT, disks: [disk], appArmorProfile: "p" });
  assert.deepEqual(process.rlimits, [{ type: "RLIMIT_NOFILE", soft: 2000, hard: 2000 }]);
  assert.equal(process.apparmorProfile, "p");
  const device = { ...disk, rate: 1 << 20 };
  assert.deepEqual(linux.resources.blockIO, {
    throttleReadBpsDevice: [device],
    throttleWriteBpsDevice: [device],
  });
  assert.equal("apparmorProfile" in buildSpec(IMAGE, REQUEST, CONTEXT).process, false);
});

Deno.test("a spec depends on cgroup version, swap accounting and terminal", () => {
  const cgroup = { mode: "v2", hasSwapAccounting: false } as const;
  const spec = buildSpec(IMAGE, { ...REQUEST, tty: true, args: ["x"] }, { ...CONTEXT, cgroup });
  assert.deepEqual(spec.linux.namespaces.at(-1), { type: "cgroup" });
  assert.equal("swap" in spec.linux.resources.memory, false);
  assert.deepEqual(spec.linux.resources.unified, { "cpu.weight": "59" });
  assert.deepEqual(spec.process.args, ["/start", "x"]);
  assert.ok(spec.process.env.includes("TERM=xterm"));
});

Deno.test("limits apply to the right disk after a reboot, and with another cgroup version", () => {
  const request = { ...REQUEST, diskBytesPerSecond: 1 << 20 };
  const v2 = { mode: "v2", hasSwapAccounting: true } as const;
  const before = buildSpec(IMAGE, request, { ...CONTEXT, disks: [{ major: 8, minor: 0 }] }).linux.resources;
  const disks = [{ major: 7, minor: 1 }, { major: 8, minor: 16 }];
  const after = buildSpec(IMAGE, request, { ...CONTEXT, disks, cgroup: v2 }).linux.resources;
  assert.deepEqual(renewedResources(before, { cgroup: v2, disks }), after);
  assert.equal(renewedResources(after, { cgroup: CONTEXT.cgroup, disks }).unified, undefined);
});

Deno.test("invalid requests are rejected with the reason", () => {
  const cases: [Partial<OciOptions>, RegExp][] = [
    [{ id: "../x" }, /not a plain name/],
    [{ milliCpus: 0 }, /valid CPU limit/],
    [{ milliCpus: NaN }, /valid CPU limit/],
    [{ memoryBytes: MIN_MEMORY_BYTES - 1 }, /below the minimum/],
    [{ pidsLimit: -1 }, /valid process limit/],
    [{ openFilesLimit: 4097 }, /4097 open files exceeds the agent's own limit of 4096/],
    [{ hostname: "a b" }, /not a host name/],
    [{ env: ["NOVALUE"] }, /not KEY=value/],
    [{ env: ["=x"] }, /not KEY=value/],
    [{ args: ["a\0b"] }, /NUL/],
    [{ args: ["x".repeat(MAX_ARGUMENT_BYTES)] }, /over 1048576 bytes/],
  ];
  for (const [over, reason] of cases) {
    assert.throws(() => buildSpec(IMAGE, { ...REQUEST, ...over }, CONTEXT), reason);
  }
  assert.throws(() => buildSpec(parseImageConfig("x", {}), REQUEST, CONTEXT), /no command/);
});

Deno.test("a spec for a user namespace maps its ids, and can be converted back", () => {
  const spec = { ...buildSpec(IMAGE, REQUEST, CONTEXT) };
  const inside = inUserNamespace(spec, { path: "/ns", firstHostId: 700_000 }) as unknown as RuntimeSpec;
  const map = [{ containerID: 0, hostID: 700_000, size: 65_536 }];
  assert.deepEqual(inside.linux, {
    ...spec.linux,
    namespaces: [...spec.linux.namespaces, { type: "user", path: "/ns" }],
    uidMappings: map,
    gidMappings: map,
    sysctl: { ...spec.linux.sysctl, "net.ipv4.ping_group_range": "0 65535" },
  });
  const outside = inUserNamespace({ ...inside }, undefined) as unknown as RuntimeSpec;
  assert.deepEqual(outside.linux, { ...spec.linux, sysctl: inside.linux.sysctl });
  const stranger = { ...spec, process: { user: { uid: 65_536, gid: 0 } } };
  assert.throws(() => inUserNamespace(stranger, { firstHostId: 700_000 }), /id 65536.*--userns host/);
});

Deno.test("the error for an invalid environment entry does not reveal its value", () => {
  assert.throws(
    () => buildSpec(IMAGE, { ...REQUEST, env: ["=secret"] }, CONTEXT),
    (error: Error) => !error.message.includes("secret"),
  );
});

Deno.test("invalid image configurations are rejected by field", () => {
  assert.throws(() => parseImageConfig("img", { Env: "A=b" }), /image "img": Env is not a list of strings/);
  assert.throws(() => parseImageConfig("img", { Cmd: ["a", 1] }), /Cmd/);
  assert.throws(() => parseImageConfig("img", { User: 5 }), /User/);
  assert.throws(() => parseImageConfig("img", []), /not a JSON object/);
  assert.deepEqual(parseImageConfig("img", { Env: null }).env, []);
  assert.deepEqual(parseImageConfig("img", { Entrypoint: [""] }).entrypoint, []);
  assert.deepEqual(parseImageConfig("img", { Entrypoint: ["", "a"] }).entrypoint, ["", "a"]);
});

const USERS = {
  passwd: "root:x:0:0:root:/root:/bin/sh\napp:x:1000:50::/home/app:\nbad line\n:x:1:1\n",
  group: "root:x:0:\nstaff:x:50:app\nextra:x:60:root,app\nwheel:x:10:root\n",
};

Deno.test("users are resolved by name and number, with their groups", () => {
  assert.deepEqual(resolveUser("", USERS), { uid: 0, gid: 0, additionalGids: [0, 60, 10] });
  assert.deepEqual(resolveUser("app", USERS), {
    uid: 1000,
    gid: 50,
    additionalGids: [50, 60],
  });
  assert.deepEqual(resolveUser("1000", USERS), resolveUser("app", USERS));
  assert.deepEqual(resolveUser("app:", USERS), resolveUser("app", USERS));
  assert.deepEqual(resolveUser(":wheel", USERS), { uid: 0, gid: 10, additionalGids: [10] });
  assert.deepEqual(resolveUser("app:wheel", USERS).additionalGids, [10]);
  assert.deepEqual(resolveUser("77:88", { passwd: "", group: "" }), {
    uid: 77,
    gid: 88,
    additionalGids: [88],
  });
  assert.throws(() => resolveUser("nobody", USERS), /no user "nobody"/);
  assert.throws(() => resolveUser("app:none", USERS), /no group "none"/);
  for (const text of ["a:b:c", "4294967295", "-1"]) {
    assert.throws(() => resolveUser(text, USERS), /Cannot use user/);
  }
});

Deno.test("the seccomp profile denies dangerous calls, namespaces and clone3", () => {
  for (const architecture of ["x86_64", "aarch64"] as Architecture[]) {
    const options = { architecture, capabilities: CONTAINER_CAPABILITIES };
    const profile = defaultSeccomp({ ...options, hasAppArmor: false });
    assert.equal(profile.defaultAction, "SCMP_ACT_ERRNO");
    const plain = new Set(
      profile.syscalls.filter((rule) => !rule.args && rule.action === "SCMP_ACT_ALLOW")
        .flatMap((rule) => rule.names),
    );
    const refused =
      "mount umount2 unshare setns keyctl add_key request_key bpf perf_event_open kexec_load reboot " +
      "init_module clone clone3 socket socketcall io_uring_setup userfaultfd open_by_handle_at pivot_root swapon settimeofday";
    for (const name of refused.split(" ")) assert.equal(plain.has(name), false, name);
    for (const name of ["execve", "openat2", "epoll_wait", "futex", "chroot"]) {
      assert.ok(plain.has(name), name);
    }
    assert.deepEqual(profile.syscalls.at(-1), { names: ["clone3"], action: "SCMP_ACT_ERRNO", errnoRet: 38 });
    const families = profile.syscalls.filter((rule) => rule.names.includes("socket"));
    assert.deepEqual(families.map((rule) => rule.args?.[0].value), [1, 2, 10, 16]);
    const confined = defaultSeccomp({ ...options, hasAppArmor: true });
    assert.deepEqual(confined.syscalls[0], { names: ["socketcall"], action: "SCMP_ACT_ALLOW" });
    assert.deepEqual(profile.syscalls[0], { names: ["socketcall"], action: "SCMP_ACT_ERRNO", errnoRet: 38 });
  }
});

Deno.test("a seccomp profile in Docker's format is evaluated for machine and capabilities", () => {
  const allow = { action: "SCMP_ACT_ALLOW" };
  const profile = parseSeccompProfile(JSON.stringify({
    defaultAction: "SCMP_ACT_ERRNO",
    archMap: [{ architecture: "SCMP_ARCH_X86_64", subArchitectures: ["SCMP_ARCH_X86"] }],
    syscalls: [
      { ...allow, names: ["read", "write"], args: [] },
      { ...allow, name: "bpf", includes: { caps: ["CAP_BPF"] } },
      { ...allow, name: "chroot", includes: { caps: ["CAP_SYS_CHROOT"], arches: ["amd64"] } },
      { ...allow, name: "clone", excludes: { caps: ["CAP_SYS_CHROOT"] } },
      { ...allow, name: "ptrace", includes: { minKernel: "4.8" } },
      { ...allow, name: "futex", includes: { minKernel: "6.10" } },
    ],
  }));
  const machine = {
    architecture: "x86_64",
    capabilities: CONTAINER_CAPABILITIES,
    kernel: "6.1.0-9-amd64",
  } as const;
  const { architectures, syscalls } = seccompFilter(profile, machine);
  assert.deepEqual(architectures, ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"]);
  assert.deepEqual(syscalls.map(({ names }) => names.join()), ["read,write", "chroot", "ptrace"]);
});

Deno.test("the cgroup mode is read from mountinfo", () => {
  const v2 = "41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
  const v1 = "35 31 0:32 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
  assert.equal(cgroupMode(""), undefined);
  assert.deepEqual(cgroupMode(v1), { mode: "v1", memoryRoot: "/sys/fs/cgroup/memory" });
  assert.deepEqual(cgroupMode(v1 + v2), { mode: "hybrid", memoryRoot: "/sys/fs/cgroup/memory" });
  assert.deepEqual(cgroupMode(v2), { mode: "v2", memoryRoot: "/sys/fs/cgroup/unified" });
});

Deno.test("swap is limited if the kernel supports it", async () => {
  const root = await Deno.makeTempDir();
  const counts = (kernel: boolean) => unifiedSwapAccounting(root, () => Promise.resolve(kernel));
  try {
    await Deno.mkdir(`${root}/init.scope`);
    assert.deepEqual([await counts(true), await counts(false)], [true, false]);
    await Deno.mkdir(`${root}/system.slice`);
    await Deno.writeTextFile(`${root}/system.slice/memory.max`, "max\n");
    assert.deepEqual([await counts(true), await counts(false)], [false, false]);
    await Deno.writeTextFile(`${root}/system.slice/memory.swap.max`, "max\n");
    assert.deepEqual([await counts(true), await counts(false)], [true, true]);
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});

Deno.test("the hosts file and the limit of open files are set", () => {
  assert.match(hostsFile({ hostname: "web.lan", address: "10.0.0.2" }), /^10\.0\.0\.2\tweb\.lan web$/m);
  assert.equal(
    openFilesLimit("Max open files            20000                30000                files"),
    30_000,
  );
  assert.equal(
    openFilesLimit("Max open files            1024                 unlimited            files"),
    1_048_576,
  );
});

Deno.test("snapshot mounts are converted to layers, topmost first", () => {
  const options = ["workdir=/w", "upperdir=/u", "lowerdir=/2:/1"];
  assert.deepEqual(snapshotLayers([{ type: "overlay", source: "overlay", options }]), ["/u", "/2", "/1"]);
  assert.deepEqual(snapshotLayers([{ type: "bind", source: "/s", options: ["rbind", "rw"] }]), ["/s"]);
  assert.equal(snapshotLayers([{ type: "ext4", source: "/dev/dm-1", options: [] }]), undefined);
});

Deno.test("layered files are read as by overlayfs, and links never leave the root", async () => {
  const top = await Deno.makeTempDir({ prefix: "hc-layers-" });
  try {
    const [upper, lower] = [`${top}/upper`, `${top}/lower`];
    await Deno.writeTextFile(`${top}/secret`, "host secret");
    for (const dir of ["etc", "opaque", "a/b"]) {
      await Deno.mkdir(`${lower}/${dir}`, { recursive: true });
      await Deno.mkdir(`${upper}/${dir}`, { recursive: true });
    }
    await Deno.writeTextFile(`${lower}/etc/both`, "lower");
    await Deno.writeTextFile(`${upper}/etc/both`, "upper");
    await Deno.writeTextFile(`${lower}/etc/low`, "low");
    await Deno.writeTextFile(`${lower}/opaque/file`, "hidden");
    await Deno.writeTextFile(`${lower}/etc/gone`, "gone");
    await new Deno.Command("mknod", { args: [`${upper}/etc/gone`, "c", "0", "0"] }).output();
    await Deno.writeTextFile(`${lower}/etc/big`, "x".repeat(MAX_FILE_BYTES + 1));
    await Deno.symlink(`${top}/secret`, `${upper}/etc/absolute`);
    await Deno.symlink("../../../../../../secret", `${upper}/etc/climb`);
    await Deno.symlink("/proc/self/root/etc/passwd", `${upper}/etc/magic`);
    await Deno.symlink("/etc/low", `${upper}/a/b/inside`);
    await Deno.symlink("loop", `${upper}/etc/loop`);
    await new Deno.Command("mkfifo", { args: [`${upper}/etc/fifo`] }).output();
    const files = new LayerFiles();
    const isOpaque = (dir: ForeignFile) => Deno.readLinkSync(dir.path) === `${upper}/opaque`;
    const access = {
      isOpaque,
      find: (layer: string, path: string) => files.find(layer, path),
    };
    const read = (path: string) => readLayeredFile([upper, lower], path, access);
    assert.equal(await read("/etc/both"), "upper");
    assert.equal(await read("/etc/low"), "low");
    assert.equal(await read("/a/b/inside"), "low");
    assert.equal(await read("/a/b/../../etc/low"), "low");
    for (const path of ["gone", "absolute", "climb", "magic", "none", "low/x", "fifo"]) {
      assert.equal(await read(`/etc/${path}`), undefined, path);
    }
    assert.equal(await read("/opaque/file"), undefined);
    assert.equal(await read("/etc"), undefined);
    await assert.rejects(read("/etc/loop"), /too many symbolic links/);
    await assert.rejects(read("/etc/big"), /over 1048576/);
    // Simulates a running container that replaces a directory by a symbolic link after the directory was
    // checked.
    await Deno.symlink(top, `${upper}/out`);
    assert.throws(() => files.find(upper, "out/secret"), /Cannot open/);
  } finally {
    await Deno.remove(top, { recursive: true });
  }
});

Deno.test("a kernel without the memory cgroup is told how to enable it", async () => {
  await using stack = new AsyncDisposableStack();
  const root = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const v1 = (name: string) => `31 23 0:27 / /sys/fs/cgroup/${name} rw - cgroup cgroup rw,${name}\n`;
  const v2 = `30 23 0:26 / ${root} rw - cgroup2 cgroup2 rw\n`;
  const refuses = (mounts: string) =>
    assert.rejects(requireMemoryCgroup(mounts, root), /add cgroup_enable=memory .*cmdline\.txt/);
  for (const mounts of ["", v1("cpu"), v1("cpu") + v2]) await refuses(mounts);
  await requireMemoryCgroup(v1("memory"), root);
  await Deno.writeTextFile(`${root}/cgroup.controllers`, "cpuset cpu io pids\n");
  await refuses(v2);
  await Deno.writeTextFile(`${root}/cgroup.controllers`, "cpuset cpu io memory pids\n");
  for (const mounts of [v2, v2 + v1("net_cls")]) await requireMemoryCgroup(mounts, root);
});
