import assert from "node:assert/strict";
import { readFiles, type TestFiles } from "./testing.ts";

/** Reads a project with one service, in which `./data` is in place for `application`. */
function read(web: object, { files = {} as TestFiles, application = "shop", path = "data", root = {} } = {}) {
  const compose = JSON.stringify({ ...root, services: { web: { image: "web", ...web } } });
  return readFiles({ "compose.yaml": compose, ...files }, { plannedInPlace: [{ path, application }] });
}

Deno.test("a folder in place is its volume, even if every access to it fails", async () => {
  const { application, seeds, reaches } = await read(
    { volumes: ["./data:/data:ro", "./data/a/b.conf:/b.conf"] },
    { files: { data: { link: "data" } } },
  );
  const { mounts, files } = application.services[0].template!;
  assert.deepEqual(mounts.map(({ source, subpath }) => [source, subpath]), [["shop.data", ""], [
    "shop.data",
    "a/b.conf",
  ]]);
  assert.deepEqual([files, seeds, reaches], [[], [], []]);
});

Deno.test("a link that a workload has left in place sends no file of this machine", async () => {
  const files = { "data/x": { link: "../private" }, private: "secret", "conf/x": { link: "../data/x" } };
  assert.deepEqual((await read({ volumes: ["./data/x:/x:ro"] }, { files })).application.contents, []);
  await assert.rejects(read({ volumes: ["./conf:/conf:ro"] }, { files }), /leads into a folder in place/);
});

Deno.test("a deployment takes no instructions from a folder in place", async () => {
  const files = { "data/x": { link: "../empty" }, empty: "", link: { link: "data/x" } };
  const cases = [
    [{ env_file: "data/x" }],
    [{ env_file: "link" }],
    [{ build: "./data" }],
    [{ build: { context: ".", dockerfile: "data/x" } }],
    [{ extends: { file: "data/x", service: "a" } }],
    [{}, { include: ["data/x"] }],
    [{ secrets: ["a"] }, { secrets: { a: { file: "data/x" } } }],
  ];
  for (const [web, root] of cases) {
    await assert.rejects(
      read(web, { files, root }),
      /the application shop and its tokens can write to \S+data;/,
    );
  }
});

Deno.test("a folder around one in place is not copied", async () => {
  await assert.rejects(read({ volumes: [".:/app"] }), /a stale copy of the live files/);
});

Deno.test("another project mounts a folder in place from the node, unless it is the same", async () => {
  const { application } = await read({ volumes: ["../blog/up/a:/a:ro"] }, {
    application: "blog",
    path: "../blog/up",
  });
  assert.equal(application.services[0].template!.mounts[0].type, "bind");
  await assert.rejects(read({ volumes: ["./data:/data"] }, { application: "blog" }), /add -p blog/);
});
