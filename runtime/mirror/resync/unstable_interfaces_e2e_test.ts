import assert from "node:assert/strict";
import { checkInterfaces } from "./unstable_interfaces.ts";

Deno.test("QEMU writes its schema to no pipe, and a failure is reported", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const check = async (script: string) => {
    await Deno.writeTextFile(`${dir}/daemon`, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
    return await checkInterfaces(`${dir}/daemon`);
  };
  assert.equal(await check('[ -f /dev/stdout ] && exec qemu-storage-daemon "$@"'), undefined);
  assert.match((await check("echo no such library >&2; exit 127"))!, /no such library/);
});
