import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { EngineBench } from "../container/testing.ts";
import type { ContainerMount } from "../engine.ts";
import { openRoot } from "../trees/foreign_trees.ts";
import { LayerFiles } from "../oci/layer_files.ts";
import { seedIfEmpty, seedVolume } from "./seed.ts";

async function shell(bench: EngineBench, id: string, script: string): Promise<string> {
  await using session = await bench.engine.exec(id, { args: ["sh", "-c", `exec 2>&1; ${script}`] });
  let text = "";
  for await (const { data } of session.output) text += new TextDecoder().decode(data);
  await session.exitCode;
  return text;
}

Deno.test("volumes keep the container's ids and outlive it", async () => {
  await using bench = await EngineBench.start();
  const volume = (name: string, target: string, isReadOnly = false): ContainerMount => {
    return { type: "volume", name, target, isReadOnly };
  };
  const host = await Deno.realPath(await Deno.makeTempDir({ dir: bench.containerd.scratch }));
  await Deno.writeTextFile(`${host}/config`, "of the host\n", { mode: 0o600 });
  const mounts: ContainerMount[] = [
    // /bin exists in the image, /data does not.
    // Nothing would run if the new volume did not get the files of the image.
    volume("programs", "/bin"),
    volume("data", "/data"),
    volume("data", "/srv/copy", true),
    volume("data", "/srv/data"),
    { type: "bind", source: host, target: "/host", isReadOnly: true },
    { type: "tmpfs", target: "/scratch", sizeBytes: 1 << 20, isReadOnly: false },
  ];
  await assert.rejects(bench.engine.create(bench.spec(bench.id(), { mounts })), { code: "not-found" });
  for (const name of ["programs", "data"]) {
    await bench.volumes.put({ name, createdAtMs: 1, workload: "", target: "" });
  }
  const first = bench.id();
  await bench.engine.create(bench.spec(first, { mounts }));
  const write = "echo 1 >/data/root; echo 2 >/data/web; cat /host/config";
  assert.equal(await shell(bench, first, write), "of the host\n");
  assert.match(await shell(bench, first, "echo >/host/config"), /[Rr]ead-only/);
  assert.match(await shell(bench, first, "cat /srv/copy/web; echo >/srv/copy/web"), /^2\n.*[Rr]ead-only/);
  assert.match(
    await shell(bench, first, "busybox dd if=/dev/zero of=/scratch/big bs=1M count=2"),
    /No space/,
  );
  const data = bench.volumes.dataPath("data");
  const { uid, gid } = await Deno.stat(`${data}/root`);
  assert.deepEqual([uid, gid], [0, 0]);
  await Deno.chown(`${data}/web`, 33, 34);
  const used = await bench.engine.diskUsage(first);
  await shell(
    bench,
    first,
    "for file in /data/big /big; do busybox dd if=/dev/zero of=$file bs=1M count=2; done",
  );
  const after = await bench.engine.diskUsage(first);
  for (const place of ["layer", "volumes"] as const) {
    const added = [
      (after[place].bytes - used[place].bytes) / 2 ** 20,
      after[place].inodes - used[place].inodes,
    ];
    assert.deepEqual(added.map(Math.round), [2, 1], place);
  }
  // A mirrored volume without its mount has no size, rather than that of the bare directory.
  await bench.volumes.mark("data", "mirrored", true);
  await assert.rejects(bench.engine.diskUsage(first), /volume "data": it is not mounted/);
  await bench.volumes.mark("data", "mirrored", false);
  await bench.engine.remove(first, { graceMs: 0 });
  const next = bench.id();
  await bench.engine.create(bench.spec(next, { mounts: [volume("data", "/again", true)] }));
  const read = "cat /again/root /again/web; busybox stat -c %u:%g /again/web; touch /again/root";
  assert.match(await shell(bench, next, read), /^1\n2\n33:34\n.*[Rr]ead-only/);
  await bench.engine.remove(next, { graceMs: 0 });
  await Deno.remove(data, { recursive: true });
  const spec = bench.spec(bench.id(), { mounts: [volume("data", "/data")] });
  await assert.rejects(bench.engine.create(spec), /its data is missing/);
});

