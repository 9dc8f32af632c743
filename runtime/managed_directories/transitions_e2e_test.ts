import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { makeStateDir } from "../../tests/support/state_dir.ts";
import { until } from "../../tests/support/until.ts";
import { openWithoutLinks } from "../trees/foreign_trees.ts";
import { retry } from "../lib/retry.ts";
import { run } from "../mirror/context.ts";
import { LiveCopy } from "../volumes/live_copy.ts";
import { ManagedDirectoryConsent } from "./consent.ts";
import { leadsTo, mountsOfManagedDirectory } from "./layers.ts";
import { ManagedMounts } from "./mod.ts";
import type { ManagedDirectory } from "./store.ts";
import { deleteOldDirectory } from "./old_directories.ts";
import { PlainCopy } from "./plain_copy.ts";
import { CLOSING } from "./programs.ts";
import { evictShells } from "./stale_shells.ts";
import { FAILS, OpenShell, shell } from "./testing.ts";
import { blockManagedDirectories, ManagedDirectoryTransitions } from "./transitions.ts";
import { formerCtimesOf, WriteBlocks } from "./write_block.ts";

const { signal } = new AbortController();
const OWN_DISK = "mount -t tmpfs tmpfs disk/blog";
const FILES = "cat compose.yaml data/rows; stat -c '%u %a' . data";
const REFUSED = /Read-only file system|Operation not permitted/;
const AS_BEFORE = "file\nrows\n33 2750\n70 700";

/** A machine on a tmpfs, whose directory `disk/blog` has root's consent and a copy in a volume. `prepare` runs before it gets its files. */
async function copiedProject(prepare = "") {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await makeStateDir("hc-cover-"), (dir) => Deno.remove(dir));
  const path = `${dir}/disk/blog`;
  const mounts = new ManagedMounts(`${dir}/agent`);
  const { store } = mounts;
  const volume = mounts.volumes.dataPath("blog.files");
  /** Runs a script in the project's directory, in which $1 is the volume's directory and $2 the machine's. */
  const sh = (script: string) => shell(`cd "$2/disk/blog" && { ${script}; }`, volume, dir);
  stack.defer(() => run(["umount", "--lazy", dir]));
  await shell(
    `mount -t tmpfs --make-private -o size=16m tmpfs "$2"; cd "$2"; mkdir -p disk/blog "$1"; ${prepare}
    cd disk/blog; install -d -o 70 -m 700 data; echo file >compose.yaml; echo rows >data/rows; chown 33 .; chmod 2750 .; cp -a . "$1"`,
    volume,
    dir,
  );
  await new ManagedDirectoryConsent(store, "blog").give([{ path, volume: "blog.files" }]);
  const [pending] = await store.list();
  const transitions = new ManagedDirectoryTransitions(mounts);
  const show = async (managed: ManagedDirectory) => {
    using files = await mounts.openFiles(managed);
    mounts.cover(managed, files);
    return managed;
  };
  const blocks = new WriteBlocks(mounts);
  const stored = async () => (await store.get(pending.id))!;
  const take = async () => await show(await transitions.take(await stored()));
  /** Does what a starting agent does, short of converting the directory. */
  const restart = async () => {
    assert.deepEqual(await blockManagedDirectories(store.dataDir), []);
    const managed = await store.get(pending.id);
    if (managed?.isTaken && !mountsOfManagedDirectory(managed).live) await show(managed);
  };
  const parts = { dir, path, volume, mounts, store, pending, transitions, blocks };
  return Object.assign(stack.move(), { ...parts, sh, show, take, stored, restart });
}

/** Returns transitions whose change number `at` fails. If they `die`, so do all later ones, which leaves what a kill leaves. */
function interrupted(
  dataDir: string,
  { at, dies }: { at: number; dies: boolean },
): ManagedDirectoryTransitions {
  const mounts = new ManagedMounts(dataDir);
  const calls = ["openOrCreate", "rename", "mountFailing", "setImmutable", "detach", "removeEmpty"];
  let count = 0;
  for (const [target, names] of [[mounts.calls, calls], [mounts.store, ["put", "remove"]]] as const) {
    for (const name of names) {
      const real = Reflect.get(target, name).bind(target);
      Reflect.set(target, name, (...args: unknown[]) => {
        if (++count === at || (dies && count > at)) throw new Error("interrupted");
        return real(...args);
      });
    }
  }
  return new ManagedDirectoryTransitions(mounts);
}

