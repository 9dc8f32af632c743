import assert from "node:assert/strict";
import { MountCalls } from "./mount_calls.ts";

Deno.test("mounts below a directory stay visible when it becomes a shared mount", async () => {
  const calls = new MountCalls();
  const dir = await Deno.makeTempDir({ prefix: "hc-share-" });
  const file = `${dir}/namespace`;
  await Deno.writeTextFile(file, "");
  calls.bind("/proc/self/ns/net", file);
  try {
    const { ino } = await Deno.stat(file);
    calls.share(dir);
    assert.equal((await Deno.stat(file)).ino, ino);
  } finally {
    for (const path of [dir, file]) calls.unmount(path);
    await Deno.remove(dir, { recursive: true });
  }
});
