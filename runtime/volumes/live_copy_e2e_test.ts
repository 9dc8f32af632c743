import assert from "node:assert/strict";
import { TestDisk } from "../../tests/support/disk.ts";
import { assertSameTree, RandomFiles } from "../../tests/support/random_files.ts";
import { ChangeWatch } from "./change_watch.ts";
import { removeWithMounts } from "../../tests/support/containerd.ts";
import type { Progress } from "../lib/progress.ts";
import { openRoot } from "../trees/foreign_trees.ts";
import { ManagedMountCalls } from "../managed_directories/mount_calls.ts";
import { LiveCopy } from "./live_copy.ts";

const { signal } = new AbortController();
/** Maps the file `db`, writes to it, and does so again when its input ends. */
const MAPPER = `import mmap, os, sys
fd = os.open("db", os.O_RDWR); pages = mmap.mmap(fd, 0); os.close(fd)
pages[0] = 1; os.close(1); sys.stdin.read(); pages[0] = 2`;

Deno.test("a live copy is exact, and its last pass visits only what has changed", async ({ step }) => {
  await using disk = await TestDisk.create({ sizeBytes: 64 << 20 });
  const [cwd, target, outside] = ["source", "target", "outside"].map((name) => `${disk.path}/${name}`);
  for (const dir of [cwd, target, outside]) await Deno.mkdir(dir);
  await using files = new RandomFiles(cwd, 1);
  const sh = (script: string) =>
    assert(new Deno.Command("sh", { args: ["-ec", script], cwd }).outputSync().success);
  const copyAround = async (change: () => unknown) => {
    using copy = new LiveCopy(cwd, { target });
    await copy.prepare(signal);
    await change();
    const visited = await copy.finish(signal);
    assertSameTree(await files.describe(target), await files.describe());
    return visited;
  };
  sh(
    `mkdir a b c; for f in db a/f b/f c/f same ../outside/f; do echo old >$f; done; touch -d @1 a/f; ln -s ${outside} link`,
  );

  await step("it finds mapped pages, renames and set times, and follows no link", async () => {
    const mapper = new Deno.Command("/usr/bin/python3", {
      args: ["-c", MAPPER],
      cwd,
      stdin: "piped",
      stdout: "piped",
    }).spawn();
    await new Response(mapper.stdout).text();
    const visited = await copyAround(async () => {
      await mapper.stdin.close();
      await mapper.status;
      sh(
        `echo new >a/f; touch -d @1 a/f; mv b a/moved; echo more >>a/moved/f; chmod 700 . a; touch "#x" "$(printf '\\377')"
        rm -r c link; ln -s ${outside} c; mkdir link; echo inside >link/f`,
      );
    });
    assert.deepEqual([visited, await Deno.readTextFile(`${outside}/f`)], ["changed", "old\n"]);
  });

  await step("it finds a write through a link that is gone, or elsewhere", async () => {
    await copyAround(() => sh("ln same gone; echo one >gone; rm gone"));
    sh("ln same ../outside/other");
    assert.equal(await copyAround(() => sh("echo two >../outside/other")), "all");
  });

  await step("it does not rely on events while an overlayfs writes to the directory", async () => {
    const write = `mkdir -p lower upper scratch merged
      unshare --mount sh -ec 'mount -t overlay -o userxattr,lowerdir=lower,upperdir=upper,workdir=scratch none merged; echo >>merged/f'`;
    assert.equal(await copyAround(() => sh(write)), "all");
    assert.equal(await copyAround(() => {}), "all");
  });

  await step("a watch that has lost events says so", async () => {
    using limited = new ChangeWatch(cwd, { maxChanges: 2 });
    sh("touch 1 2 3");
    assert.equal(await limited.end(), undefined);
    using overflowed = new ChangeWatch(cwd);
    const queued = Number(Deno.readTextFileSync("/proc/sys/fs/fanotify/max_queued_events"));
    for (let name = 3; name < queued + 4; name++) Deno.renameSync(`${cwd}/${name}`, `${cwd}/${name + 1}`);
    assert.equal(await overflowed.end(), undefined);
  });
});

Deno.test("a live copy reports the bytes that it has copied", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 64 << 20 });
  const [source, target] = ["source", "target"].map((name) => `${disk.path}/${name}`);
  for (const dir of [source, target]) await Deno.mkdir(dir);
  for (let name = 0; name < 100; name++) Deno.writeTextFileSync(`${source}/${name}`, "x".repeat(1_000));
  const reports: Progress[] = [];
  using copy = new LiveCopy(source, { target, onProgress: (progress) => reports.push(progress) });
  await copy.begin(signal);
  assert.deepEqual(reports.at(-1), { doneBytes: 100_000, totalBytes: 100_000 });
});

Deno.test("a watch is not disturbed by a failing mount that appears beside its directory", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), removeWithMounts);
  await Deno.mkdir(`${dir}/watched`);
  using watch = new ChangeWatch(`${dir}/watched`);
  await Deno.mkdir(`${dir}/away`);
  using bare = openRoot(`${dir}/away`);
  new ManagedMountCalls().mountFailing(bare, { source: "test", type: "fuse.test" });
  await assert.doesNotReject(watch.end());
});

Deno.test("a watch is not disturbed by a new file elsewhere on which a dead file system is mounted", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 64 << 20 });
  const sh = (script: string) =>
    assert(new Deno.Command("sh", { args: ["-ec", script], cwd: disk.path }).outputSync().success);
  sh("mkdir watched; echo old >watched/rows");
  using watch = new ChangeWatch(`${disk.path}/watched`);
  using stack = new DisposableStack();
  sh(`echo new >>watched/rows; touch device; exec 3<>/dev/fuse
    mount -i -t fuse -o fd=3,rootmode=100000,user_id=0,group_id=0 dead device`);
  stack.defer(() => sh("umount --lazy --no-canonicalize $PWD/device"));
  assert.deepEqual((await watch.end())?.files, new Set(["/rows"]));
});