for (const change of ["covering", "undoing", "releasing"]) {
  Deno.test(`all files stay at their path wherever ${change} is interrupted`, async () => {
    for (const prepare of ["", OWN_DISK]) {
      for (const fault of ["full disk", "kill", "power cut"]) {
        for (let at = 1, isDone = false; !isDone; at++) {
          await using site = await copiedProject(prepare);
          const managed = change === "covering" ? site.pending : await site.take();
          if (change === "releasing") await site.sh('cp -a . "$2/draft"');
          const faulty = interrupted(site.store.dataDir, { at, dies: fault !== "full disk" });
          try {
            if (change === "covering") await faulty.take(managed);
            else if (change === "undoing") await faulty.end(managed.id, "original");
            else await faulty.release(managed, `${site.dir}/draft`);
            isDone = true;
          } catch (error) {
            assert.match(String(error), /interrupted/);
          }
          if (fault === "power cut") site.mounts.unblock(managed);
          if (fault === "power cut" && prepare === OWN_DISK) await site.sh("mount -o remount,bind,rw .");
          // The cleanup process of the journal repeats that.
          if (change === "undoing") await site.transitions.end(managed.id, "original");
          await site.restart();
          assert.equal(await site.sh(`touch new; ${FILES}`), AS_BEFORE, `${fault} at ${at} ${prepare}`);
        }
      }
    }
  });
}

Deno.test("a disk that is really full leaves a directory as it is, plain or managed", async () => {
  await using site = await copiedProject();
  await site.sh('cat /dev/zero >"$2/full"');
  await assert.rejects(site.take, /space|full/);
  assert.equal(await site.sh(`rm "$2/full"; ${FILES}`), AS_BEFORE);
  using copy = await PlainCopy.open(await site.take(), site.store);
  await copy.begin(signal);
  await site.sh('cat /dev/zero >"$2/full"');
  await assert.rejects(copy.install(), /space|full/);
  assert.equal(await site.sh(`rm "$2/full"; ${FILES}`), AS_BEFORE);
  await copy.install();
  assert.equal(
    await site.sh(`${FILES}; ls -A; mountpoint .`),
    `${AS_BEFORE}\ncompose.yaml\ndata\n. is not a mountpoint`,
  );
});

/** Opens shells at the top of the project and in its subdirectory, and blocks writes. */
async function blockedWithShells(site: Awaited<ReturnType<typeof copiedProject>>) {
  await using stack = new AsyncDisposableStack();
  const top = stack.use(new OpenShell());
  const inner = stack.use(new OpenShell());
  await top.run(`cd ${site.path}`);
  await inner.run(`cd ${site.path}/data`);
  await site.blocks.impose(site.pending);
  /** Asserts that neither shell can change anything. */
  const assertBlocked = async () => {
    for (const [each, prefixes] of [[top, ["", "data/"]], [inner, ["../", ""]]] as const) {
      for (const file of [`${prefixes[0]}compose.yaml`, `${prefixes[1]}rows`]) {
        for (const edit of [`echo late >>${file}`, `touch ${file}.new`, `rm ${file}`, `chmod 0 ${file}`]) {
          assert.match(await each.run(edit), REFUSED, edit);
        }
      }
    }
  };
  return Object.assign(stack.move(), { top, inner, assertBlocked });
}

Deno.test("shells in a directory and its subdirectories fail until they enter it anew", async () => {
  await using site = await copiedProject();
  await using shells = await blockedWithShells(site);
  const { top, inner } = shells;
  await shells.assertBlocked();
  assert.match(await site.sh("echo late >>data/rows"), REFUSED);
  assert.equal(await site.sh(FILES), AS_BEFORE);
  const managed = await site.take();
  await shells.assertBlocked();
  await site.sh("echo live >data/rows");
  const assertShutOut = async () => {
    for (const command of ["cat data/rows", "cat rows", "cat ../compose.yaml", "touch new"]) {
      for (const each of [top, inner]) assert.match(await each.run(command), /No such file/);
    }
  };
  await site.blocks.finish(managed);
  await assertShutOut();
  assert.equal(await top.run("cd .; cat compose.yaml"), "file");
  assert.equal(await inner.run("cd .; cat rows"), "live");
  // As after a restore.
  site.mounts.unmountLive(managed);
  await evictShells(site.volume);
  await assertShutOut();
  // As after a crash among the renames.
  await shell(
    'cd "$1/.."; ln -s /opened/blog/data blog.old; mkdir blog.new; mv blog/data/rows blog.new',
    managed.original!,
  );
  await site.transitions.end(managed.id, "original");
  assert.equal(await site.sh(FILES), AS_BEFORE);
});

