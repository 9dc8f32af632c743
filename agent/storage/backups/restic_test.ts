import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { runCommand } from "../../../runtime/lib/command.ts";
import { RepositoryStore } from "./repository_store.ts";
import { Restic } from "./restic.ts";

const REPOSITORY = "pg@0123456789abcdef";

Deno.test("cached snapshots are forgotten, also beside the cache of an earlier repository", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-restic-" });
  try {
    const restic = new Restic(dir);
    await restic.forgetSnapshots(REPOSITORY);
    const ids = ["a", "b"];
    for (const id of ids) await Deno.mkdir(`${dir}/${REPOSITORY}/${id}`, { recursive: true });
    await Deno.writeTextFile(`${dir}/${REPOSITORY}/CACHEDIR.TAG`, "");
    // The order of a directory's entries is arbitrary, so each one is the current repository once.
    for (const id of ids) {
      await Deno.mkdir(`${dir}/${REPOSITORY}/${id}/snapshots/00`, { recursive: true });
      await restic.forgetSnapshots(REPOSITORY);
      assert.deepEqual(await Array.fromAsync(Deno.readDir(`${dir}/${REPOSITORY}/${id}`)), []);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("names from other nodes become neither options of restic nor paths", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-restic-" });
  try {
    const restic = new Restic(`${dir}/cache`, { run: () => assert.fail("restic has run") });
    const files = new RepositoryStore(`${dir}/store`, { reserve: 0 }).files(REPOSITORY);
    const run = { repository: REPOSITORY, files, password: "secret" }, invalid = { code: "invalid" };
    await assert.rejects(restic.sizeOf("--help", run), invalid);
    await assert.rejects(restic.restore("--help", { ...run, target: `${dir}/target` }), invalid);
    await assert.rejects(restic.run(["init"], { ...run, repository: `../${REPOSITORY}` }), invalid);
    await assert.rejects(restic.forgetSnapshots(`../${REPOSITORY}`), invalid);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a range is served with its length, and one beyond the end of its file stops restic", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-restic-" });
  try {
    const files = new RepositoryStore(`${dir}/store`, { reserve: 0 }).files(REPOSITORY);
    const pack = new Uint8Array(300_000).map((_, at) => at % 251);
    const name = createHash("sha256").update(pack).digest("hex");
    await files.write({ type: "data", name, size: pack.length }, ReadableStream.from([pack]));
    // Stands in for restic, because the installed one may be too old to check the length.
    const read = (from: number, end: number) =>
      new Restic(`${dir}/cache`, {
        async run({ env, signal }) {
          const url = `${env?.RESTIC_REPOSITORY.replace("rest:", "")}data/${name}`;
          const response = await fetch(url, { headers: { range: `bytes=${from}-${end - 1}` }, signal });
          assert.deepEqual(await response.bytes(), pack.slice(from, end));
          assert.equal(response.headers.get("content-length"), String(end - from));
          return { code: 0, stdout: "", stderr: "" };
        },
      }).run(["dump"], { repository: REPOSITORY, files, password: "secret" });
    await read(0, 1);
    await read(7, pack.length);
    for (const from of [7, pack.length]) {
      await assert.rejects(read(from, pack.length + 1), /file "data\/\w+" is truncated/);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("restic is the first to die when memory is full, and the error says so", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-restic-" });
  try {
    const files = new RepositoryStore(`${dir}/store`, { reserve: 0 }).files(REPOSITORY);
    const runInstead = (script: string) =>
      new Restic(`${dir}/cache`, {
        run({ args, ...request }) {
          const wrapper = args.slice(0, args.indexOf("--") + 1);
          return runCommand({ ...request, args: [...wrapper, "sh", "-c", script] });
        },
      }).run(["backup"], { repository: REPOSITORY, files, password: "secret" });
    assert.equal((await runInstead("cat /proc/self/oom_score_adj")).output, "1000\n");
    await assert.rejects(
      runInstead("kill -KILL $$"),
      /restic was killed, probably because .* memory was full/,
    );
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
