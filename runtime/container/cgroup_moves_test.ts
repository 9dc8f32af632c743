import assert from "node:assert/strict";
import { silentLog } from "../lib/log.ts";
import { CgroupMoves, ownCgroupFile } from "./cgroup_moves.ts";

Deno.test("a process moves within its own cgroup while containers are created", async () => {
  const times = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  let count = 0;
  const move = () => Promise.resolve(times[count++]?.resolve());
  const moves = new CgroupMoves({ move, log: silentLog });
  const [first, second] = [moves.hold(), moves.hold()];
  assert.equal(count, 1, "for all of them at once");
  first[Symbol.dispose]();
  await times[1].promise;
  second[Symbol.dispose]();
  await moves.idle();
  const before = count;
  moves.hold()[Symbol.dispose]();
  assert.equal(count, before + 1, "again for the next one");
  await moves.idle();
  assert.equal(count, before + 1);
});

Deno.test("containers are created even if the cgroups are read-only", async () => {
  const moves = new CgroupMoves({ move: () => Promise.reject(new Error("read-only")), log: silentLog });
  using _held = moves.hold();
  await moves.idle();
});

Deno.test("the file of a process's own cgroup is found in each layout", () => {
  assert.equal(ownCgroupFile("0::/system.slice/a\n"), "/sys/fs/cgroup/system.slice/a/cgroup.procs");
  assert.equal(ownCgroupFile("8:pids:/\n4:memory:/x\n0::/\n"), "/sys/fs/cgroup/pids/cgroup.procs");
});
