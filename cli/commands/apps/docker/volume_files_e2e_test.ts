import assert from "node:assert/strict";
import { CoverStore } from "../../../../runtime/covers/cover_store.ts";
import { PlainCopy } from "../../../../runtime/covers/plain_copy.ts";
import { privateView } from "../../../../runtime/userns/private_view.ts";
import { NodeSources } from "../../../../runtime/volumes/node_sources.ts";
import { describeFiles, writeOddFiles } from "../../../../tests/e2e/support/odd_files.ts";
import { idMapsOf } from "./volume_files.ts";

Deno.test("files of userns-remap get the ids that containers saw, and return with theirs", async () => {
  const dir = await Deno.makeTempDir(), { signal } = new AbortController();
  try {
    await writeOddFiles(`${dir}/shifted`, { shift: 231_072 });
    await writeOddFiles(`${dir}/expected`);
    const root = `${dir}/volumes/db/data`;
    await Deno.mkdir(root, { recursive: true });
    const ranges = "anna:100000:65536\ndockremap:231072:65536\n";
    const idMaps = idMapsOf("/var/lib/docker/231072.231072", { subuid: ranges, subgid: ranges });
    using view = await privateView({ path: `${dir}/shifted` }, { idMaps, isReadOnly: true });
    const sources = new NodeSources({ dataDir: dir });
    using copy = await sources.copy(view, { target: root });
    await copy.begin(signal);
    await copy.catchUp(signal);
    await copy.finish(signal);
    assert.equal(await describeFiles(root), await describeFiles(`${dir}/expected`));
    const destination = { path: `${dir}/back`, volume: "db", isPrivate: true, idMaps };
    using back = await PlainCopy.open(destination, new CoverStore(dir));
    for (const step of ["begin", "catchUp", "finish", "install"] as const) await back[step](signal);
    assert.equal(await describeFiles(destination.path), await describeFiles(`${dir}/shifted`));
    assert.equal(idMapsOf("/var/lib/docker/1.1", { subuid: ranges, subgid: ranges }), undefined);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