Deno.test("a shell below a managed mount point cannot write", async () => {
  await using site = await copiedProject(OWN_DISK);
  await using shells = await blockedWithShells(site);
  await shells.assertBlocked();
  const managed = await site.take();
  for (const each of [shells.top, shells.inner]) assert.match(await each.run("touch new"), /Read-only/);
  assert.equal(await shells.top.run("cd .; cat compose.yaml"), "file");
  await site.transitions.end(managed.id, "original");
  assert.equal(await site.sh(`touch new data/new; ${FILES}`), AS_BEFORE);
});

Deno.test("a shell cannot write above its directory, also after the rename", async () => {
  await using site = await copiedProject();
  await using user = new OpenShell();
  await user.run(`mkdir -p ${site.path}/data/a/b; cd ${site.path}/data/a/b; touch $'\\xff' $'a - b\\n'`);
  await site.blocks.impose(site.pending);
  for (const step of [() => {}, site.take]) {
    await step();
    for (const path of ["new", "../new", "../../rows", "../../../new", "../../../compose.yaml"]) {
      assert.match(await user.run(`touch ${path}`), REFUSED, path);
    }
  }
  await site.blocks.finish(await site.stored());
  assert.equal(await shell('rm -r "$1"', (await site.stored()).original!), "");
});

Deno.test("the owner can delete the old directory after the conversion, or after its end", async () => {
  for (const step of ["finish", "end", "purge"]) {
    await using site = await copiedProject();
    await using shells = await blockedWithShells(site);
    await shells.inner.run("cd /");
    const managed = await site.take();
    if (step === "finish") await site.blocks.finish(managed);
    else if (step === "end") await site.transitions.end(managed.id, "nothing");
    else {
      await shells.top.run("cd /");
      await deleteOldDirectory(managed.original!, site.store);
    }
    if (step === "purge") assert(!existsSync(managed.original!));
    else assert.equal(await shell('rm -r "$1"', managed.original!), "");
  }
});

Deno.test("an undo lifts the write block, and keeps the owner's immutable directories", async () => {
  for (const isTaken of [false, true]) {
    await using site = await copiedProject();
    await site.sh("chattr +i data");
    await using shells = await blockedWithShells(site);
    if (isTaken) await site.take();
    await site.transitions.end(site.pending.id, "original");
    assert.equal(await shells.top.run("touch new; echo more >>data/rows; mv compose.yaml other"), "");
    assert.match(await shells.inner.run("touch new"), REFUSED);
  }
});

Deno.test("a write block lasts wherever the conversion is interrupted, and can be lifted", async () => {
  for (const prepare of ["", OWN_DISK]) {
    for (let at = 1, isDone = false; !isDone; at++) {
      await using site = await copiedProject(prepare);
      await using shells = await blockedWithShells(site);
      const faulty = interrupted(site.store.dataDir, { at, dies: true });
      isDone = await faulty.take(await site.stored()).then(() => true, () => false);
      await site.restart();
      assert.match(await shells.top.run("touch new"), REFUSED, `at ${at} ${prepare}`);
      assert.match(await shells.top.run("touch data/rows"), REFUSED, `at ${at} ${prepare}`);
      await site.transitions.end(site.pending.id, "original");
      assert.equal(
        await site.sh(`touch new data/new compose.yaml; ${FILES}`),
        AS_BEFORE,
        `at ${at} ${prepare}`,
      );
    }
  }
});

Deno.test("a write block is lifted once its disk is mounted again", async () => {
  await using site = await copiedProject();
  await using shells = await blockedWithShells(site);
  // As after a reboot, only the immutable attributes are left. The disk is late, and has old files beneath it.
  await shell('umount --lazy "$1"; cd "$2"; mv disk late; mkdir -p disk/blog', site.path, site.dir);
  await site.restart();
  await site.blocks.lift(await site.stored());
  assert.equal(await shell('cd "$1"; rm -r disk; mv late disk', site.dir), "");
  await site.blocks.lift(await site.stored());
  assert.equal(await shells.top.run("touch new data/new"), "");
  assert.equal((await site.stored()).writeBlock, undefined);
});

