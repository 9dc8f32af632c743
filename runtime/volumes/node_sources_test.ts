import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { unpackFiles } from "./file_tools.ts";
import { NodeSources } from "./node_sources.ts";

Deno.test("a folder of the node is read completely, and nothing beside it", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const srv = `${dir}/srv`, { signal } = new AbortController();
  for (const path of ["srv/site/[a]*", "srv/site/deep/[a]*", "srv/agent", "secret"]) {
    Deno.mkdirSync(`${dir}/${path}`, { recursive: true });
    Deno.writeTextFileSync(`${dir}/${path}/.file`, "x".repeat(100_000));
  }
  Deno.writeTextFileSync(`${srv}/-a\\n`, "single", { mode: 0o640 });
  Deno.chmodSync(`${srv}/site`, 0o750);
  Deno.symlinkSync(`${dir}/secret`, `${srv}/site/link`);
  stack.use(Deno.listen({ transport: "unix", path: `${srv}/site/socket` }));
  const allowlist = { paths: () => [{ path: srv, access: "ro" as const }] };
  const sources = new NodeSources({ allowlist, dataDir: `${srv}/agent` });
  const copy = async (path: string, excluded: string[] = []) => {
    const target = await Deno.makeTempDir({ dir });
    await unpackFiles(target, sources.pack([{ path, excluded, subpath: "" }], signal), signal);
    return target;
  };

  await t.step("with its mode and links, without sockets and what is left out", async () => {
    const source = { path: `${srv}/site`, excluded: ["[a]*"] },
      target = await copy(source.path, source.excluded);
    assert.deepEqual([readdirSync(target).sort(), readdirSync(`${target}/[a]*`)], [
      ["[a]*", "deep", "link"],
      [],
    ]);
    assert.deepEqual(readdirSync(`${target}/deep/[a]*`), [".file"]);
    assert.deepEqual([Deno.statSync(target).mode! & 0o777, Deno.readLinkSync(`${target}/link`)], [
      0o750,
      `${dir}/secret`,
    ]);
    assert.ok(
      await sources.measure(source, signal) < await sources.measure({ ...source, excluded: [] }, signal),
    );
  });
  await t.step("a file and a folder reach their subpaths, as an archive and as a copy", async () => {
    const parts = [
      { path: `${srv}/-a\\n`, excluded: [], subpath: "in/a,&\\1" },
      { path: `${srv}/site/deep`, excluded: [], subpath: "deep" },
    ];
    const [packed, root] = [await Deno.makeTempDir({ dir }), await Deno.makeTempDir({ dir })];
    for (const part of parts) {
      using copy = await sources.copy(part, { root });
      await copy.begin(signal);
      await copy.catchUp(signal);
      Deno.writeTextFileSync(parts[0].path, "edited");
      await copy.finish(signal);
    }
    await unpackFiles(packed, sources.pack(parts, signal), signal);
    for (const target of [packed, root]) {
      const file = `${target}/${parts[0].subpath}`;
      assert.deepEqual(["", "in", "deep/[a]*"].map((each) => readdirSync(`${target}/${each}`).sort()), [
        ["deep", "in"],
        ["a,&\\1"],
        [".file"],
      ]);
      assert.deepEqual([Deno.readTextFileSync(file), Deno.statSync(file).mode! & 0o777], ["edited", 0o640]);
    }
  });
  await t.step("neither a link nor .. leads out of what is allowed, nor into the agent's files", async () => {
    const paths = [
      `${dir}/secret`,
      `${dir}/absent`,
      `${srv}/../secret`,
      `${srv}/site/link/.file`,
      srv,
      `${srv}/agent/.file`,
    ];
    const kinds = await Promise.all(paths.map(async (path) => (await sources.inspect(path)).kind));
    assert.deepEqual(kinds, ["refused", "refused", "refused", "refused", "agent", "agent"]);
    for (const path of paths) {
      await assert.rejects(sources.pack([{ path, excluded: [], subpath: "" }], signal).next(), /Cannot read/);
    }
  });
});
