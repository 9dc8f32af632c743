import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { pack } from "tar-stream";
import { until } from "../../support/until.ts";
import { checkSingleFiles } from "../../../runtime/testing/single_file_contract.ts";
import { snapshotKey } from "../../../runtime/container/context.ts";
import { assertClean, EngineBench } from "../../../runtime/container/testing.ts";

/** Runs a shell script as root of a container; returns its output, or its errors if it fails. */
async function shell(bench: EngineBench, id: string, script: string): Promise<string> {
  await using session = await bench.engine.exec(id, { args: ["sh", "-c", `exec 2>&1; ${script}`] });
  let text = "";
  for await (const { data } of session.output) text += new TextDecoder().decode(data);
  await session.exitCode;
  return text;
}

/** Ends a container's process and restarts the container. */
async function restart(bench: EngineBench, id: string): Promise<number> {
  Deno.kill((await bench.engine.get(id)).pid, "SIGKILL");
  while ((await bench.engine.get(id)).status === "running") await new Promise((done) => setTimeout(done, 5));
  return (await bench.engine.restart(id)).pid;
}

/** Returns the host's id of a process's user. */
function hostUser(pid: number): number {
  return Number(/^Uid:\s+(\d+)/m.exec(Deno.readTextFileSync(`/proc/${pid}/status`))![1]);
}

Deno.test("root in a container is not root outside, and cannot use the host's files", async () => {
  await using bench = await EngineBench.start();
  bench.hostDir = `${bench.containerd.scratch}/host`;
  const source = `${bench.containerd.scratch}/shared`;
  for (const dir of [bench.hostDir, source]) await Deno.mkdir(dir);
  const mounts = [{ type: "bind", source, target: "/volume", isReadOnly: false } as const];
  await Deno.writeTextFile(`${bench.hostDir}/secret`, "of the host\n", { mode: 0o600 });
  const script = "cat /host/secret; echo changed >/host/secret; touch /host/new";

  const [trusted, one, other] = [bench.id(), bench.id(), bench.id()];
  const { pid } = await bench.engine.create(bench.spec(trusted, { hasHostUsers: true }));
  assert.equal(hostUser(pid), 0);
  assert.equal(await shell(bench, trusted, script), "of the host\n");
  assert.equal(Deno.readTextFileSync(`${bench.hostDir}/secret`), "changed\n");

  const users: number[] = [];
  for (const id of [one, other]) {
    users.push(hostUser((await bench.engine.create(bench.spec(id, { mounts }))).pid));
    assert.match(await shell(bench, id, "id"), /^uid=0\(root\) gid=0/);
    assert.match(await shell(bench, id, script), /^(.*(Permission|permission) denied\n){3}$/);
  }
  // A directory that they mount belongs to their root, and files in it have the same ids in both.
  await shell(
    bench,
    one,
    "echo shared >/volume/file; busybox chown 33:34 /volume/file; busybox chmod 600 /volume/file",
  );
  const { uid, gid } = Deno.statSync(`${source}/file`);
  assert.deepEqual([uid, gid], [33, 34]);
  assert.equal(await shell(bench, other, "cat /volume/file"), "shared\n");
  assert(users.every((user) => user >= 524_288) && users[0] !== users[1], String(users));
  assert.equal(Deno.readTextFileSync(`${bench.hostDir}/secret`), "changed\n");
  for (const id of [trusted, one, other]) await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "containers with and without user namespaces are removed");
});

/** Returns a tar archive of files by path. */
async function archiveOf(files: Record<string, string>): Promise<Uint8Array> {
  const archive = pack();
  for (const [name, text] of Object.entries(files)) {
    archive.entry({ name, uid: 33, gid: 34, mode: 0o640 }, text);
  }
  archive.finalize();
  return Buffer.concat(await Array.fromAsync(archive as AsyncIterable<Buffer>));
}

