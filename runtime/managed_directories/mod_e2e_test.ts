import assert from "node:assert/strict";
import { openRoot } from "../trees/foreign_trees.ts";
import { makeStateDir } from "../../tests/support/state_dir.ts";
import { until } from "../../tests/support/until.ts";
import { WatchdogFence } from "../container/fence.ts";
import { run } from "../mirror/context.ts";
import { MIN_COPY_BYTES } from "../mirror/contract.ts";
import { copyNodes } from "../mirror/testing/qemu_nodes.ts";
import { FULL_SPEED } from "../mirror/testing/store_node.ts";
import { managedMounts, parseMountTable } from "../volumes/mount_table.ts";
import { copyInto, removeSetuidAndDevices } from "../volumes/setuid_files.ts";
import { ManagedDirectoryConsent } from "./consent.ts";
import { isUnbindableInNewNamespace, leadsTo, mountsOfManagedDirectory } from "./layers.ts";
import { blockManagedDirectories, ManagedDirectoryTransitions } from "./transitions.ts";
import { ManagedMounts } from "./mod.ts";
import { ManagedDirectoryStore, type Remains } from "./store.ts";
import { PlainCopy } from "./plain_copy.ts";
import { FAILS, OpenShell, shell } from "./testing.ts";
import { FileHelper } from "../volumes/file_helper.ts";
import { OLD_DIRECTORIES } from "../volumes/names.ts";

/** A machine on a tmpfs, with the managed directory `site 1/data`. The script `prepare` first runs in its parent. */
async function managedDirectory(prepare = "") {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await makeStateDir("hc-cover-"), (dir) => Deno.remove(dir));
  await run(["mount", "-t", "tmpfs", "--make-private", "tmpfs", dir]);
  stack.defer(() => run(["umount", "--lazy", dir]));
  const path = `${dir}/site 1/data`,
    store = new ManagedDirectoryStore(`${dir}/agent`),
    mounts = new ManagedMounts(store.dataDir);
  const volume = mounts.volumes.dataPath("site.files"), consent = new ManagedDirectoryConsent(store, "site");
  await shell(
    `mkdir -p "$1" "$2"; cd "$1/.."; ${prepare}\necho old >"$1/photo"; echo live >"$2/photo"`,
    path,
    volume,
  );
  await consent.give([{ path, volume: "site.files" }]);
  const cover = await new ManagedDirectoryTransitions(mounts).take((await store.list())[0]);
  const show = async () => {
    using files = await mounts.openFiles(cover);
    mounts.cover(cover, files);
  };
  const end = async (remains: Remains | "files") => {
    const ending = new ManagedDirectoryTransitions(mounts);
    if (remains !== "files") return await ending.end(cover.id, remains);
    using copy = await PlainCopy.open(cover, store);
    for (const step of ["begin", "finish"] as const) await copy[step](new AbortController().signal);
    await copy.install();
  };
  const photo = () => shell('cat "$1/photo"', path);
  return Object.assign(stack.move(), { dir, path, store, mounts, volume, consent, cover, show, end, photo });
}

Deno.test("a managed directory is live or fails, and the old directory leaves the project", async () => {
  await using site = await managedDirectory();
  const { dir, path, cover, mounts, store, photo } = site;
  assert.match(await photo(), FAILS);
  assert.equal(await shell('ls -A "$1/site 1"; cat "$2/photo"', dir, cover.original!), "data\nold");
  await site.show();
  assert.equal(await photo(), "live");
  assert.deepEqual(mountsOfManagedDirectory(cover).live!.options.slice(0, 3), ["rw", "nosuid", "nodev"]);
  mounts.setUnbindable(mountsOfManagedDirectory(cover).live!, true);
  assert.match(await shell('mount --rbind "$1" "$2"', path, store.dataDir), /^mount: /);
  const asRunc = await shell(
    'unshare --mount --propagation=slave mount --rbind "$1" "$2"',
    path,
    store.dataDir,
  );
  assert.equal(await isUnbindableInNewNamespace(cover), asRunc !== "");
  // As after a boot.
  mounts.unblock(cover);
  assert.match(await shell('busybox touch "$1/new"', path), /not permitted/);
  assert.deepEqual(
    [await blockManagedDirectories(store.dataDir), await blockManagedDirectories(store.dataDir)],
    [[], []],
  );
  assert.match(await photo(), FAILS);
});

Deno.test("a managed directory follows no link in its parents", async () => {
  await using site = await managedDirectory();
  const { dir, cover, mounts, volume, store, consent } = site;
  await shell('cd "$1"; mv "site 1" renamed; mkdir -p other/data; ln -s other "site 1"', dir);
  await site.show();
  assert.equal(await shell('cd "$1"; cat renamed/data/photo; ls other/data', dir), "live");
  mounts.unblock(cover);
  assert.equal((await blockManagedDirectories(store.dataDir)).length, 1);
  assert.match((await consent.obstacle(`${dir}/site 1/more`))!, /symbolic link/);
  assert.match((await consent.obstacle(`${cover.path}/inner`))!, /is a managed directory/);
  assert.match((await consent.obstacle(volume))!, /overlaps/);
});

