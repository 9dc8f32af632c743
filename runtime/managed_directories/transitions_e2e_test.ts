import assert from "node:assert/strict";
import { makeStateDir } from "../../tests/support/state_dir.ts";
import { until } from "../../tests/support/until.ts";
import { exists } from "../lib/files.ts";
import { silentLog } from "../lib/log.ts";
import { run } from "../mirror/context.ts";
import { ManagedDirectoryConsent } from "./consent.ts";
import { leadsTo, mountsOfManagedDirectory } from "./layers.ts";
import { inspectOldDirectory } from "./inspection.ts";
import { lastPassMs, noteLastPass } from "./late_edits.ts";
import { ManagedMounts } from "./mod.ts";
import type { ManagedDirectory } from "./store.ts";
import { PlainCopy } from "./plain_copy.ts";
import { evictShells } from "./stale_shells.ts";
import { FAILS, OpenShell, shell } from "./testing.ts";
import { blockManagedDirectories, ManagedDirectoryTransitions } from "./transitions.ts";

const { signal } = new AbortController();
const OWN_DISK = "mount -t tmpfs tmpfs disk/blog";
const FILES = "cat compose.yaml data/rows; stat -c '%u %a' . data";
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
  const take = async () => await show(await transitions.take(pending));
  const inspect = async () => {
    await inspectOldDirectory(pending.id, { mounts, log: silentLog, signal });
    return (await store.get(pending.id))!.lateChanges;
  };
  /** Does what a starting agent does, short of converting the directory. */
  const restart = async () => {
    assert.deepEqual(await blockManagedDirectories(store.dataDir), []);
    const managed = await store.get(pending.id);
    if (managed?.isTaken && !mountsOfManagedDirectory(managed).live) await show(managed);
  };
  const lastPass = async () => {
    const target = { store: mounts.volumes, volume: "blog.files" };
    await nextFileTime(dir);
    await noteLastPass(target);
    await nextFileTime(dir);
  };
  const parts = { dir, path, volume, mounts, store, pending, transitions };
  return Object.assign(stack.move(), { ...parts, sh, show, take, inspect, restart, lastPass });
}

/** Waits until the coarse clock of files has advanced. */
async function nextFileTime(dir: string): Promise<void> {
  const startMs = Date.now();
  await until("the clock of files advances", () => {
    Deno.writeTextFileSync(`${dir}/clock`, "tick");
    return Deno.statSync(`${dir}/clock`).mtime!.getTime() > startMs + 1;
  });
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

Deno.test("shells in a directory and its subdirectories fail until they enter it anew", async () => {
  await using site = await copiedProject();
  await using top = new OpenShell();
  await using inner = new OpenShell();
  await top.run(`cd ${site.path}`);
  await inner.run(`cd ${site.path}/data`);
  await site.lastPass();
  const managed = await site.take();
  await site.sh("echo live >data/rows");
  const assertShutOut = async () => {
    for (const command of ["cat data/rows", "cat rows", "cat ../compose.yaml", "touch new"]) {
      for (const each of [top, inner]) assert.match(await each.run(command), /No such file/);
    }
  };
  await top.run("echo late >>compose.yaml");
  assert.deepEqual(await site.inspect(), ["compose.yaml"]);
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
  assert.equal(await site.sh(FILES), AS_BEFORE.replace("file", "file\nlate"));
});

Deno.test("a shell below a managed mount point cannot write, and its edits are kept", async () => {
  await using site = await copiedProject(OWN_DISK);
  const { mounts } = site;
  await using user = new OpenShell();
  await site.lastPass();
  await user.run(`cd ${site.path}; echo late >compose.yaml`);
  const managed = await site.take();
  using below = mounts.openBelow(managed);
  await site.show(await mounts.freeze(managed, below));
  await inspectOldDirectory(managed.id, { mounts, below, log: silentLog, signal });
  assert.match(await user.run("touch new"), /Read-only/);
  assert.deepEqual((await site.store.get(managed.id))!.lateChanges, ["compose.yaml"]);
  assert.equal(await user.run("cd .; cat compose.yaml"), "file");
  await site.transitions.end(managed.id, "original");
  assert.equal(await site.sh("touch new; cat compose.yaml"), "late");
});

Deno.test("late edits are listed, stay in the old directory, and leave the volume alone", async () => {
  const cases: [edit: string, list: string[]][] = [
    [":", []],
    ["echo edit | tee compose.yaml data/new", ["./compose.yaml", "./data/", "./data/new"]],
    ["rm data/rows", ["./data/"]],
    ["mv data old", ["./", "./old/"]],
    ["echo 1 >\"data/$(printf 'a\\nb\\033')\"", ["./data/", "./data/a?b?"]],
    ["rm -r *", []],
  ];
  for (const [edit, list] of cases) {
    await using site = await copiedProject();
    await site.lastPass();
    const edited = await site.sh(`{ ${edit}; } >/dev/null; echo upload >"$1/data/photo"; grep -r . | sort`);
    const { id, original } = await site.take();
    await site.inspect();
    const { lateEdits } = (await site.store.get(id))!;
    const listed = lateEdits ? (await shell('cat "$1"', site.store.editLists(id).list)).split("\n") : [];
    assert.deepEqual(listed, list, edit);
    assert.equal(await shell('cd "$1"; grep -r . | sort', original!), edited, edit);
    assert.equal(
      await site.sh("echo $(grep -r . | sort)"),
      "compose.yaml:file data/photo:upload data/rows:rows",
      edit,
    );
    assert.equal(await lastPassMs({ store: site.mounts.volumes, volume: "blog.files" }), undefined);
  }
});

Deno.test("all of very many late edits are counted and listed", async () => {
  await using site = await copiedProject();
  await site.lastPass();
  await site.sh("cd data; seq --format=%0200g 30000 | xargs touch");
  const { id } = await site.take();
  assert.equal((await site.inspect())!.length, 3);
  assert.deepEqual((await site.store.get(id))!.lateEdits, { files: 30_000, directories: 1 });
  const { list } = site.store.editLists(id);
  assert.equal(await shell('wc -l <"$1"', list), "30001");
  await site.transitions.end(id, "original");
  assert.equal(await exists(list), false);
});

Deno.test("files missing in the old directory after a shell lockout stay in the volume", async () => {
  await using site = await copiedProject();
  await site.lastPass();
  const { original } = await site.take();
  // A program has created a file anew while the entries of its directory were moved.
  await shell(
    'cd "$1/.."; ln -s /opened/blog blog.old; mkdir blog.new; mv blog/* blog.new; touch blog/compose.yaml',
    original!,
  );
  assert((await site.inspect())!.includes("compose.yaml"));
  assert.equal(await site.sh(FILES), AS_BEFORE);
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
