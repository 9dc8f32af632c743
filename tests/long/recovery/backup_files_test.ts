/** Single files of backups, and exports of a volume in use, on three real agents. `make test-long NAME=recovery` runs it. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { execFileSync } from "node:child_process";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";
import { startTarget } from "../../support/offsite_targets.ts";

const IMAGE = "test/photos:1";
/** More than the buffers between tar and a client hold, so that an export waits for its reader; MiB. */
const LARGE_MIB = 32;

Deno.test("files come back from backups and exports while their workload runs", async (t) => {
  await using target = await startTarget("folder");
  await using cluster = await LiveCluster.start(3);
  const [n1, n2] = cluster.agents;
  const config = { Entrypoint: ["sh", "-c", "trap exit TERM; sleep 1000000 & wait"], Cmd: [] };
  await n1.load(await busyboxImage({ config }), IMAGE);
  const spawn = () =>
    n1.spawn(IMAGE, "--name", "web", "--node", "n1", "--volume", "photos:/srv:copies=2,min_copies=1");
  await spawn();
  const [, mirror] = await untilInSync(cluster, { name: "photos", count: 2 });
  const sh = (script: string) => n1.ok("exec", "web", "sh", "-ec", `cd /srv; ${script}`);
  await sh("mkdir -m 750 album; echo offsite >album/a; chown -R 33:34 album");
  await n1.ok("backup", "offsite", "set", target.url);
  await n1.ok("backup", "offsite", "backup");

  await t.step("a deleted folder returns from an offsite backup, with its owners", async () => {
    await sh("rm -r album");
    const copy = () => n2.cli(["cp", "--at", "latest", "web:/srv/album", "web:/srv"]);
    assert.match((await copy()).err, /^as of \S+ from the offsite backup$/m);
    assert.equal(
      await sh("stat -c '%u:%g %a' album album/a; cat album/a"),
      "33:34 750\n33:34 644\noffsite\n",
    );
    assert.match((await copy()).err, /"web:\/srv\/album" exists/);
    assert.match(await n2.ok("audit", "--json"), /BackupFileService\/Read[^}]*\/srv\/album/);
  });

  await t.step("a backup on a node goes before an offsite one, except with --offsite", async () => {
    await sh("echo node >album/a");
    await n2.ok("volume", "backup", "photos");
    assert.equal(untar(await n1.ok("cp", "--at", "latest", "photos:/album/a", "-"), "a"), "node\n");
    await n1.ok("cp", "--offsite", "photos:/", `${n1.dir}/old/`);
    assert.equal(await Deno.readTextFile(`${n1.dir}/old/album/a`), "offsite\n");
  });

  const fill = (source: string) =>
    sh(`for name in a b; do dd if=${source} of=$name bs=1M count=${LARGE_MIB} conv=notrunc,fsync; done`);
  /** Starts an export through another node, and stops reading it after its first bytes. */
  const startExport = async () => {
    const child = n2.spawnCli(["volume", "export", "photos"]), err = new Response(child.stderr).text();
    const chunks = child.stdout.values(), first = await chunks.next();
    if (first.done) assert.fail(await err);
    const finish = async () => {
      const archive = Buffer.concat([first.value, ...await Array.fromAsync(chunks)]);
      return { archive, err: await err, code: (await child.status).code };
    };
    return { child, finish };
  };

  await t.step("an export has the data of its start, and holds up no new workload", async () => {
    await fill("/dev/urandom");
    const before = await sh("md5sum <a; md5sum <b"), { finish } = await startExport();
    await fill("/dev/zero");
    await n1.ok("stop", "web");
    await spawn();
    const { archive, code, err } = await finish();
    assert.equal(code, 0, err);
    const sums = ["./a", "./b"].map((name) => untar(archive, name, "md5sum"));
    assert.equal(sums.join(""), before);
  });

  await t.step("an export ends with its client", async () => {
    const { child, finish } = await startExport();
    child.kill("SIGKILL");
    await finish();
    await cluster.until(
      "the export has ended",
      async () => !(await n1.call("hypercore.v1.VolumeService/ListOperations")).text.includes("export"),
    );
  });

  await t.step("a move breaks the snapshot, and the export fails", async () => {
    const { finish } = await startExport();
    await n1.ok("move", "web", "--to", mirror.name, "--min-uptime", "1s");
    const { code, err } = await finish();
    assert.match(err, /Cannot export volume "photos": .*snapshot/);
    assert.equal(code, 1);
    assert.equal(await sh("cat album/a"), "node\n");
  });
});

/** Returns what a command prints for one file of an archive. */
function untar(input: string | Uint8Array, name: string, command = "cat"): string {
  return execFileSync("tar", ["--extract", `--to-command=${command}`, name], { input, encoding: "utf8" });
}
