import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { NodeSources } from "./node_sources.ts";

Deno.test("a directory of the node is read completely, and nothing beside it", async (t) => {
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
  Deno.chmodSync(`${srv}/site`, 0o750);
  Deno.symlinkSync(`${dir}/secret`, `${srv}/site/link`);
  stack.use(Deno.listen({ transport: "unix", path: `${srv}/site/socket` }));
  const sources = new NodeSources({ dataDir: `${srv}/agent` });
  const target = await Deno.makeTempDir({ dir });

  await t.step("with its mode, its links and its last changes", async () => {
    using copy = await sources.copy({ path: `${srv}/site` }, { target });
    await copy.begin(signal);
    await copy.catchUp(signal);
    Deno.writeTextFileSync(`${srv}/site/[a]*/.file`, "edited");
    await copy.finish(signal);
    assert.equal(Deno.readTextFileSync(`${target}/[a]*/.file`), "edited");
    assert.deepEqual(readdirSync(`${target}/deep/[a]*`), [".file"]);
    assert.equal(Deno.statSync(target).mode! & 0o777, 0o750);
    assert.equal(Deno.readLinkSync(`${target}/link`), `${dir}/secret`);
  });
  await t.step("neither a link nor .. is followed, and the agent's files are not read", async () => {
    for (const path of [`${dir}/absent`, `${srv}/../secret`, `${srv}/site/link`]) {
      await assert.rejects(sources.copy({ path }, { target }), /no such directory|it leads to/);
    }
    for (const path of [srv, `${srv}/agent`]) {
      await assert.rejects(sources.copy({ path }, { target }), /overlaps with the agent's data directory/);
    }
  });
});
