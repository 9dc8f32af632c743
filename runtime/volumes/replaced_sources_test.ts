import assert from "node:assert/strict";
import { parseMountTable } from "./mount_table.ts";
import { findReplacedMounts, oldSourceOf } from "./replaced_sources.ts";

const ROOT = "1 0 8:1 / / rw - ext4 /dev/sda1 rw";
const DISK = "2 1 8:17 / /srv rw - ext4 /dev/sdb1 rw";

/** `own` is the device and root of what the task has at /data, which was started with /srv/data. */
function oldSource(own: string, { node = [ROOT], isInVolume = false, mountPoint = "/data" } = {}) {
  return oldSourceOf(
    { source: "/srv/data", target: "/data", mountPoint, isReadOnly: false, isInVolume },
    {
      node: parseMountTable(node.join("\n")),
      task: parseMountTable(`9 8 ${own} /data rw - ext4 /dev/old rw`),
    },
  );
}

Deno.test("a mount of the file that is at its source is not replaced", () => {
  assert.equal(oldSource("8:1 /srv/data"), undefined);
  assert.equal(oldSource("8:17 /data", { node: [ROOT, DISK] }), undefined);
  const hidden = "3 1 8:33 / /srv/data rw - ext4 /dev/sdc1 rw";
  assert.equal(oldSource("8:17 /data", { node: [ROOT, hidden, DISK] }), undefined);
});

Deno.test("the mount tables tell what has become of a replaced source", () => {
  assert.deepEqual(oldSource("8:1 /srv/data//deleted"), { cause: "deleted", location: "" });
  assert.deepEqual(oldSource("8:17 /old/data", { node: [ROOT, DISK] }), {
    cause: "renamed",
    location: "/srv/old/data",
  });
  assert.deepEqual(oldSource("8:1 /srv/data", { node: [ROOT, DISK] }), { cause: "hidden", location: "/srv" });
  assert.deepEqual(oldSource("8:17 /data"), { cause: "unmounted", location: "/dev/old" });
});

Deno.test("a file system that is only mounted elsewhere now counts as unmounted", () => {
  const node = [ROOT, DISK.replace("/srv", "/mnt")];
  assert.equal(oldSource("8:17 /data", { node })?.cause, "unmounted");
});

Deno.test("idle automounts, absent mirrors and unlisted mounts are not replaced", () => {
  assert.equal(
    oldSource("0:60 /data", { node: [ROOT, "2 1 0:40 / /srv rw - autofs systemd-1 rw"] }),
    undefined,
  );
  assert.equal(oldSource("43:0 /data", { isInVolume: true }), undefined);
  assert.equal(oldSource("8:1 /other", { mountPoint: "/outside-of-its-root" }), undefined);
});

Deno.test("a deleted file counts as data unless a newer file with content has replaced it", async () => {
  using stack = new DisposableStack();
  const root = stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
  const source = `${root}/new`;
  Deno.writeTextFileSync(`${root}/old`, "rows");
  const mount = { source, target: "/old", mountPoint: "/old", isReadOnly: false, isInVolume: false };
  const task = parseMountTable(`9 8 8:1 ${source}//deleted /old rw - ext4 /dev/sda1 rw`);
  for (const [content, hasFiles] of [["", true], ["edited", false]] as const) {
    Deno.writeTextFileSync(source, content);
    const [found] = await findReplacedMounts([mount], {
      root,
      startedAtMs: 0,
      node: parseMountTable(ROOT),
      task,
    });
    assert.equal(found.hasFiles, hasFiles);
  }
});
