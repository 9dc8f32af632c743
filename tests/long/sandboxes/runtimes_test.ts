import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { busyboxImage, type TestImage } from "../../support/images.ts";
import { workloadOf } from "../../support/sandbox_client.ts";
import { until } from "../../support/until.ts";
import { POOL, SETTLE_MS, tenantOf } from "./setup.ts";

const LOADER = `lib/ld-musl-${Deno.build.arch}.so.1`;

/** Returns an image whose only C library is musl, as in Alpine. Its `/bin/hello` is linked to that library. */
function muslImage(dir: string): TestImage {
  const input = 'int puts(const char *); int main(void) { puts("hello"); }';
  execFileSync("musl-gcc", ["-x", "c", "-o", `${dir}/hello`, "-"], { input });
  const layer = {
    "lib": { dir: true },
    [LOADER]: { bytes: Deno.readFileSync(`/${LOADER}`), mode: 0o755 },
    // Deno must not load this file in the place of glibc.
    "lib/libc.so.6": { symlink: `/${LOADER}` },
    "bin/hello": { bytes: Deno.readFileSync(`${dir}/hello`), mode: 0o755 },
  };
  return busyboxImage({ layers: [layer], config: { Env: ["PATH=/bin", "LD_LIBRARY_PATH=/lib"] } });
}

Deno.test("a sandbox from an image with musl runs commands and moves files", async (t) => {
  await using agent = await LiveAgent.start();
  const [client] = await tenantOf([agent]);
  await agent.load(muslImage(agent.dir), "musl:1");
  for (const runtime of ["runc", "crun", "runsc"]) {
    await t.step(`with ${runtime}`, async () => {
      const sizes = ["--pool", "1", "--mem", "256", "--disk", "64m"];
      await agent.ok("spawn", "musl:1", "--name", POOL, "--runtime", runtime, ...sizes);
      const id = await client.create(POOL);
      await client.write(id, "/tmp/job.sh", "hello >/tmp/result; echo $LD_LIBRARY_PATH; exit 3");
      assert.deepEqual(await client.run(id, "sh /tmp/job.sh"), { stdout: "/lib\n", stderr: "", exitCode: 3 });

      await agent.end("SIGKILL");
      await agent.run();
      assert.equal(await client.read(id, "/tmp/result"), "hello\n");
      await client.delete(id);
      await until("the sandbox is gone", () => !agent.shimIds().includes(workloadOf(id)), SETTLE_MS);
    });
  }
  await agent.ok("stop", POOL);
});
