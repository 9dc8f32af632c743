import assert from "node:assert/strict";
import { TestDisk } from "../../../../tests/support/disk.ts";
import { holdRoots } from "./held_roots.ts";

/** Shell script that enters an overlayfs as a container does, closes its output, and exits at the end of its input. */
const CONTAINER = `mkdir lower upper work root; cp /bin/busybox lower/
mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay root
exec chroot root /busybox sh -c 'exec >&-; read -r line'`;

Deno.test("a container whose root is held stops without syncing the disk below it", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 32 << 20 });
  const container = new Deno.Command("unshare", {
    args: ["--mount", "sh", "-ec", CONTAINER],
    cwd: disk.path,
    stdin: "piped",
    stdout: "piped",
  }).spawn();
  await new Response(container.stdout).text();
  const running = (Pid: number) => ({ State: { Running: true, Paused: false, StartedAt: "", Pid } });
  // ext4 gives a file its blocks only when it writes them.
  const isWritten = async () => {
    const { stdout } = await new Deno.Command("/usr/sbin/filefrag", { args: ["-v", `${disk.path}/other`] })
      .output();
    return !new TextDecoder().decode(stdout).includes("delalloc");
  };
  {
    await using _roots = await holdRoots([running(2 ** 30), running(container.pid)]);
    await Deno.writeTextFile(`${disk.path}/other`, "another program's data");
    await container.stdin.close();
    await container.status;
    assert.equal(await isWritten(), false);
  }
  assert.equal(await isWritten(), true);
});