Deno.test("files that are copied into a tmpfs count as the container's memory", async () => {
  await using bench = await EngineBench.start();
  const { files } = bench.engine;
  const id = bench.id();
  const mounts = [{ type: "tmpfs", target: "/ram", isReadOnly: false }] as const;
  const { pid } = await bench.engine.create(bench.spec(id, { memoryBytes: 32 << 20, mounts }));
  const put = (path: string, mib: number) =>
    files.put(id, path, { sizeBytes: mib << 20, data: ReadableStream.from([new Uint8Array(mib << 20)]) });
  const archive = await archiveOf({ copied: "x".repeat(12 << 20) });
  await files.write(id, "/ram", { archive: ReadableStream.from([archive]) });
  await put("/ram/put", 12);
  await assert.rejects(put("/ram/more", 12), {
    code: "exhausted",
    message: /in memory, of which \d MiB/,
  });
  assert.equal(await shell(bench, id, "busybox ls -A /ram"), "copied\nput\n");
  await put("/tmp/on-disk", 40);
  assert.equal((await bench.engine.get(id)).pid, pid);

  // Uploads that stall do not keep the container's cgroup.
  async function* stalling() {
    yield archive.subarray(0, 20_480);
    await new Promise(() => {});
  }
  const uploads = [
    files.put(id, "/tmp/stalled", { sizeBytes: archive.length, data: stalling() }),
    files.write(id, "/tmp", { archive: stalling() }),
  ].map((upload) =>
    assert.rejects(upload, { code: "precondition", message: /the container has exited meanwhile$/ })
  );
  await until(
    "both have begun",
    async () => /upload.*copied/s.test(await shell(bench, id, "busybox ls -A /tmp")),
  );
  await bench.engine.remove(id, { graceMs: 0 });
  await Promise.all(uploads);
  await assertClean(bench, "the container is removed during uploads");
});