Deno.test("an undo or a purge without the disk is completed once the disk is mounted again", async () => {
  const cases = [[false, "original"], [true, "original"], [true, "nothing"]] as const;
  for (const disk of ["disk", "disk/blog"]) {
    for (const [isTaken, remains] of cases) {
      await using site = await copiedProject(`mount -t tmpfs tmpfs ${disk}; mkdir -p disk/blog away`);
      const { dir, store, transitions } = site;
      await site.blocks.impose(site.pending);
      if (isTaken) site.mounts.unblock(await site.take());
      else site.blocks.uncover(site.path);
      const { original } = await site.stored();
      assert.equal(await shell(`cd "$1"; mount --move ${disk} away`, dir), "");
      await transitions.end(site.pending.id, remains);
      await site.restart();
      assert.deepEqual(await store.list(), []);
      await shell(`cd "$1"; mount --move away ${disk}; mount -o remount,bind,rw ${disk}`, dir);
      await site.restart();
      if (remains === "nothing" && original !== undefined) {
        assert.equal(await shell('rm -r "$1"', original), "");
        assert(!existsSync(site.path));
      } else assert.equal(await site.sh(`touch new data/rows; ${FILES}`), AS_BEFORE, `${disk} ${isTaken}`);
      assert.deepEqual(await store.postponedEnds(), []);
    }
  }
});

Deno.test("a new conversion neither forgets a write block on an absent disk, nor takes it for the owner's", async () => {
  await using site = await copiedProject("mount -t tmpfs tmpfs disk; mkdir disk/blog away");
  const give = () => new ManagedDirectoryConsent(site.store, "blog").give([site.pending]);
  await site.blocks.impose(site.pending);
  await shell('cd "$1"; umount disk/blog; mount --move disk away', site.dir);
  await give();
  await shell('cd "$1"; mount --move away disk', site.dir);
  await give();
  await site.blocks.impose(await site.stored());
  assert.deepEqual((await site.stored()).writeBlock?.frozen?.kept, []);
});

Deno.test("a directory that is renamed as soon as it is thawed keeps no frozen file", async () => {
  await using site = await copiedProject();
  await site.sh("cd data; seq 5000 | xargs touch");
  await using user = new OpenShell();
  await user.run(`cd ${site.path}`);
  await site.blocks.impose(site.pending);
  const renamed = user.run(
    `perl -e 'alarm 60; select undef, undef, undef, 0.001 until rename "data", "moved"'`,
  );
  await site.transitions.end(site.pending.id, "original");
  assert.equal(await renamed, "");
  assert.equal(await site.sh("rm -r moved 2>&1 | head -1"), "");
});

Deno.test("a file system that was mounted inside meanwhile prevents the write block", async () => {
  await using site = await copiedProject();
  await site.sh("mount -t tmpfs tmpfs data");
  await assert.rejects(site.blocks.impose(site.pending), /a file system is mounted at .*data; unmount it/);
  assert.equal(await site.sh("touch new data/new"), "");
});

Deno.test("the last copy has a write that came after the file's former ctime was listed", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await makeStateDir("hc-cover-"), (dir) => Deno.remove(dir, { recursive: true }));
  await shell('cd "$1"; mkdir source target; echo early >source/rows', dir);
  using copy = new LiveCopy(`${dir}/source`, { target: `${dir}/target` });
  await copy.prepare(signal);
  await Deno.writeTextFile(`${dir}/source/rows`, "late\n", { append: true });
  await copy.finish(signal, { formerCtimes: new Map([["rows", "1.0"]]) });
  assert.equal(await Deno.readTextFile(`${dir}/target/rows`), "early\nlate\n");
});

Deno.test("a program that could still write prevents the write block, and is named", async () => {
  await using site = await copiedProject();
  await using user = new OpenShell();
  await user.run(`cd ${site.path}; exec 3>>data/rows`);
  await assert.rejects(
    site.blocks.impose(site.pending),
    /bash \(pid \d+\) has a file there open for writing/,
  );
  assert.equal(await user.run("exec 3>&-; touch new"), "");
  await site.blocks.impose(site.pending);
  assert.match(await site.sh("touch new"), REFUSED);
});

