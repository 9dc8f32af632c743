import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { isUnified, removeCgroup } from "../../support/cgroup.ts";

/** Memory for the node, its clients and their inputs together. The kernel kills the process beyond it. */
const CAP_BYTES = 768 << 20;

Deno.test("input at ten times each limit is rejected quickly, under a memory cap", async () => {
  await using stack = new AsyncDisposableStack();
  const [root, capFile] = isUnified()
    ? ["/sys/fs/cgroup", "memory.max"]
    : ["/sys/fs/cgroup/memory", "memory.limit_in_bytes"];
  const cgroup = `${root}/limits-${crypto.randomUUID().slice(0, 8)}`;
  await Deno.mkdir(cgroup);
  stack.defer(() => removeCgroup(cgroup, { heir: root }));
  await Deno.writeTextFile(`${cgroup}/${capFile}`, `${CAP_BYTES}`);

  const flags = await Deno.readTextFile(new URL("../../../tools/deno-flags", import.meta.url));
  const script = fileURLToPath(new URL("../../limits/measure.ts", import.meta.url));
  const measure = [Deno.execPath(), "run", "-A", /^--v8-flags=.*/m.exec(flags)![0], script];
  const { code, signal } = await new Deno.Command("sh", {
    args: ["-c", 'echo $$ >"$0" && exec "$@"', `${cgroup}/cgroup.procs`, ...measure],
    stdout: "inherit",
    stderr: "inherit",
  }).output();
  assert.deepEqual({ code, signal }, { code: 0, signal: null });
});