Deno.test("files are copied to and from a container, whatever links it makes meanwhile", async () => {
  await using bench = await EngineBench.start();
  const { files } = bench.engine;
  const secrets = `${bench.containerd.scratch}/secrets`;
  await Deno.mkdir(secrets, { mode: 0o777 });
  await Deno.chmod(secrets, 0o777);
  await Deno.writeTextFile(`${secrets}/file`, "of the host\n");
  const read = async (id: string, path: string) => {
    const chunks = await Array.fromAsync(files.read(id, path));
    return new TextDecoder().decode(Buffer.concat(chunks));
  };
  const write = async (id: string, path: string, content: Record<string, string>) => {
    const data = await archiveOf(content);
    await files.write(id, path, { archive: ReadableStream.from([data]) });
  };
  const source = await Deno.makeTempDir({ dir: bench.containerd.scratch });
  await Deno.writeTextFile(`${source}/config`, "mounted\n", { mode: 0o644 });
  const mounts = [
    { type: "bind", source, target: "/ro", isReadOnly: true },
    { type: "bind", source: `${source}/config`, target: "/etc/config", isReadOnly: true },
  ] as const;
  const get = async (id: string, path: string) =>
    String(Buffer.concat(await Array.fromAsync(files.get(id, path), ({ data }) => data)));
  const put = (id: string, path: string, sizeBytes = 1) =>
    files.put(id, path, { sizeBytes, data: ReadableStream.from([new Uint8Array(sizeBytes)]) });
  for (const hasHostUsers of [false, true]) {
    const id = bench.id();
    await bench.engine.create(bench.spec(id, { hasHostUsers, mounts }));
    await checkSingleFiles({
      files,
      id,
      shell: (script) => shell(bench, id, script),
      owner: "0:0",
      readOnly: "/ro",
    });
    await assert.rejects(put(id, "/etc/config"), { code: "precondition", message: /it is a mount point/ });
    for (const [path, name] of [["/etc", "config"], ["/", "etc/config"]]) {
      await assert.rejects(write(id, path, { [name]: "" }), {
        code: "precondition",
        message: /is a mount point/,
      });
    }
    assert.equal(await get(id, "/etc/config"), "mounted\n");
    await write(id, "/tmp", { "new/a": "hello\n" });
    assert.equal(
      await shell(bench, id, "cat /tmp/new/a; busybox stat -c %u:%g:%a /tmp/new/a"),
      "hello\n33:34:640\n",
    );
    assert.match(await read(id, "/tmp/new"), /^new\/\0.*new\/a\0.*hello/s);
    assert.deepEqual(
      await Promise.all(["/tmp/new", "/tmp/new/a", "/tmp/no"].map((path) => files.typeOf(id, path))),
      ["directory", "file", undefined],
    );
    await assert.rejects(read(id, "/tmp/no"), /Cannot read "\/tmp\/no" of workload ".+": it does not exist$/);
    await assert.rejects(write(id, "/tmp/new/a", { b: "" }), { code: "not-found" });

    const links = { root: "/", up: "../../../../../../..", magic: "/proc/1/root", out: secrets };
    for (const [name, to] of Object.entries(links)) {
      await shell(bench, id, `busybox ln -s ${to} /tmp/${name}`);
    }
    for (const path of ["/etc/passwd", "/tmp/root/etc/passwd", "/tmp/up/etc/passwd", "/../../etc/passwd"]) {
      assert.match(await read(id, path), /web:x:33/, path);
    }
    for (const path of ["/tmp/out/file", "/tmp/magic/etc/passwd"]) await assert.rejects(read(id, path));
    await assert.rejects(write(id, "/tmp", { "out/new": "" }), /Cannot write to/);
    await shell(bench, id, `busybox ln -s ${secrets}/file /tmp/file; busybox ln -s loop /tmp/loop`);
    assert.match(await get(id, "/tmp/up/etc/passwd"), /web:x:33/);
    for (const path of ["/tmp/file", "/tmp/out/file"]) {
      await assert.rejects(get(id, path), { code: "not-found" });
    }
    await assert.rejects(put(id, "/tmp/out/new"), { code: "not-found" });
    for (const path of ["/tmp/loop", "/tmp/root", "/tmp", "/dev/zero"]) {
      await assert.rejects(get(id, path), { code: "precondition" }, path);
      await assert.rejects(put(id, path), { code: "precondition" }, path);
    }

    const steps = ["mkdir d", "touch d/file", "rm -r d", "ln -s $0 d", "rm -r d"];
    const swap = `while :; do ${steps.map((step) => `busybox ${step}`).join("; ")}; done`;
    await using swapping = await bench.engine.exec(id, {
      args: ["sh", "-c", `busybox mkdir /tmp/race; cd /tmp/race; ${swap}`, secrets],
      endsGroup: true,
    });
    for (let i = 0; i < 40; i++) {
      const results = await Promise.allSettled([
        read(id, "/tmp/race"),
        read(id, "/tmp/race/d/file"),
        ...i % 4 === 0 ? [get(id, "/tmp/race/d/file"), put(id, "/tmp/race/d/put")] : [],
        write(id, "/tmp/race", { "d/new": "", [`d/${i}`]: "" }),
      ]);
      for (const result of results) assert.ok(!JSON.stringify(result).includes("of the host"));
    }
    assert.ok(swapping.pid > 0);
    assert.deepEqual([...Deno.readDirSync(secrets)].map(({ name }) => name), ["file"]);

    const { process } = await bench.client.tasks.get({ containerId: id });
    await shell(bench, id, "busybox rm /etc/group");
    Deno.kill(process!.pid, "SIGKILL");
    await bench.client.tasks.wait({ containerId: id });
    assert.match(await read(id, "/tmp/new"), /^new\/\0.*new\/a\0.*0000041[\0]0000042.*hello/s);
    assert.match(await read(id, "/tmp/up/etc/passwd"), /web:x:33/);
    for (const path of ["/tmp/out/file", "/tmp/magic/etc/passwd", "/etc/group"]) {
      await assert.rejects(read(id, path), { code: "not-found" });
    }
    await assert.rejects(write(id, "/tmp", { late: "" }), /it is not running/);
    assert.equal(await get(id, "/tmp/new/a"), "hello\n");
  }
});