Deno.test("a managed directory is sealed only once no program can write there", async () => {
  await using site = await managedDirectory();
  const { path, cover, mounts } = site;
  await site.show();
  await using user = new OpenShell(), service = OpenShell.unshared("slave");
  for (const each of [user, service]) await each.run(`cd '${path}'; exec 3>>log`);
  await assert.rejects(mounts.seal(cover), /: bash \(pid \d+\).* is still writing there/);
  assert.equal(await site.photo(), "live");
  await user.run("exec 3>&-");
  await assert.rejects(
    mounts.seal(cover),
    new RegExp(`: bash \\(pid ${await service.run("echo $$")}\\) is still writing`),
  );
  await service.run("exec 3>&-; cd /");
  await mounts.seal(cover);
  assert.match(await user.run("touch late"), /Read-only/);
  assert.match(await service.run(`ls '${path}'`), FAILS);
  await site.show();
  assert.equal(await service.run(`cat '${path}/photo'`), "live");
});

Deno.test("a managed directory is not sealed while its volume cannot be searched", async () => {
  await using site = await managedDirectory();
  const { cover, mounts, volume } = site;
  await shell('rm -r "$1"; ln -s "$1" "$1"', volume);
  await assert.rejects(mounts.seal(cover), /loop of symbolic links/);
  await Deno.remove(volume);
  await mounts.seal(cover);
});

Deno.test("a program that writes to a renamed volume prevents the seal", async () => {
  await using site = await managedDirectory();
  await site.show();
  await using service = OpenShell.unshared("private");
  await service.run(`cd '${site.path}'; exec 3>>log`);
  await shell('mv "$1" "$1.renamed"', site.volume);
  await assert.rejects(site.mounts.seal(site.cover), /is still writing there/);
});

Deno.test("a path does not lead to its mount below a renamed or mounted-over parent", async () => {
  await using site = await managedDirectory();
  const { dir, path, cover } = site;
  assert(leadsTo(path, cover));
  await site.show();
  assert(leadsTo(path, cover));
  await shell('cd "$1"; mv "site 1" old; mkdir -p "$2"', dir, path);
  assert(!leadsTo(path, cover));
  assert(leadsTo(`${dir}/old/data`, cover));
  await shell('mount -t tmpfs tmpfs "$1/old"', dir);
  assert(!leadsTo(`${dir}/old/data`, cover));
});

Deno.test("a managed directory ends with the live files, the old directory or nothing", async () => {
  const cases: [Remains | "files", RegExp, prepare?: string][] = [
    ["files", /^live$/],
    ["original", /^old$/],
    ["nothing", /No such file/],
    ["files", /^live$/, "mount -t tmpfs tmpfs data"],
    ["original", /^old$/, "mount -t tmpfs tmpfs data"],
  ];
  for (const [remains, expected, prepare] of cases) {
    await using site = await managedDirectory(prepare);
    await Deno.rename(site.volume, `${site.volume}.away`);
    await assert.rejects(site.end("files"), /does not exist/);
    assert.match(await site.photo(), FAILS);
    await Deno.rename(`${site.volume}.away`, site.volume);
    await site.show();
    await shell('cd "$1"; chmod u+s photo; mknod null c 1 3', site.path);
    await site.end(remains);
    assert.match(await site.photo(), expected);
    assert.equal(await shell('find "$1/site 1" -perm -u+s -o -type c', site.dir), "");
    assert.deepEqual(
      [await site.store.list(), mountsOfManagedDirectory(site.cover).failing],
      [[], undefined],
    );
  }
});

Deno.test("a released directory loses setuid bits and devices, but not setgid directories", async () => {
  await using site = await managedDirectory();
  await shell(
    'cd "$1"; chmod 6755 photo; chmod 2775 .; mknod null c 1 3; mknod -m 0 whiteout c 0 0',
    site.volume,
  );
  await removeSetuidAndDevices(site.volume);
  assert.equal(
    await shell('cd "$1"; stat -c "%n %a" . *', site.volume),
    ". 2775\nphoto 755\nwhiteout 0",
  );
});

Deno.test("no setuid bit or capability leaves a managed directory", async () => {
  await using site = await managedDirectory();
  const tools = (path: string) => shell('find "$1" -name tool -printf "%m "; getcap -r "$1"', path);
  await shell('cd "$1"; : >tool; chmod 6755 tool; setcap cap_wake_alarm=p tool', site.volume);
  assert.match(await tools(site.volume), /^6755 .*cap_wake_alarm/);
  await site.end("files");
  assert.equal(await tools(site.path), "755");
});

Deno.test("the copy that ends a managed directory follows no link in its draft", async () => {
  await using site = await managedDirectory();
  const draft = `${site.store.dataDir}/${OLD_DIRECTORIES}/draft-${site.cover.id}`,
    other = `${site.dir}/other`;
  await shell('mkdir "$1" "$2"; ln -s "$2" "$1/files"', draft, other);
  await assert.rejects(site.end("files"), /symbolic link/);
  assert.equal(await shell('ls "$1"', other), "");
});

