import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { create } from "@bufbuild/protobuf";
import { BackupSchema } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { MAX_REPOSITORY_FILE_BYTES } from "./limits.ts";
import { mirrorRepository, RepositoryStore } from "./repository_store.ts";

const REPOSITORY = "pg@0123456789abcdef";
const bytes = (text: string) => new TextEncoder().encode(text);
const snapshotOf = (text: string) => {
  const name = createHash("sha256").update(text).digest("hex");
  return { type: "snapshots" as const, name, size: text.length };
};

Deno.test("a torn or damaged upload leaves a repository unchanged, and no backup without its snapshot", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-repository-" });
  try {
    const store = new RepositoryStore(`${dir}/a`, { reserve: 0 });
    const files = store.files(REPOSITORY);
    const [one, two] = [snapshotOf("one"), snapshotOf("two")];
    const backup = (name: string) => create(BackupSchema, { snapshot: name });
    await files.write(one, ReadableStream.from([bytes("o"), bytes("ne")]));
    await store.change(REPOSITORY, { added: backup(one.name) });
    const names = () => Array.fromAsync(files.list("snapshots"), ({ name }) => name);

    await assert.rejects(files.write(two, ReadableStream.from([bytes("tw")])), /2 of 3 bytes arrived/);
    await assert.rejects(files.write(two, ReadableStream.from([bytes("tow")])), /damaged on the way/);
    await assert.rejects(
      files.write({ ...two, size: MAX_REPOSITORY_FILE_BYTES + 1 }, ReadableStream.from([])),
      /it has more than 1073741824 bytes/,
    );
    const full = new RepositoryStore(`${dir}/a`, { reserve: 1 });
    await assert.rejects(full.files(REPOSITORY).write(two, ReadableStream.from([])), /disk .* nearly full/);
    await assert.rejects(store.change(REPOSITORY, { added: backup(two.name) }), /its snapshot is missing/);
    assert.deepEqual(await names(), [one.name]);
    assert.throws(() => store.files("../pg@0123456789abcdef"), /must have the form VOLUME@KEY/);
    const outside = `${dir}/a/outside`;
    await Deno.writeTextFile(outside, "");
    const name = "../../outside";
    await assert.rejects(store.change(REPOSITORY, { removed: [name] }), /not a valid name/);
    await assert.rejects(store.change(REPOSITORY, { added: backup(name) }), /not a valid name/);
    assert.throws(() => files.remove({ type: "snapshots", name }), /not a valid name/);
    assert.ok((await Deno.stat(outside)).isFile);

    await files.write(two, ReadableStream.from([bytes("two")]));
    const catalog = await store.change(REPOSITORY, { added: backup(two.name), removed: [one.name] });
    assert.deepEqual(await names(), [two.name]);
    const copy = new RepositoryStore(`${dir}/b`, { reserve: 0 });
    await copy.files(REPOSITORY).write(one, ReadableStream.from([bytes("one")]));
    await mirrorRepository(copy, { catalog, files }, new AbortController().signal);
    assert.deepEqual(await Array.fromAsync(copy.files(REPOSITORY).list("snapshots")), [two]);
    const { reading } = await copy.catalog(REPOSITORY);
    assert.deepEqual(await copy.catalogs("pg"), [{ ...catalog, reading }]);
    await Deno.writeTextFile(`${copy.dir}/${REPOSITORY}/snapshots/${two.name}`, "tow");
    const damaged = async () =>
      (await copy.readBack(REPOSITORY, {
        isFull: false,
        nowMs: Date.now(),
        signal: new AbortController().signal,
      })).reading!.damaged;
    assert.deepEqual(await damaged(), [], "nothing is due");
    await copy.change(REPOSITORY, { isSuspect: true });
    assert.deepEqual(await damaged(), [two.name]);
    await copy.remove(REPOSITORY);
    assert.deepEqual(await copy.catalogs(), []);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a mirror replaces the configuration of another repository with the same name", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-repository-" });
  try {
    const signal = new AbortController().signal;
    const [from, to] = ["a", "b"].map((name) => new RepositoryStore(`${dir}/${name}`, { reserve: 0 }));
    for (const [store, text] of [[from, "new"], [to, "old"]] as const) {
      const config = { type: "config", name: "", size: text.length } as const;
      await store.files(REPOSITORY).write(config, ReadableStream.from([bytes(text)]));
    }
    const catalog = await from.catalog(REPOSITORY);
    await mirrorRepository(to, { catalog, files: from.files(REPOSITORY) }, signal);
    assert.equal(await Deno.readTextFile(`${dir}/b/${REPOSITORY}/config`), "new");
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