Deno.test("files keep the container's ids on the disk, so it can restart without the namespace", async () => {
  await using bench = await EngineBench.start();
  const id = bench.id();
  await bench.engine.create(bench.spec(id));
  await shell(
    bench,
    id,
    "echo 1 >/tmp/root; echo 2 >/tmp/web; busybox chown 33:34 /tmp/web; echo >>/etc/passwd",
  );
  const { mounts } = await bench.client.snapshots.mounts({ snapshotter: "overlayfs", key: snapshotKey(id) });
  const upper = mounts[0].options.find((option) => option.startsWith("upperdir="))!.slice("upperdir=".length);
  const owners = ["tmp/root", "tmp/web", "etc/passwd"].map((path) => {
    const { uid, gid } = Deno.statSync(`${upper}/${path}`);
    return [uid, gid];
  });
  assert.deepEqual(owners, [[0, 0], [33, 34], [0, 0]]);

  const read = "cat /tmp/root /tmp/web; busybox stat -c %u:%g /tmp/root /tmp/web";
  for (const hasUserNamespaces of [true, false, true]) {
    bench.hasUserNamespaces = hasUserNamespaces;
    await bench.newAgent();
    assert.equal(hostUser(await restart(bench, id)) !== 0, hasUserNamespaces);
    assert.equal(await shell(bench, id, read), "1\n2\n0:0\n33:34\n");
  }
  await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "a container changed its user namespace");
});

Deno.test("a container that was killed with its agent during a restart keeps its mounts", async () => {
  await using bench = await EngineBench.start();
  const source = `${bench.containerd.scratch}/data`;
  await Deno.mkdir(source);
  const id = bench.id();
  const mounts = [{ type: "bind", source, target: "/data", isReadOnly: false } as const];
  await bench.engine.create(bench.spec(id, { mounts }));
  await shell(bench, id, "echo kept >/data/file");
  const stuck = Promise.withResolvers<void>();
  bench.observe = (_operation, step) => {
    if (step !== "task") return;
    stuck.resolve();
    return new Promise(() => {});
  };
  void restart(bench, id);
  await stuck.promise;
  bench.observe = undefined;
  await (await bench.newAgent()).collectGarbage();
  await bench.engine.restart(id);
  assert.equal(await shell(bench, id, "cat /data/file"), "kept\n");
  await bench.engine.remove(id, { graceMs: 0 });
  assert.equal(Deno.readTextFileSync(`${source}/file`), "kept\n");
  await assertClean(bench, "an agent was killed during a restart");
});

Deno.test("a process can open its standard output and error by name", async () => {
  await using bench = await EngineBench.start();
  const id = bench.id();
  const script = "echo to stdout >/proc/self/fd/1 && echo to stderr >/proc/self/fd/2";
  await bench.engine.create(bench.spec(id, { args: ["sh", "-c", `${script}; sleep 1000`] }));
  let log = "";
  for await (const { data: chunk } of bench.engine.logs(id, { follow: true })) {
    log += new TextDecoder().decode(chunk);
    if (log.split("\n").length > 2) break;
  }
  assert.deepEqual(log.trim().split("\n").sort(), ["to stderr", "to stdout"]);
  assert.equal(await shell(bench, id, script), "to stdout\nto stderr\n");
  await bench.engine.remove(id, { graceMs: 0 });
});

Deno.test("garbage collection unmounts the layers that a killed agent left mounted", async () => {
  await using bench = await EngineBench.start();
  const { tasks } = bench.client;
  const { create } = tasks;
  const stuck = Promise.withResolvers<void>();
  tasks.create = () => {
    stuck.resolve();
    return new Promise(() => {});
  };
  const id = bench.id();
  void bench.engine.create(bench.spec(id));
  await stuck.promise;
  tasks.create = create;
  const isMounted = () => Deno.readTextFileSync("/proc/self/mountinfo").includes(`/layers/${id}/`);
  assert(isMounted());
  await (await bench.newAgent()).collectGarbage();
  assert(!isMounted());
  for (const { id: lease } of (await bench.client.leases.list({})).leases) {
    await bench.client.leases.delete({ id: lease });
  }
  await assertClean(bench, "an agent was killed while a task was created");
});
