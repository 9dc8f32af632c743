import assert from "node:assert/strict";
import { unpackFiles } from "../../../../runtime/volumes/file_tools.ts";
import { describeFiles, writeOddFiles } from "../../../../tests/e2e/support/odd_files.ts";
import { dockerVolume } from "./testing.ts";
import { idMapsOf, packVolume } from "./volume_files.ts";

Deno.test("files of a Docker with userns-remap get the ids that its containers saw", async () => {
  const dir = await Deno.makeTempDir(), { signal } = new AbortController();
  try {
    await writeOddFiles(`${dir}/shifted`, { shift: 231_072 });
    await writeOddFiles(`${dir}/expected`);
    await Deno.mkdir(`${dir}/copy`);
    const ranges = "anna:100000:65536\ndockremap:231072:65536\n";
    const idMaps = idMapsOf("/var/lib/docker/231072.231072", { subuid: ranges, subgid: ranges });
    await unpackFiles(
      `${dir}/copy`,
      packVolume(dockerVolume("data", { Mountpoint: `${dir}/shifted` }), { idMaps, signal }),
      signal,
    );
    assert.equal(await describeFiles(`${dir}/copy`), await describeFiles(`${dir}/expected`));
    assert.equal(idMapsOf("/var/lib/docker/1.1", { subuid: ranges, subgid: ranges }), undefined);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
