import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { writeTar } from "../../tests/support/tar.ts";
import { assertClean, EngineBench } from "../container/testing.ts";
import { Allowlist } from "../access/allowlist.ts";
import type { BindMount, VolumeMount } from "../contract/container_options.ts";
import type { ContainerSpec } from "../engine.ts";
import { openRoot } from "../trees/foreign_trees.ts";
import { MountCalls } from "../userns/mount_calls.ts";

/** Python program that tries each way to give a file a privilege, and prints those that work. */
const PRIVILEGES = `
import ctypes, os, stat, struct
os.chdir("/folder")
def call(*args):
    if ctypes.CDLL(None).syscall(*[ctypes.c_long(a) if type(a) is int else a for a in args]) < 0: raise OSError()
file, here = os.open("file", os.O_CREAT | os.O_RDWR, 0o755), os.open(".", os.O_RDONLY)
os.chmod("file", 0o1700); os.mkfifo("pipe"); os.remove("pipe")
acl = struct.pack("<I" + 3 * "HHi", 2, 1, 7, -1, 4, 5, -1, 32, 5, -1)
for name, way in dict(
    chmod=lambda: os.chmod("file", 0o4755),
    fchmod=lambda: os.fchmod(file, 0o2755),
    fchmodat=lambda: os.chmod("file", 0o4755, dir_fd=here),
    open=lambda: os.open("open", os.O_CREAT, 0o4755),
    tmpfile=lambda: os.open(".", os.O_TMPFILE | os.O_RDWR, 0o4755),
    openat2=lambda: call(437, here, b"openat2", struct.pack("3Q", os.O_CREAT, 0o4755, 0), 24),
    mknod=lambda: os.mknod("mknod", stat.S_IFREG | 0o4755),
    device=lambda: os.mknod("device", stat.S_IFCHR | 0o600, 0),
    setxattr=lambda: os.setxattr(file, "system.posix_acl_access", acl),
).items():
    try: way(); print(name, end=" ")
    except OSError: pass
`;

