import assert from "node:assert/strict";
import { runCommand } from "../lib/command.ts";
import { type Access, sandboxed } from "./sandbox.ts";

Deno.test("a sandboxed program reaches only its own files, whatever their links say", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-sandbox-" });
  try {
    const data = `${dir}/with, comma/data`;
    await Deno.mkdir(data, { recursive: true });
    await Deno.writeTextFile(`${dir}/marker`, "of the node\n");
    await Deno.symlink(`${dir}/marker`, `${data}/absolute`);
    await Deno.symlink("../../marker", `${data}/relative`);
    const run = (script: string, access?: Access) => {
      const command = { program: "sh", args: ["-c", `cd "$0" && { ${script}; }`, data] };
      return runCommand({ ...access ? sandboxed(command, access) : command, timeoutMs: 60_000 });
    };
    const outside = [
      "cat absolute",
      "cat relative",
      `cat /proc/${Deno.pid}/root${dir}/marker`,
      "mknod zero c 1 5 && head -c 1 zero; status=$?; rm zero; exit $status",
      "test -w /usr",
      "chroot / true",
    ];
    for (const script of outside) {
      assert.equal((await run(script)).code, 0, script);
      for (const isOnNetwork of [false, true]) {
        const { stdout } = await run(`(${script}) || echo refused`, { writable: [data], isOnNetwork });
        assert.equal(stdout, "refused\n", script);
      }
    }
    const write = "echo inside >file && chown 33:34 file && echo changed >absolute";
    assert.notEqual((await run(write, { readable: [data] })).code, 0);
    await assert.rejects(Deno.stat(`${data}/file`), Deno.errors.NotFound);
    for (const isOnNetwork of [false, true]) {
      assert.equal((await run(write, { writable: [data], isOnNetwork })).stderr, "");
    }
    assert.equal((await Deno.stat(`${data}/file`)).uid, 33);
    assert.equal(await Deno.readTextFile(`${dir}/marker`), "of the node\n");
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
