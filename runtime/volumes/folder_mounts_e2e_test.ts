import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { writeTar } from "../../tests/support/tar.ts";
import { assertClean, EngineBench } from "../container/testing.ts";
import type { ContainerMount } from "../engine.ts";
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

Deno.test("a container gets only allowed folders, and leaves no privileges there", async (t) => {
  await using bench = await EngineBench.start();
  using calls = new MountCalls();
  const [allowed, outside] = ["allowed", "outside"].map((name) => `${bench.containerd.scratch}/${name}`);
  const source = `${allowed}/parent/folder`;
  for (const [dir, text] of [[source, "allowed"], [`${outside}/folder`, "outside"]]) {
    await Deno.mkdir(dir, { recursive: true });
    await Deno.writeTextFile(`${dir}/marker`, text);
  }
  bench.allowedMounts = [allowed, source, "/usr"];
  await bench.newAgent();
  const bind = (source: string, target: string, isReadOnly = true): ContainerMount => {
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
      await refused("spec", () => bench.engine.createStandby(spec));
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

  await t.step("mounts below a read-only folder are read-only, and stay on the node", async () => {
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

  await t.step("setuid files are possible only while the node mounts the folder nosuid", async () => {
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
      calls.mountCopy(allowed, {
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
