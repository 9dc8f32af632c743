import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { awaitDisk } from "../../../agent/node/data_disk.ts";
import { shell } from "../../../runtime/managed_directories/testing.ts";
import { runCli } from "../../testing/run_cli.ts";

Deno.test("install puts the data on a second disk, and nothing works below it", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const root = await Deno.makeTempDir();
  const sh = (script: string) => shell(`cd "$1" || exit; ${script}`, root);
  stack.defer(async () => void await sh('umount large-disk; rm -r "$1"'));
  await sh(
    "mkdir etc large-disk device; touch device/photo; echo '/dev/vdb /large-disk ext4 nofail' >etc/fstab",
  );
  const version = { version: "1.0.0", commit: "c", formats: { data: 1 }, oldestFormats: { data: 1 } };
  await Deno.writeTextFile(`${root}/build`, `#!/bin/sh\necho '${JSON.stringify(version)}'`, { mode: 0o755 });
  const cli = async (...args: string[]) => {
    const { out, err } = await runCli([...args, "--root", root]);
    return out + err;
  };
  const install = (...flags: string[]) => cli("install", "--binary", `${root}/build`, ...flags);
  const disk = { dataDir: `${root}/large-disk/node`, dataMount: `${root}/large-disk` };

  await step("a missing disk and a directory with other files are refused", async () => {
    assert.match(await install("--data-dir=/large-disk/node"), /run "mount \/large-disk"/);
    assert.match(await install("--data-dir=/typo/node"), /there is no directory/);
    await sh("mount --bind device large-disk");
    assert.match(await install("--data-dir=/large-disk"), /it contains other files/);
    assert.equal(await sh("ls etc"), "fstab");
  });

  await step("the settings and the units get the disk, and keep it", async () => {
    assert.match(await install("--data-dir=/large-disk/node/"), /is on the disk at \/large-disk,/);
    assert.equal(
      await sh(
        "grep ^HYPERCORE_DATA etc/default/*; grep After etc/systemd/system/*.d/data-disk.conf; stat -c %a device/node",
      ),
      "HYPERCORE_DATA_DIR=/large-disk/node\nHYPERCORE_DATA_MOUNT=/large-disk\nAfter=large\\x2ddisk.mount\n700",
    );
    assert.equal(await sh("realpath device/node/covers"), `${root}/var/lib/hypercore-boot/covers`);
    await runCli(["node", "allow", "host-pid"], {
      files: { "/etc/default/hypercore": `HYPERCORE_DATA_DIR=${disk.dataDir}` },
    });
    assert.match(await sh("cat device/node/allowed; echo 1 >device/node/format"), /host-pid/);
    assert.match(await install(), /^nothing to change/);
    assert.match(await install("--data-dir=/large-disk/other"), /has its keys and volumes in/);
  });

  await step("without the disk, commands refuse, and the agent waits", async () => {
    await sh("umount large-disk; sha256sum build >SHA256SUMS");
    const waiting = awaitDisk(disk, stack.adopt(new AbortController(), (each) => each.abort()).signal);
    for (
      const text of [
        await install(),
        await cli("uninstall"),
        await cli("upgrade", "--binary", `${root}/build`),
      ]
    ) {
      assert.match(text, /is not mounted at/);
    }
    assert.deepEqual(readdirSync(disk.dataMount), []);
    assert.equal(await Promise.race([waiting, "waiting"]), "waiting");
    await sh("mount --bind device large-disk");
    assert.equal(await waiting, true);
    assert.match(await cli("uninstall"), /^remove .*data-disk.conf$/m);
  });
});
