import assert from "node:assert/strict";
import { DeclaredPaths, MAX_TARGETS } from "./declared_paths.ts";

Deno.test("a mount keeps its latest targets, and the latest path for each", async () => {
  using stack = new DisposableStack();
  const dataDir = stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
  const paths = new DeclaredPaths(dataDir, "shop");
  const mount = { service: "web", target: "/cert", path: "/live", folder: "/shop", ownsFolder: true };
  const other = { ...mount, service: "mail", realPath: "/0" };
  await paths.add([other]);
  await paths.add(Array.from({ length: MAX_TARGETS + 1 }, (_, at) => ({ ...mount, realPath: `/${at}` })));
  await paths.add([{ ...mount, path: "/1", realPath: "/1" }]);
  const [first, ...own] = paths.list();
  assert.deepEqual(first, other);
  assert.equal(own.length, MAX_TARGETS);
  assert.deepEqual(own.filter(({ realPath }) => ["/0", "/1"].includes(realPath)).map(({ path }) => path), [
    "/1",
  ]);
});
