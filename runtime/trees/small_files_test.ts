import assert from "node:assert/strict";
import { openRoot } from "./foreign_trees.ts";
import { readSmallFile } from "./small_files.ts";

Deno.test("only a small regular file is read, and its status is the one that Deno reports", () => {
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (each) => Deno.removeSync(each, { recursive: true }));
  Deno.writeTextFileSync(`${dir}/small`, "abc", { mode: 0o640 });
  Deno.writeTextFileSync(`${dir}/large`, "abcd");
  Deno.symlinkSync("small", `${dir}/link`);
  Deno.mkdirSync(`${dir}/directory`);
  using directory = openRoot(dir);
  const read = (name: string) => readSmallFile(directory, { name, maxBytes: 3 });
  const { stat, data } = read("small")!;
  assert.equal(new TextDecoder().decode(data), "abc");
  assert.partialDeepStrictEqual(Deno.statSync(`${dir}/small`), stat);
  for (const name of ["large", "link", "directory", "missing"]) assert.equal(read(name), undefined, name);
});

Deno.test("each file is read by its own name, whatever the length of that name and of the one before", () => {
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (each) => Deno.removeSync(each, { recursive: true }));
  const long = "d".repeat(250);
  Deno.mkdirSync(`${dir}/${long}`);
  const paths = ["aaaa", "aaaaa", "aaaaaa", "aaaä", "aaaa😀"].map((name) => `${long}/${name}`);
  const names = [...paths, "ab", "a"];
  for (const name of names) Deno.writeTextFileSync(`${dir}/${name}`, name);
  using directory = openRoot(dir);
  const read = (name: string) => readSmallFile(directory, { name, maxBytes: 1_000 })?.data;
  assert.deepEqual(names.map((name) => new TextDecoder().decode(read(name))), names);
});