Deno.test("a container gets only allowed directories, and leaves no privileges there", async (t) => {
  await using bench = await EngineBench.start();
  const calls = new MountCalls();
  const [allowed, outside] = ["inside", "outside"].map((name) => `${bench.containerd.scratch}/${name}`);
  const source = `${allowed}/parent/folder`;
  for (const [dir, text] of [[source, "allowed"], [`${outside}/folder`, "outside"]]) {
    await Deno.mkdir(dir, { recursive: true });
    await Deno.writeTextFile(`${dir}/marker`, text);
  }
  bench.allowedMounts = [allowed, source, "/usr"];
  await bench.newAgent();
  const bind = (source: string, target: string, isReadOnly = true): BindMount => {
    return { type: "bind", source, target, isReadOnly };
  };
  const mounts = [bind(source, "/folder", false)];
  const run = async (id: string, ...args: string[]) => {
    await using session = await bench.engine.exec(id, { args });
    let text = "";
    for await (const { data } of session.output) text += new TextDecoder().decode(data);
    await session.exitCode;
    return text;
  };
  /** Replaces the source's parent by a link before a step of an operation, until disposal. */
  const linkAt = (name: string): Disposable => {
    bench.observe = (_operation, step) => {
      if (step !== name) return;
      Deno.renameSync(`${allowed}/parent`, `${allowed}/moved`);
      Deno.symlinkSync(outside, `${allowed}/parent`);
    };
    return {
      [Symbol.dispose]() {
        bench.observe = undefined;
        Deno.removeSync(`${allowed}/parent`);
        Deno.renameSync(`${allowed}/moved`, `${allowed}/parent`);
      },
    };
  };

  for (const hasHostUsers of [false, true]) {
    const users = hasHostUsers ? "without" : "with";
    await t.step(`a link never redirects a start, ${users} a user namespace`, async () => {
      const spec = bench.spec(bench.id(), { mounts, hasHostUsers }), { id } = spec;
      const restart = () => bench.engine.end(id, { graceMs: 0 }).then(() => bench.engine.restart(id));
      const create = () => bench.engine.create(spec);
      const refused = async (step: string, start: () => Promise<unknown>) => {
        using _link = linkAt(step);
        await assert.rejects(start(), /Cannot mount .* symbolic link/);
      };
      // The source is opened in the step `opening`, and the runtime mounts it in the step "task".
      for (const [start, opening] of [[create, "spec"], [restart, "container"]] as const) {
        await refused(opening, start);
        using _link = linkAt("task");
        await start();
        assert.equal(await run(id, "cat", "/folder/marker"), "allowed");
      }
      await bench.engine.remove(id, { graceMs: 0 });
    });
  }

  await t.step("mounts below a read-only directory are read-only, and stay on the node", async () => {
    await Deno.mkdir(`${source}/below`);
    using mounted = new DisposableStack();
    // As on a machine with systemd.
    calls.share(mounted.adopt(allowed, (path) => calls.unmount(path)));
    calls.bind(`${outside}/folder`, `${source}/below`);
    const id = bench.id();
    await bench.engine.create(bench.spec(id, { mounts: [...mounts, bind(source, "/copy")] }));
    const script = "touch /folder/below/new && cat /copy/below/marker && touch /copy/below/new";
    assert.match(await run(id, "sh", "-c", `exec 2>&1; ${script}`), /^outside.*Read-only/);
    await bench.engine.remove(id, { graceMs: 0 });
    assert.equal(await Deno.readTextFile(`${source}/below/marker`), "outside");
  });

  /** Starts a container that disposal removes. */
  const started = async (options: Partial<ContainerSpec>) => {
    const { id } = await bench.engine.create(bench.spec(bench.id(), options));
    return {
      id,
      sh: (script: string) => run(id, "sh", "-c", `exec 2>&1; ${script}`),
      [Symbol.asyncDispose]: () => bench.engine.remove(id, { graceMs: 0 }),
    };
  };
  const newVolume = async (name: string) => {
    await bench.volumes.put({ name, createdAtMs: 1, workload: "", target: "" });
    return (target: string, options: Partial<VolumeMount> = {}): VolumeMount => ({
      type: "volume",
      name,
      target,
      isReadOnly: false,
      ...options,
    });
  };

  await t.step("new directories, files, sockets and the kernel's files can be mounted", async () => {
    await Deno.writeTextFile(`${allowed}/file`, "1");
    using _socket = Deno.listen({ transport: "unix", path: `${allowed}/s` });
    const allowlist = new Allowlist({ dataDir: bench.containerd.scratch });
    await allowlist.add(["/:ro"]);
    await using box = await started({
      mounts: [
        { ...bind(`${allowed}/a/b`, "/new", false), createsSource: true },
        ...["file", "s"].map((name) => bind(`${allowed}/${name}`, `/${name}`, false)),
        ...["/sys", "/dev", "/proc/diskstats"].map((path) => bind(path, path)),
        bind(allowed, `/node${allowed}`),
        bind("/proc", "/node-proc"),
        bind("/dev/null", "/etc/hidden"),
        { type: "tmpfs", target: "/memory", isReadOnly: false, options: ["exec", "uid=7", "mode=0750"] },
      ],
    });
    await allowlist.remove(["/"]);
    const script =
      `printf 2 >>/file; chown 5 /file; stat -c %u:%a /new /memory; test -S /s && cat /etc/hidden /node${allowed}/file
      cp /bin/busybox /memory/echo; /memory/echo >/dev/null; test -d /node-proc/${Deno.pid} && touch /node${allowed}/file`;
    assert.match(await box.sh(script), /^0:755\n7:750\n12touch: .*Read-only file system\n$/);
    assert.equal((await Deno.stat(`${allowed}/file`)).uid, 5);
  });

  await t.step("with rslave a container keeps the mounts below its source, and gets later ones", async () => {
    using mounted = new DisposableStack();
    calls.share(mounted.adopt(allowed, (path) => calls.unmount(path)));
    for (const name of ["early", "late"]) await Deno.mkdir(`${source}/${name}`);
    calls.bind(`${outside}/folder`, `${source}/early`);
    await using box = await started({
      mounts: [{ ...bind(source, "/slave"), propagation: "rslave" }, ...mounts],
    });
    calls.bind(`${outside}/folder`, `${source}/late`);
    assert.equal(
      await box.sh("echo /*/early/marker /*/late/marker"),
      "/folder/early/marker /slave/early/marker /slave/late/marker\n",
    );
  });

  await t.step("an empty volume is filled while it is in use, and no link leads out of it", async () => {
    const at = await newVolume("filled");
    await using first = await started({
      idGroup: "app",
      mounts: [at("/etc", { isNoCopy: true, subpath: "a/b" }), at("/all"), at("/part", { subpath: "c" })],
    });
    assert.equal(
      await first.sh(`ls /part; test -e /etc/passwd && echo copied; ln -s ${outside} /all/link`),
      "",
    );
    await using second = await started({ idGroup: "app", mounts: [at("/etc", { subpath: "c" })] });
    assert.match(await first.sh("cat /part/passwd"), /^root:/);
    assert.equal(await first.sh("cat /proc/self/uid_map"), await second.sh("cat /proc/self/uid_map"));
    for (const subpath of ["link", "link/new"]) {
      await assert.rejects(started({ mounts: [at("/part", { subpath })] }), /symbolic link/);
    }
    assert.equal(existsSync(`${outside}/new`), false);
    await bench.engine.end(second.id, { graceMs: 0 });
    const copy = async () =>
      `${Buffer.concat(await Array.fromAsync(bench.engine.files.read(second.id, "/etc")))}`;
    await first.sh("echo written later >/part/new");
    assert.match(await copy(), /written later/);
    // With more padding than one usual record, `cp … - | tar -t` would end with a broken pipe.
    const small = Buffer.concat(await Array.fromAsync(bench.engine.files.read(second.id, "/etc/new")));
    assert.equal(small.length, 10_240);
    await first.sh("mv /all/c /all/d; mv /all/link /all/c");
    await assert.rejects(copy(), /symbolic link/);
    await assert.rejects(bench.engine.restart(second.id), /symbolic link/);
  });

  await t.step("copies and uploads to a directory keep groups and modes in a user namespace", async () => {
    const id = bench.id(), { files } = bench.engine;
    await bench.engine.create(bench.spec(id, { mounts }));
    const archive = writeTar({ sent: { dir: true, gid: 33 }, "sent/old": { content: "", mode: 0o640 } });
    await files.write(id, "/folder", { archive: ReadableStream.from([archive]) });
    for (const name of ["old", "new"]) {
      await files.put(id, `/folder/sent/${name}`, {
        sizeBytes: 1,
        data: ReadableStream.from([Uint8Array.of(0)]),
      });
    }
    assert.equal(
      await run(id, "sh", "-c", "cd /folder/sent; stat -c '%a %g' . old new"),
      "755 33\n640 0\n644 0\n",
    );
    await bench.engine.remove(id, { graceMs: 0 });
  });

  await t.step("setuid files are possible only while the node mounts the directory nosuid", async () => {
    const python = ["/usr", "/lib", "/lib64"].filter(existsSync).map((path) =>
      bind(Deno.realPathSync(path), path)
    );
    const id = bench.id();
    const copied = async () => {
      const archive = ReadableStream.from([writeTar({ copied: { content: "", mode: 0o6777 } })]);
      await bench.engine.files.write(id, "/folder", { archive });
      return (await Deno.stat(`${source}/copied`)).mode! & 0o7777;
    };
    const ways = "chmod fchmod fchmodat open tmpfile openat2 mknod device setxattr ";
    {
      using mounted = new DisposableStack();
      using source = openRoot(allowed);
      calls.mountCopy(source, {
        target: mounted.adopt(allowed, (path) => calls.unmount(path)),
        isReadOnly: false,
      });
      calls.disableSetuid(allowed);
      await bench.engine.create(bench.spec(id, { mounts: [...mounts, ...python], hasHostUsers: true }));
      assert.equal(await run(id, "/usr/bin/python3", "-IS", "-c", PRIVILEGES), ways);
      await bench.engine.end(id, { graceMs: 0 });
    }
    for (const name of ["file", "open", "openat2", "mknod", "device"]) await Deno.remove(`${source}/${name}`);
    await bench.engine.restart(id);
    assert.equal(await run(id, "/usr/bin/python3", "-IS", "-c", PRIVILEGES), "");
    assert.equal(await copied(), 0o777);

    bench.allowedMounts = ["/usr"];
    await bench.newAgent();
    await bench.engine.end(id, { graceMs: 0 });
    await assert.rejects(bench.engine.restart(id), /the node does not allow it/);
    await bench.engine.remove(id, { graceMs: 0 });
  });
  await assertClean(bench, "containers had folders");
});
