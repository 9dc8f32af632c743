import assert from "node:assert/strict";
import type { LayerAccess } from "../oci/layered_fs.ts";
import { ContainerMounts } from "./container_mounts.ts";
import { seedFile } from "./seed.ts";
import { markOf } from "./seed_mark.ts";
import { VolumeStore } from "./mod.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { DirectoryMounts } from "./directory_mounts.ts";

function directoriesOf(volumesDir: string): DirectoryMounts {
  return new DirectoryMounts({ volumesDir, allowlist: { paths: () => [] }, calls: {} as MountCalls });
}

Deno.test("containers that start together can share a new volume", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-mounts-" });
  try {
    const store = new VolumeStore(dir);
    const folders = directoriesOf(dir);
    const mounts = new ContainerMounts(store, { layerFiles: {} as LayerAccess, folders });
    for (const name of Array.from({ length: 20 }, (_, i) => `files-${i}`)) {
      await store.put({ name, createdAtMs: 1, workload: "", target: "" });
      await Promise.all(["a", "b", "c"].map(async (id) => {
        const mount = { type: "volume", name, target: "/files", isReadOnly: false } as const;
        const container = { id, hostname: id, memoryBytes: 1, mounts: [mount] };
        const { mounts: [{ source }] } = await mounts.prepare({ container, declared: [], snapshot: [] });
        await Deno.writeTextFile(`${source}/${id}`, "");
      }));
      const files = await Array.fromAsync(Deno.readDir(store.dataPath(name)), (file) => file.name);
      assert.deepEqual(files.sort(), ["a", "b", "c"]);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("an edit replaces a deployed file only if it is unwritten", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const directories = directoriesOf(dir);
  using volume = directories.openPart(dir, "");
  const access = { uid: Deno.uid()!, gid: Deno.gid()!, mode: 0o644 };
  const mark = markOf({ ...access, data: new TextEncoder().encode("old") });
  for (const name of ["old", "written"]) {
    Deno.writeTextFileSync(`${dir}/${name}`, name);
    Deno.symlinkSync(mark, `${dir}/.${name}.deployed`);
    for (const text of ["edited", "old", "edited again"]) {
      const file = { ...access, target: "/file", data: new TextEncoder().encode(text), isDirectory: false };
      await seedFile(volume, { name, file, draft: `${dir}/draft` });
      assert.equal(Deno.readTextFileSync(`${dir}/${name}`), name === "old" ? text : name);
    }
  }
});

Deno.test("volumes that an image declares among the kernel's files are ignored", async () => {
  const folders = directoriesOf("/nonexistent");
  const mounts = new ContainerMounts(new VolumeStore("/nonexistent"), {
    layerFiles: {} as LayerAccess,
    folders,
  });
  const container = { id: "a", hostname: "a", memoryBytes: 1 };
  const declared = ["/sys/fs/cgroup", "/dev/snd/", "proc"];
  assert.deepEqual((await mounts.prepare({ container, declared, snapshot: [] })).mounts, []);
});