Deno.test("open directories and other mounts cannot write, during the conversion or after it", async () => {
  for (const prepare of ["", OWN_DISK]) {
    await using site = await copiedProject(prepare);
    await site.sh('mkdir -p data/open data/mounted "$2/view"; touch data/open/rows data/mounted/rows');
    await using watcher = new OpenShell();
    await using container = OpenShell.unshared("private");
    assert.equal(await watcher.run(`exec 3<${site.path}/data/open`), "");
    assert.equal(await container.run(`mount --bind ${site.path}/data/mounted ${site.dir}/view`), "");
    const writers = [[watcher, "/proc/self/fd/3"], [container, `${site.dir}/view`]] as const;
    const finish = async () => await site.blocks.finish(await site.stored());
    for (const step of [() => site.blocks.impose(site.pending), site.take, finish]) {
      await step();
      for (const [each, path] of writers) {
        for (const edit of [`echo late >>${path}/rows`, `mkdir ${path}/new`, `rm ${path}/rows`]) {
          assert.match(await each.run(edit), /Read-only|not permitted|No such file/, `${edit} ${prepare}`);
        }
      }
    }
    const { original, lateChanges } = await site.stored();
    assert.equal(lateChanges, undefined);
    if (original !== undefined) assert.equal(await shell('rm -r "$1"', original), "");
  }
});

Deno.test("the old directory stays blocked while one of its files is mounted", async () => {
  await using site = await copiedProject();
  await using container = OpenShell.unshared("private");
  await container.run(`cd ${site.dir}; touch view; mount --bind disk/blog/compose.yaml view`);
  await site.blocks.impose(site.pending);
  const managed = await site.take();
  await assert.rejects(site.blocks.finish(managed), /bash \(pid \d+\) has one of its files mounted/);
  assert.match(await container.run("echo late >>view"), REFUSED);
  await container.run("umount view");
  await site.blocks.finish(managed);
  assert.equal(await shell('rm -r "$1"', managed.original!), "");
});

Deno.test("an edit in the instant of the rename is reported, and no other edit gets through", async () => {
  await using site = await copiedProject();
  await using shells = await blockedWithShells(site);
  const { calls } = site.mounts;
  const rename = calls.rename.bind(calls);
  calls.rename = (...args) => {
    const script = "echo late >>compose.yaml; rm data/rows; echo late >draft";
    new Deno.Command("sh", { args: ["-c", script], cwd: site.path }).outputSync();
    rename(...args);
  };
  const managed = await site.take();
  await shells.assertBlocked();
  await site.blocks.finish(managed);
  const { lateChanges, lateEdits } = await site.stored();
  assert.deepEqual([lateChanges, lateEdits], [["draft"], { files: 1, directories: 0 }]);
});

Deno.test("each file that a shell creates during its eviction is reported", async () => {
  await using site = await copiedProject();
  await site.sh("seq 300 | xargs touch");
  await using user = new OpenShell();
  await user.run(`cd ${site.path}`);
  await site.blocks.impose(site.pending);
  await site.take();
  const created = user.run(
    `n=0; until [ -e ${site.dir}/done ]; do ((n < 20)) && { : >new$n; } 2>/dev/null && let n++; done; echo $n`,
  );
  // An eviction fails if a file appears in the emptied directory. The agent repeats it then.
  await retry(async () => await site.blocks.finish(await site.stored()), CLOSING)
    .finally(() => Deno.writeTextFile(`${site.dir}/done`, ""));
  assert.equal((await site.stored()).lateEdits?.files ?? 0, Number(await created));
});

Deno.test("names that are not UTF-8 are blocked, and keep their owner's immutable attribute", async () => {
  await using site = await copiedProject();
  await using user = new OpenShell();
  await user.run(
    String.raw`cd ${site.path}; mkdir $'\xfe'; cd $'\xfe'; touch $'\xff' $'\xfd'; chattr +i $'\xfd' .`,
  );
  await site.blocks.impose(site.pending);
  assert.match(await user.run(String.raw`echo late >>$'\xff'`), REFUSED);
  await site.blocks.finish(await site.take());
  assert.match(await user.run(String.raw`echo late >>$'\xff'`), /No such file/);
  await site.transitions.end(site.pending.id, "original");
  assert.equal(await user.run(String.raw`cd ${site.path}/$'\xfe'; echo more >>$'\xff'`), "");
  for (const edit of [String.raw`echo more >>$'\xfd'`, "touch new"]) {
    assert.match(await user.run(edit), REFUSED, edit);
  }
});