Deno.test("a new volume gets the files of an image with many layers", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-layers-" });
  try {
    const source = "/var/www/with, comma";
    const layers = Array.from(
      { length: 100 },
      (_, i) => `${dir}/io.containerd.snapshotter.v1.overlayfs/${i}`,
    );
    for (const [i, layer] of layers.entries()) {
      await Deno.mkdir(`${layer}${source}`, { recursive: true });
      await Deno.writeTextFile(`${layer}${source}/${i}`, "");
    }
    const layerFiles = new LayerFiles();
    await seedVolume(`${dir}/volume`, { layers, source, layerFiles });
    assert.equal((await Array.fromAsync(Deno.readDir(`${dir}/volume`))).length, layers.length);
    const left = await Array.fromAsync(Deno.readDir(dir), ({ name }) => name);
    assert.deepEqual(left.sort(), ["io.containerd.snapshotter.v1.overlayfs", "volume"]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("files keep their owners, modes and times on the way to another mount", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const sh = (script: string, cwd = dir) => execFileSync("sh", ["-ec", script], { cwd, encoding: "utf8" });
  sh(
    `mkdir -p layer/data volume; cd layer/data; mkdir -m 700 private; mkdir -m 1777 uploads; mkfifo -m 640 pipe
    echo 1 >private/tool; chown -R 33:34 private; chmod 4750 private/tool; ln -s private link; find . -exec touch -h -d @1000000000 {} +`,
  );
  // It has the device number of the draft, and yet nothing can be renamed into it.
  sh("mount --bind volume volume");
  stack.defer(() => void sh("umount volume"));
  const list = (path: string) =>
    sh("find . -mindepth 1 -printf '%p %y %m %U:%G %T@\\n' | sort", `${dir}/${path}`);
  const layerFiles = new LayerFiles();
  using volume = openRoot(`${dir}/volume`);

  await seedIfEmpty(volume, { draft: `${dir}/draft`, layers: [`${dir}/layer`], source: "/data", layerFiles });
  assert.equal(list("volume"), list("layer/data"));

  sh("echo 2 >tool; chown 33:34 tool; chmod 4750 tool; touch -d @1000000000 tool");
  {
    using directory = volume.open("private");
    await directory.moveIn(`${dir}/tool`, "tool");
  }
  assert.equal(list("volume/private"), list("layer/data/private"));
  assert.equal(sh("cat volume/private/tool; ls"), "2\nlayer\nvolume\n");
});

Deno.test("containers share a tmpfs volume, which is never on the disk and ends with the last of them", async () => {
  await using bench = await EngineBench.start();
  await bench.volumes.put({ name: "run", createdAtMs: 1, workload: "", target: "" });
  const start = async () => {
    const id = bench.id(), tmpfsOptions = ["exec", "mode=0770", "size=1048576"];
    const mount = {
      type: "volume",
      name: "run",
      target: "/run/php",
      isReadOnly: false,
      tmpfsOptions,
    } as const;
    await bench.engine.create(bench.spec(id, { mounts: [mount] }));
    return id;
  };
  const [first, second] = await Promise.all([start(), start()]);
  assert.equal(await shell(bench, first, "echo key >/run/php/file"), "");
  assert.match(
    await shell(bench, first, "busybox dd if=/dev/zero of=/run/php/big bs=1M count=2"),
    /No space/,
  );
  await bench.engine.remove(first, { graceMs: 0 });
  await bench.engine.collectGarbage();
  assert.equal(await shell(bench, second, "cat /run/php/file; busybox stat -c %a /run/php"), "key\n770\n");
  assert.deepEqual(await Array.fromAsync(Deno.readDir(bench.volumes.dataPath("run"))), []);
  await bench.engine.remove(second, { graceMs: 0 });
  assert.match(await shell(bench, await start(), "cat /run/php/file"), /No such file/);
});
