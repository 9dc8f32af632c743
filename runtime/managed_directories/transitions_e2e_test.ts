import assert from "node:assert/strict";
import { makeStateDir } from "../../tests/support/state_dir.ts";
import { run } from "../mirror/context.ts";
import { ManagedDirectoryConsent } from "./consent.ts";
import { leadsTo, mountsOfManagedDirectory } from "./layers.ts";
import { ManagedMounts } from "./mod.ts";
import type { ManagedDirectory } from "./store.ts";
import { PlainCopy } from "./plain_copy.ts";
import { evictShells } from "./stale_shells.ts";
import { FAILS, OpenShell, shell } from "./testing.ts";
import { blockManagedDirectories, ManagedDirectoryTransitions } from "./transitions.ts";
import { MAX_BLOCK_MOUNTS, WriteBlocks } from "./write_block.ts";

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
  for (const step of ["finish", "end"]) {
    await using site = await copiedProject();
    await using shells = await blockedWithShells(site);
    await shells.inner.run("cd /");
    const managed = await site.take();
    await (step === "finish" ? site.blocks.finish(managed) : site.transitions.end(managed.id, "nothing"));
    assert.equal(await shell('rm -r "$1"', managed.original!), "");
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

Deno.test("a program that could still write prevents the write block, and is named", async () => {
  await using site = await copiedProject();
  await using user = new OpenShell();
  await user.run(`cd ${site.path}; exec 3>>data/rows`);
  await assert.rejects(
    site.blocks.impose(site.pending),
    /bash \(pid \d+\) has a file there open for writing/,
  );
  assert.equal(await user.run(`exec 3>&-; seq ${MAX_BLOCK_MOUNTS} | xargs touch`), "");
  await assert.rejects(site.blocks.impose(site.pending), /with over 2000 entries; leave that directory/);
  assert.equal(await user.run("touch new; cd /"), "");
  await site.blocks.impose(site.pending);
  assert.match(await site.sh("touch new"), REFUSED);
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