Deno.test("an undo lifts the write block after a parent directory was renamed", async () => {
  for (const [prepare, reboots] of [["", false], ["", true], [OWN_DISK, false]] as const) {
    await using site = await copiedProject(prepare);
    await site.blocks.impose(site.pending);
    if (reboots) await shell('umount "$1"', site.path);
    assert.equal(await shell('cd "$1"; mv disk renamed', site.dir), "");
    await site.transitions.end(site.pending.id, "original");
    assert.equal(await shell('cd "$1/renamed/blog"; touch new data/new data/rows', site.dir), "");
  }
});

Deno.test("without the immutable attribute, a bypass prevents the block, or is reported", async () => {
  await using site = await copiedProject("mount -t ramfs ramfs disk; mkdir disk/blog view");
  await using user = OpenShell.unshared("private");
  for (const bypass of [`cd ${site.path}`, `cd ${site.dir}; mount --bind disk/blog/data view`]) {
    assert.equal(await user.run(bypass), "");
    await assert.rejects(site.blocks.impose(site.pending), /lacks the immutable attribute.* bash \(pid/);
    assert.equal(await site.sh("touch data/rows"), "");
  }
  await user.run("umount view; exec 3<disk/blog/data");
  await site.blocks.impose(site.pending);
  assert.match(await site.sh("touch new"), REFUSED);
  await user.run("echo late >>/proc/self/fd/3/rows");
  await site.blocks.finish(await site.take());
  assert.deepEqual((await site.stored()).lateChanges, ["data/rows"]);
});

Deno.test("the disk below a managed mount point is thawed for the conversion back", async () => {
  await using site = await copiedProject(OWN_DISK);
  await site.blocks.impose(site.pending);
  using copy = await PlainCopy.open(await site.take(), site.store);
  await copy.begin(signal);
  await copy.finish(signal);
  await copy.install();
  assert.equal(await site.sh(`touch new data/rows; ${FILES}`), AS_BEFORE);
});

Deno.test("the last copy reads the files that were edited, and not those that were only frozen", async () => {
  await using site = await copiedProject();
  await site.sh("ln data/rows link");
  const createdMs = Date.now();
  await until("the files count as old", () => Date.now() > createdMs + 2_100);
  using source = openWithoutLinks(site.path);
  using copy = new LiveCopy(source, { target: site.volume });
  await copy.prepare(signal);
  // Neither edit changes the size or the mtime. The one in the volume stays unless the file is read again.
  const edit = (file: string) =>
    `touch -r ${file} "$2/time"; echo edit 1<>${file}; touch -r "$2/time" ${file}`;
  await site.sh(`${edit("compose.yaml")}; ${edit('"$1/link"')}`);
  await site.blocks.impose(site.pending);
  await copy.finish(signal, { formerCtimes: await formerCtimesOf(source, site.store) });
  assert.equal(await site.sh('cd "$1"; cat compose.yaml link data/rows'), "edit\nedit\nedit");
});

Deno.test("a missing bare directory is never created, and other files are never hidden", async () => {
  await using site = await copiedProject();
  const { dir, path, store: { dataDir } } = site;
  await shell('cd "$1"; mv disk renamed', dir);
  await assert.rejects(site.take, /it is missing/);
  await shell('cd "$1"; mv renamed disk', dir);
  const managed = await site.take();
  await shell('mount -t tmpfs tmpfs "$1/disk"', dir);
  assert.deepEqual(mountsOfManagedDirectory(managed), {});
  assert.match((await blockManagedDirectories(dataDir))[0], /it is missing; mount its disk/);
  assert.equal(await shell('mkdir "$1" "$1/other"', path), "");
  assert.match((await blockManagedDirectories(dataDir))[0], /other files are at that path/);
  await Deno.remove(`${path}/other`);
  await site.restart();
  assert.equal(await site.sh(FILES), AS_BEFORE);
  await site.mounts.seal(managed);
  assert.match(await shell('ls "$1"', path), FAILS);
});

Deno.test("a managed directory is mounted again if its own disk is mounted late", async () => {
  for (const isAway of [false, true]) {
    await using site = await copiedProject(OWN_DISK);
    const managed = await site.take();
    if (isAway) site.mounts.unmountLive(managed);
    await shell('mount -c -t tmpfs tmpfs "$1"', site.path);
    assert(!leadsTo(site.path, managed));
    await site.restart();
    assert.equal(await site.sh(FILES), AS_BEFORE);
  }
});
