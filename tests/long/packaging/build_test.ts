import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { TestDisk } from "../../support/disk.ts";
import { denoArgs } from "../../e2e/support/deno_args.ts";

const ROOT = join(dirname(fileURLToPath(import.meta.url)), "../../..");

interface Result {
  code: number;
  out: string;
  err: string;
}

async function command(
  program: string,
  args: string[],
  env: Record<string, string> = {},
  cwd = ROOT,
): Promise<Result> {
  const output = await new Deno.Command(program, { args, env, cwd, stdin: "null" }).output();
  const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes).trim();
  return { code: output.code, out: text(output.stdout), err: text(output.stderr) };
}

/** Returns the directory of the only unpacked program in a cache. */
function unpacked(cache: string): string {
  const names = [...Deno.readDirSync(cache)].map(({ name }) => name).filter((name) => !name.startsWith("."));
  assert.equal(names.length, 1);
  return join(cache, names[0]);
}

Deno.test("the build is one self-contained executable", async (t) => {
  const dir = await Deno.makeTempDir({ prefix: "hc-build-" });
  const hypercore = join(dir, "hypercore");
  const run = (args: string[], cache: string, env: Record<string, string> = {}) =>
    command(hypercore, args, { HYPERCORE_CACHE_DIR: cache, ...env });
  try {
    // Deno compiles with itself as the base runtime, but the result is not our program.
    const built = await command("tools/build.sh", [hypercore], { DENORT_BIN: Deno.execPath() });
    assert.equal(built.code, 0, built.err);
    assert.match(built.err, /did not print .*\nthe compiled executable does not work; packing instead$/);
    assert.match(built.out, /self-extracting/);

    await t.step("concurrent first runs succeed and leave one unpacked copy", async () => {
      const cache = join(dir, "b");
      const results = await Promise.all(Array.from({ length: 2 }, () => run(["version"], cache)));
      assert.deepEqual(results.map(({ code }) => code), [0, 0], JSON.stringify(results));
      assert.equal([...Deno.readDirSync(cache)].length, 1);
      assert.equal(Deno.statSync(cache).mode! & 0o777, 0o700);
    });
    await t.step("version prints the kind of build", async () => {
      const { code, out } = await run(["version", "--json"], join(dir, "b"));
      assert.equal(code, 0);
      assert.equal(JSON.parse(out).build, "self-extracting");
      assert.match(JSON.parse(out).deno, /^\d+\.\d+\.\d+$/);
    });
    await t.step("it enters a working directory anew that was set aside and deleted", async () => {
      const script =
        `mkdir -p aside/site site; cd site; mv -T "$PWD" ../aside/site; rmdir ../site; mkdir "$PWD"
        echo 'services: {web: {image: a}}' >"$PWD/compose.yaml"; "$0" config --services`;
      const { out, err } = await command("sh", ["-c", script, hypercore], {
        HYPERCORE_CACHE_DIR: join(dir, "b"),
      }, dir);
      assert.equal(out, "web", err);
    });
    await t.step("a damaged unpacked copy is replaced", async () => {
      const cache = join(dir, "b");
      const main = join(unpacked(cache), "main.js");
      for (
        const damage of [
          () => Deno.removeSync(main),
          () => Deno.truncateSync(main, 10),
          () => Deno.chmodSync(main, 0o666),
          () => Deno.utimeSync(main, 1, 1),
        ]
      ) {
        damage();
        assert.equal((await run(["version"], cache)).code, 0);
        assert.equal(Deno.statSync(main).mode! & 0o777, 0o400);
      }
    });
    await t.step("old unpacked copies are removed from the cache, and nothing else", async () => {
      const cache = join(dir, "shared"), program = ["hypercore", "main.js", "build.json"];
      const ours = { ["a".repeat(32)]: program, ".hypercore-new.abcdef": ["main.js"] };
      const others = { photos: ["a"], ".new.photos": ["a"], ["b".repeat(32)]: ["a"], saved: program };
      for (const [name, files] of Object.entries({ ...ours, ...others })) {
        await Deno.mkdir(join(cache, name), { recursive: true, mode: 0o700 });
        for (const file of files) await Deno.writeTextFile(join(cache, name, file), "");
        await Deno.utime(join(cache, name), 1, 1);
      }
      assert.equal((await run(["version"], cache)).code, 0);
      const left = new Set(Deno.readDirSync(cache).map(({ name }) => name));
      assert.deepEqual(
        Object.keys({ ...ours, ...others }).filter((name) => left.has(name)),
        Object.keys(others),
      );
    });
    await t.step("a build does not replace a directory with other files", async () => {
      for (const HYPERCORE_BUILD of ["bundle", "pack"]) {
        const { code, err } = await command("tools/build.sh", [join(dir, "shared/photos")], {
          HYPERCORE_BUILD,
        });
        assert.equal(code, 1);
        assert.match(err, /cannot (bundle to|build) .*photos: it is /);
        await Deno.stat(join(dir, "shared/photos/a"));
      }
    });
    await t.step("an unpacked copy runs on a full disk", async () => {
      await using disk = await TestDisk.create({ sizeBytes: 160 << 20 });
      const cache = join(disk.path, "cache");
      await command("cp", ["-a", join(dir, "b"), cache]);
      await Deno.remove(join(unpacked(cache), "deno-commands"), { recursive: true });
      await Deno.mkdir(join(unpacked(cache), "deno-commands"));
      await disk.fill();
      const { code, err } = await run(["version"], cache);
      assert.deepEqual([code, err], [0, ""]);
      assert.deepEqual([...Deno.readDirSync(join(unpacked(cache), "deno-commands"))], []);
    });
    await t.step("an unwritable cache is reported in one line", async () => {
      const { code, err } = await run(["version"], "/proc/hypercore");
      assert.equal(code, 126);
      assert.match(err, /^hypercore: cannot create the cache \/proc\/hypercore; set HYPERCORE_CACHE_DIR .*$/);
    });
    await t.step("root rejects a cache that other users could modify", async () => {
      for (const [name, mode, owner] of [["open", 0o777, 0], ["others", 0o700, 65534]] as const) {
        const cache = join(dir, name);
        await Deno.mkdir(cache);
        await Deno.chmod(cache, mode);
        await Deno.chown(cache, owner, owner);
        const { code, err } = await run(["version"], cache);
        assert.equal(code, 126);
        assert.match(err, /others may write|belongs to user 65534/);
      }
      const parent = join(dir, "parent");
      await Deno.mkdir(parent);
      await Deno.chown(parent, 65534, 65534);
      assert.match((await run(["version"], join(parent, "cache"))).err, /belongs to user 65534/);
      await Deno.symlink(join(dir, "b"), join(dir, "link"));
      assert.match((await run(["version"], join(dir, "link"))).err, /symbolic link/);
    });
    await t.step("a damaged executable is reported", async () => {
      const bad = join(dir, "bad");
      await Deno.copyFile(hypercore, bad);
      const file = await Deno.open(bad, { write: true });
      await file.seek(-1000, Deno.SeekMode.End);
      await file.write(new Uint8Array(10));
      file.close();
      const { code, err } = await command(bad, ["version"], { HYPERCORE_CACHE_DIR: join(dir, "c") });
      assert.equal(code, 126);
      assert.match(err, /is damaged: its payload does not have the hash/);
      const unpackedCache = { HYPERCORE_CACHE_DIR: join(dir, "b") };
      assert.match(
        (await command(bad, ["install", "--root", join(dir, "bad-root")], unpackedCache)).err,
        /is damaged/,
      );
    });
    await t.step("output to a full disk is reported in one line", async () => {
      const env = { HYPERCORE_CACHE_DIR: join(dir, "b") };
      const { code, err } = await command("sh", ["-c", '"$0" version >/dev/full', hypercore], env);
      assert.equal(code, 1);
      assert.match(err, /^hypercore: Cannot write the output: No space left.*$/);
    });
    await t.step("it works from PATH, through a symbolic link and without HOME", async () => {
      await Deno.symlink(hypercore, join(dir, "hc"));
      const env = ["-i", `PATH=${dir}:/usr/bin:/bin`, `HYPERCORE_CACHE_DIR=${join(dir, "b")}`];
      const { code, out } = await command("/usr/bin/env", [...env, "hc", "version"], {}, "/");
      assert.equal(code, 0);
      assert.match(out, /^hypercore \d/);
    });
    await t.step("it installs itself", async () => {
      const root = join(dir, "root");
      const { code, err } = await run(["install", "--root", root], join(dir, "b"));
      assert.equal(code, 0, err);
      assert.equal((await command("cmp", [hypercore, join(root, "usr/local/bin/hypercore")])).code, 0);
    });
    await t.step("arguments and exit codes pass through", async () => {
      const cache = join(dir, "b");
      assert.equal((await run(["stop", "a b"], cache)).code, 2);
      assert.match((await run(["stop", "a  'b"], cache)).err, /"a {2}'b" is not a workload's id/);
      assert.equal((await run(["exec", "w"], cache)).code, 125);
    });
    await t.step("a first run keeps its pid and umask, and has its name and the tested flags", async () => {
      const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
      const child = new Deno.Command(hypercore, {
        args: ["list", "--api", `127.0.0.1:${listener.addr.port}`],
        env: { HYPERCORE_CACHE_DIR: join(dir, "first") },
      }).spawn();
      try {
        const connection = await listener.accept();
        assert.equal(Deno.readTextFileSync(`/proc/${child.pid}/comm`), "hypercore\n");
        const words = Deno.readTextFileSync(`/proc/${child.pid}/cmdline`).split("\0");
        const tested = denoArgs(["list"], [], unpacked(join(dir, "first")));
        assert.deepEqual(words.slice(1, tested.length + 1), tested);
        const umask = (pid: string | number) =>
          Deno.readTextFileSync(`/proc/${pid}/status`).match(/^Umask:.*$/m)?.[0];
        assert.equal(umask(child.pid), umask("self"));
        connection.close();
      } finally {
        listener.close();
        child.kill();
        await child.status;
      }
    });
    await t.step("the process list does not show the token or key of a running command", async () => {
      const key = new Uint8Array(32).toBase64();
      for (
        const args of [
          ["events", "--token", key],
          ["list", `--token=${key}`],
          ["gossip", "keys", "install", key],
        ]
      ) {
        using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
        await using child = new Deno.Command(hypercore, {
          args: [...args, "--api", `127.0.0.1:${listener.addr.port}`],
          env: { HYPERCORE_CACHE_DIR: join(dir, "b") },
          stderr: "null",
        }).spawn();
        using _connection = await listener.accept();
        const line = Deno.readTextFileSync(`/proc/${child.pid}/cmdline`);
        assert(line.includes(args.join("\0").replace(key, "*".repeat(key.length))), line);
      }
    });
    await t.step("it passes its self-test without root", async () => {
      const cache = join(dir, "first");
      await Deno.chmod(dir, 0o755);
      await command("chown", ["-R", "65534", cache]);
      const script = await Deno.readTextFile(join(ROOT, "tools/self-test.sh"));
      const args = ["--reuid=65534", "--regid=65534", "--clear-groups", "sh", "-c", script, "sh", hypercore];
      const { code, out, err } = await command("setpriv", args, {
        HYPERCORE_CACHE_DIR: cache,
        HOME: cache,
        TMPDIR: cache,
      }, dir);
      assert.equal(code, 0, out + err);
    });
    await t.step("the self-test names the part whose file is missing", async () => {
      const bundle = unpacked(join(dir, "first"));
      for (const file of ["proxy_worker.js", "dashboard.css"]) await Deno.remove(join(bundle, file));
      const { code, out } = await command(Deno.execPath(), denoArgs(["agent", "--self-test"], [], bundle));
      assert.deepEqual([code, out.match(/^.*?(?=: failed)/gm)], [1, ["dashboard files", "proxy"]]);
    });
    await t.step("its Debian package has units, manual pages, completions and licences", async () => {
      const tool = async (...args: string[]) => {
        const { code, out, err } = await command(Deno.execPath(), ["run", "-A", ...args], {
          SOURCE_DATE_EPOCH: "86400",
        });
        assert.equal(code, 0, err);
        return out;
      };
      await Deno.link(hypercore, join(dir, "hypercore-linux-amd64"));
      await Deno.writeTextFile(join(dir, "components.txt"), await tool("tools/release/components.ts"));
      await tool("tools/release/package.ts", "amd64", dir);
      const script = `dpkg-deb --raw-extract hypercore_*_amd64.deb package; cd package
        cmp usr/bin/hypercore ../hypercore; md5sum --quiet --check DEBIAN/md5sums; sh -n DEBIAN/preinst; sh -n DEBIAN/postinst; sh -n DEBIAN/prerm
        grep '^Depends: .* containerd,' DEBIAN/control
        grep -x 'ExecStart=/usr/bin/hypercore agent' usr/lib/systemd/system/hypercore.service
        zgrep json usr/share/man/man1/hypercore-volume-list.1.gz
        test -s usr/share/bash-completion/completions/hypercore
        grep -x 'preact [0-9.]* MIT' usr/share/doc/hypercore/copyright
        test -z "$(find . -type f -newermt @86400)"`;
      const { code, err } = await command("sh", ["-exc", script], {}, dir);
      assert.equal(code, 0, err);
    });
    await t.step("the bundle has no paths of Deno's cache", async () => {
      const search = [
        "-lE",
        "/(commander|hono)/[0-9]",
        "agent.js",
        "commands.js",
        "everyday.js",
        "simple.js",
        "proxy_worker.js",
      ];
      assert.deepEqual(await command("grep", search, {}, unpacked(join(dir, "b"))), {
        code: 1,
        out: "",
        err: "",
      });
    });
    await t.step("the build is reproducible", async () => {
      const again = join(dir, "again");
      await command("tools/build.sh", [again], { HYPERCORE_BUILD: "pack" });
      const { code } = await command("cmp", [hypercore, again]);
      assert.equal(code, 0);
    });
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
