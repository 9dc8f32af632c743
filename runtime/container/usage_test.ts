import assert from "node:assert/strict";
import { OpenFileCache } from "../kernel/open_file_cache.ts";
import { measureContainers } from "./usage.ts";

Deno.test("the unified cgroup hierarchy is measured, without containers that have ended", async () => {
  const root = await Deno.makeTempDir({ prefix: "hc-usage-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(root, { recursive: true }) };
  const files = {
    "cpu.stat": "usage_usec 70\nuser_usec 60\nsystem_usec 10\n",
    "memory.current": "5000\n",
    "memory.stat": "anon 900\nfile 4100\ninactive_file 4000\nactive_file 100\n",
    "io.stat": "8:0 rbytes=1 wbytes=2 rios=9 wios=9 dbytes=0 dios=0\n9:0 rbytes=3 wbytes=4\n",
    "pids.current": "7\n",
  };
  await Deno.writeTextFile(`${root}/cgroup.controllers`, "cpu io memory pids\n");
  await Deno.mkdir(`${root}/ns/a`, { recursive: true });
  for (const [name, text] of Object.entries(files)) await Deno.writeTextFile(`${root}/ns/a/${name}`, text);
  const containers = ["a", "gone"].map((id) => ({ id, pid: Deno.pid }));
  using counters = new OpenFileCache();
  const measure = () => measureContainers(containers, { namespace: "ns", files: counters, root });
  await measure();
  await Deno.writeTextFile(`${root}/ns/a/pids.current`, "8\n");
  const usage = await measure();
  assert.deepEqual([...usage.keys()], ["a"]);
  const { clockUs, networkInBytes, networkOutBytes, ...rest } = usage.get("a")!;
  assert.ok(clockUs > 0 && networkInBytes >= 0 && networkOutBytes >= 0);
  assert.deepEqual(rest, {
    cpuUs: 70,
    memoryBytes: 900,
    cachedBytes: 4_100,
    diskReadBytes: 4,
    diskWrittenBytes: 6,
    pids: 8,
  });
});
