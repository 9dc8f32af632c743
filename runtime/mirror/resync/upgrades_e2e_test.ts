import assert from "node:assert/strict";
import { storageDaemonDir } from "../../../tests/support/storage_daemon.ts";
import { EXT4_FEATURES } from "../../kernel/disk_level.ts";
import { runCommand } from "../../lib/command.ts";
import { writeAtomically } from "../../lib/files.ts";
import { silentLog } from "../../lib/log.ts";
import { findProgram } from "../../lib/programs.ts";
import { MIN_COPY_BYTES } from "../contract.ts";
import { DAEMON_PROGRAM } from "../daemon.ts";
import { QemuBlockStore } from "../mod.ts";

/** A block store whose programs can be replaced by scripts. */
async function machine() {
  const stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const path = stack.adopt(Deno.env.get("PATH")!, (path) => Deno.env.set("PATH", path));
  Deno.env.set("PATH", `${dir}:${path}`);
  const store = stack.use(new QemuBlockStore({ stateDir: dir, log: silentLog }));
  const install = (name: string, script: string) =>
    writeAtomically(`${dir}/${name}`, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  return Object.assign(stack, { dir, path, store, install });
}

for (const path of ["two-trip", "one-trip"] as const) {
  Deno.test(`the ${path} QEMU has all interfaces, and an upgrade without is noticed`, async () => {
    const daemon = `${await storageDaemonDir(path)}/${DAEMON_PROGRAM} "$@"`;
    await using node = await machine();
    await node.install(DAEMON_PROGRAM, daemon);
    assert.equal(await node.store.defect(), undefined);
    await node.install(DAEMON_PROGRAM, `${daemon} | sed 's/"x-/"/g'`);
    assert.match(
      (await node.store.defect())!,
      /lacks x-blockdev-change, x-debug-query-block-graph, blockdev-backup.x-perf, so/,
    );
    assert.equal(await node.store.lacks(), undefined, "it can still be a mirror");
  });
}

Deno.test("a QEMU without FUSE exports or quorum is found before the node has a copy", async () => {
  const daemon = `${await storageDaemonDir("two-trip")}/${DAEMON_PROGRAM}`;
  await using node = await machine();
  for (const feature of ["fuse", "quorum"]) {
    // The real daemon gets a name that it does not know in place of the feature's.
    const rename =
      `for each; do shift; set -- "$@" "$(echo "$each" | sed 's/"${feature}"/"no-${feature}"/')"; done`;
    await node.install(DAEMON_PROGRAM, `${rename}; exec ${daemon} "$@"`);
    const message = new RegExp(`fails a trial \\([^{]*no-${feature}.*\\); install a QEMU that has`);
    assert.match((await node.store.lacks())!, message);
    assert.match((await node.store.defect({ hasCopies: false }))!, message);
  }
  await node.install(DAEMON_PROGRAM, `exec ${daemon} "$@"`);
  assert.equal(await node.store.lacks(), undefined);
  Deno.env.set("PATH", "/nonexistent");
  assert.equal(await node.store.defect({ hasCopies: false }), undefined);
});

Deno.test("an image has the same features of ext4, whatever the machine prefers", async () => {
  await using node = await machine();
  const config = `${node.dir}/mke2fs.conf`;
  const image = `${node.dir}/image`;
  await Deno.writeTextFile(
    config,
    "[fs_types]\next4 = {\nfeatures = has_journal,metadata_csum_seed,orphan_file\n}\n",
  );
  await node.install("mke2fs", `MKE2FS_CONFIG=${config} ${findProgram("mke2fs", node.path.split(":"))} "$@"`);
  await node.store.copy("0123456789abcdef", image).create({ sizeBytes: MIN_COPY_BYTES });
  const { stdout } = await runCommand({ program: "dumpe2fs", args: ["-h", image], timeoutMs: 60_000 });
  assert.deepEqual(
    /^Filesystem features: +(.*)/m.exec(stdout)![1].split(" "),
    EXT4_FEATURES.split(",").slice(1),
  );
});
