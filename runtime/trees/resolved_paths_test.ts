import assert from "node:assert/strict";
import { openPath, resolvePath } from "./resolved_paths.ts";

/** Creates the files `checked/file` and `private/file`, each with the name of its directory as its content. */
function directories(stack: DisposableStack): string {
  const dir = stack.adopt(
    Deno.realPathSync(Deno.makeTempDirSync()),
    (dir) => Deno.removeSync(dir, { recursive: true }),
  );
  for (const name of ["checked", "private"]) {
    Deno.mkdirSync(`${dir}/${name}`);
    Deno.writeTextFileSync(`${dir}/${name}/file`, name);
  }
  return dir;
}

function replaceByLink(dir: string): void {
  Deno.renameSync(`${dir}/checked`, `${dir}/moved`);
  Deno.symlinkSync("private", `${dir}/checked`);
}

Deno.test("a path that has become a link since it was resolved is not opened", () => {
  using stack = new DisposableStack();
  const dir = directories(stack);
  const resolved = resolvePath(`${dir}/checked/file`);
  replaceByLink(dir);
  assert.throws(() => openPath(resolved), /replaced by a symbolic link/);
  assert.deepEqual(resolvePath(resolved.path).links, [`${dir}/checked`]);
});

Deno.test("an opened file stays the same when its path is replaced", () => {
  using stack = new DisposableStack();
  const dir = directories(stack);
  using file = openPath(resolvePath(`${dir}/checked/file`));
  replaceByLink(dir);
  assert.equal(new TextDecoder().decode(file.read(100)), "checked");
});

Deno.test("no path leads through the links of /proc", () => {
  using stack = new DisposableStack();
  const dir = directories(stack);
  Deno.symlinkSync(`/proc/self/root${dir}/private`, `${dir}/link`);
  assert.throws(() => resolvePath(`${dir}/link/file`), /leads into \/proc/);
});

Deno.test("a device file in a project is not read, unlike /dev/null", () => {
  using stack = new DisposableStack();
  using system = openPath(resolvePath("/dev/null"));
  assert.equal(system.read(100).length, 0);
  const path = `${directories(stack)}/null`;
  // Only root can create one.
  if (!new Deno.Command("mknod", { args: [path, "c", "1", "3"] }).outputSync().success) return;
  using file = openPath(resolvePath(path));
  assert.throws(() => file.read(100), /it is a device/);
  assert.throws(() => file.stream(), /it is a device/);
});