Deno.test("the FUSE mount of a user is no managed directory", () => {
  const managed = {
    id: "cover_1",
    application: "site",
    path: "/srv/a",
    volume: "site.a",
    askedAtMs: 0,
  };
  const found = [0, 1000].map((uid) => {
    const table = parseMountTable(
      `2 1 0:9 / /mnt rw - fuse.cover_1 hypercore:site rw,user_id=${uid},group_id=0`,
    );
    return [mountsOfManagedDirectory(managed, table).failing?.path, managedMounts(table).length];
  });
  assert.deepEqual(found, [["/mnt", 1], [undefined, 0]]);
});

Deno.test("programs of the machine neither keep a mirror nor write to one that has left", async (t) => {
  await using site = await managedDirectory();
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [a, b] = nodes, { path, cover, mounts } = site;
  for (const node of nodes) await node.copy.create({ sizeBytes: MIN_COPY_BYTES, isBlank: node !== a });
  await a.copy.primary.resync(b, FULL_SPEED);
  const mount = async () => {
    await a.mount([b]);
    using files = openRoot(a.data);
    mounts.cover(cover, files);
  };
  await mount();
  await using user = new OpenShell(), other = OpenShell.unshared("private");

  await t.step("a planned unmount is clean, and keeps what they have not synced", async () => {
    for (const each of [user, other]) await each.run(`cd '${path}'; exec 3>>log; echo unsynced >&3`);
    assert.equal(await a.copy.primary.unmount(), true);
    for (const each of [user, other]) assert.match(await each.run("echo late >&3"), /Input\/output error/);
    assert.match(await site.photo(), FAILS);
    await a.assertEqualTo(b);
    await mount();
    assert.equal(await user.run(`cat '${path}/log'`), "unsynced\nunsynced");
  });

  await t.step("at the end of the lease, the watchdog lets the path and open files fail", async () => {
    await user.run(`exec 4>>'${path}/log'`);
    const fence = new WatchdogFence({ stateDir: a.site.dir, containerdNamespace: "unused" });
    await using _ = { [Symbol.asyncDispose]: () => fence.set(new Map()) };
    await b.kill("export", "SIGSTOP");
    await fence.set(new Map([[cover.id, [{ atMs: 0, heartbeat: { copyId: a.id, leaseMs: 1_000 } }]]]));
    await until("it is uncovered", () => mountsOfManagedDirectory(cover).live === undefined);
    assert.match(await site.photo(), FAILS);
    await until(
      "the open file fails",
      async () => /Input\/output error/.test(await user.run("echo late >&4")),
    );
  });
});

Deno.test("copies keep setgid directories, though their programs cannot set that bit", async () => {
  await using site = await managedDirectory();
  const { signal } = new AbortController(), { volume: root } = site;
  await shell(
    'install -d -m 2770 -g 33 "$1/part/shared"; : >"$1/new"; mv "$1/new" "$1/part/shared"; mv "$1/photo" "$1/part"',
    root,
  );
  const modes = (subpath: string) =>
    shell('cd "$1"; stat -c "%a %g" shared shared/new photo', `${root}/${subpath}`);
  await using chmod = new FileHelper("chmod", ["2644", `${root}/part/photo`], {
    writable: [root],
    dropsSetId: true,
    signal,
  });
  await chmod.end();
  using files = openRoot(root), copy = files.openOrCreate("copy");
  await copyInto(copy, { source: `${root}/part` });
  for (const name of ["part", "copy"]) assert.equal(await modes(name), "2770 33\n644 0\n644 0");
});

Deno.test("the programs of copies cannot set a setuid bit or a capability", async () => {
  await using site = await managedDirectory();
  const { signal } = new AbortController(), path = `${site.volume}/photo`;
  const script = 'chmod 600 "$0"; chmod 4600 "$0"; ! setcap cap_wake_alarm=p "$0"';
  await using helper = new FileHelper("sh", ["-ec", script, path], {
    writable: [site.volume],
    dropsSetId: true,
    signal,
  });
  await helper.end();
  assert.equal(await shell('stat -c %a "$1"; getcap "$1"', path), "600");
});

Deno.test("root in a user namespace can neither reach nor plant a store of old directories", async () => {
  await using site = await managedDirectory(
    "mkdir own planted; mount -t tmpfs tmpfs own; mount -t tmpfs tmpfs planted",
  );
  const { mounts } = site, [own, planted] = ["own", "planted"].map((name) => `${site.dir}/site 1/${name}`);
  const open = async (path: string) => {
    using parent = openRoot(path), _oldDirectories = await mounts.openOldDirectories(parent);
  };
  await shell('umask 077; mkdir -p "$1/draft"', `${planted}/${OLD_DIRECTORIES}`);
  for (let attempt = 0; attempt < 2; attempt++) {
    await open(own);
    await assert.rejects(open(planted), /users other than root/);
  }
  for (const command of ["ls", "chown 0", "chmod 777"]) {
    assert.match(
      await shell(`unshare --map-root-user busybox ${command} "$1"`, `${own}/${OLD_DIRECTORIES}`),
      /originals.*(denied|not permitted)/,
    );
  }
});
