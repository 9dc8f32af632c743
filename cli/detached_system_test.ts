import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { until } from "../tests/support/until.ts";

Deno.test("a program whose executable was replaced starts the new one in the background", async () => {
  await using cleanup = new AsyncDisposableStack();
  const dir = cleanup.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await Deno.copyFile(Deno.execPath(), `${dir}/program`);
  await Deno.writeTextFile(`${dir}/next`, `#!/bin/sh\n: >${dir}/started\n`, { mode: 0o755 });
  await Deno.writeTextFile(
    `${dir}/main.js`,
    `import { startDetached } from "${import.meta.resolve("./detached.ts")}";
    Deno.renameSync("${dir}/next", "${dir}/program");
    await startDetached([]);`,
  );
  const { success, stderr } = await new Deno.Command(`${dir}/program`, {
    args: ["run", "-A", "--config", new URL("../deno.json", import.meta.url).pathname, `${dir}/main.js`],
  }).output();
  assert.ok(success, new TextDecoder().decode(stderr));
  await until("the new executable has run", () => existsSync(`${dir}/started`));
});
