import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { mkdtempDisposableSync, readdirSync } from "node:fs";
import { dirname } from "node:path";
import { CopiedPartSchema } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { VolumeContent } from "../volumes/volume_content.ts";
import { copiedContent, type CopiedContentOptions } from "./copied_content.ts";

function writeFiles(root: string, files: Record<string, string>) {
  for (const [path, text] of Object.entries(files)) {
    Deno.mkdirSync(dirname(`${root}/${path}`), { recursive: true });
    Deno.writeTextFileSync(`${root}/${path}`, text);
  }
}

function readFiles(root: string) {
  const paths = readdirSync(root, { recursive: true, encoding: "utf8" }).filter((path) =>
    Deno.lstatSync(`${root}/${path}`).isFile
  );
  return Object.fromEntries(paths.map((path) => [path, Deno.readTextFileSync(`${root}/${path}`)]));
}

const SOURCE = { ".env": "production", "db[1]/rows": "orders", "app.conf": "production" };

/** Copies parts of SOURCE, given as `[sourceSubpath, subpath]`, over the files in `root/present`. */
async function copy(root: string, pairs: string[][], whilePaused = () => {}) {
  const source: VolumeContent = {
    workload: "web",
    target: "/",
    sizeBytes: 1_000,
    directoriesAmong: (paths) => Promise.resolve(paths.filter((path) => path === "/db[1]")),
    fill: (dir) => Promise.resolve(writeFiles(`${dir}/data`, SOURCE)),
  };
  const { content, warnings } = await copiedContent("staging", {
    parts: pairs.map(([sourceSubpath, subpath]) =>
      create(CopiedPartSchema, { sourceId: "p", sourceSubpath, subpath, label: subpath })
    ),
    open: () => Promise.resolve({ content: source }),
    manager: fake<CopiedContentOptions["manager"]>({
      volumes: () => Promise.resolve([{ path: `${root}/present`, workload: "web", target: "/" }]),
      usersOf: () => [{ id: "web" }],
      whilePaused: (_ids, work) => (whilePaused(), work(new AbortController().signal, () => assert.fail())),
    }),
    signal: new AbortController().signal,
  });
  await content.fill(`${root}/new`);
  assert.deepEqual(readdirSync(`${root}/new`), ["data"]);
  return { files: readFiles(`${root}/new/data`), warnings, content };
}

Deno.test("a copied directory replaces its place, and all other files stay as of the pause", async () => {
  using temporary = mkdtempDisposableSync("/tmp/copied-");
  const own = { ".env": "staging", "app.conf": "staging", "db1/rows": "mine" };
  writeFiles(`${temporary.path}/present`, { ...own, "db[1]/old": "test data" });
  const late = () => writeFiles(`${temporary.path}/present`, { "db1/log": "late", "db[1]/log": "late" });
  const { content, ...result } = await copy(
    temporary.path,
    [["db[1]", "db[1]"], ["app.conf", "app.conf"]],
    late,
  );
  assert.equal(content.scratchBytes, 1_000);
  assert.deepEqual(await content.directoriesAmong?.(["/db[1]", "/db[1]/old", "/db1", "/absent"]), [
    "/db[1]",
    "/db1",
  ]);
  assert.deepEqual(result, {
    files: { ...own, "db1/log": "late", "db[1]/rows": "orders" },
    warnings: ["app.conf is not a directory in the backup, and stays as it is"],
  });
});

Deno.test("a directory can fill a whole volume", async () => {
  using temporary = mkdtempDisposableSync("/tmp/copied-");
  writeFiles(`${temporary.path}/present`, { old: "test data" });
  assert.deepEqual((await copy(temporary.path, [["db[1]", ""]])).files, { rows: "orders" });
});

Deno.test("a copy follows no symbolic link of the target", async () => {
  using temporary = mkdtempDisposableSync("/tmp/copied-");
  writeFiles(temporary.path, { "present/.env": "staging", "outside/file": "kept" });
  Deno.symlinkSync(`${temporary.path}/outside`, `${temporary.path}/present/data`);
  await assert.rejects(copy(temporary.path, [["db[1]", "data/db"]]), /"data\/db" is not a directory/);
  assert.deepEqual(readdirSync(`${temporary.path}/outside`), ["file"]);
});
