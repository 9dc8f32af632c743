import { execFileSync } from "node:child_process";

Deno.test("the executable that make builds passes its self-test", () => {
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
  const env = { ...Deno.env.toObject(), HYPERCORE_CACHE_DIR: `${dir}/cache` };
  execFileSync("tools/build.sh", [`${dir}/hypercore`]);
  execFileSync("tools/self-test.sh", [`${dir}/hypercore`], { env });
});
