import assert from "node:assert/strict";
import { ManagedDirectoryStore } from "../../../../runtime/managed_directories/store.ts";
import { PlainCopy } from "../../../../runtime/managed_directories/plain_copy.ts";
import { type IdMaps, mountAtPrivatePath } from "../../../../runtime/userns/private_mount.ts";
import { NodeSources } from "../../../../runtime/volumes/node_sources.ts";
import { describeFiles, writeOddFiles } from "../../../../tests/e2e/support/odd_files.ts";
import { readFiles } from "../../../compose/testing.ts";
import { ownerProblem } from "./owners.ts";
import { projectsOf } from "../../apps/docker_engine/project.ts";
import { dockerVolume } from "../../apps/docker_engine/testing.ts";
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
    using view = await mountAtPrivatePath({ path: `${dir}/shifted` }, { idMaps, isReadOnly: true });
    const sources = new NodeSources({ dataDir: dir });
    using copy = await sources.copy(view, { target: root });
    await copy.begin(signal);
    await copy.catchUp(signal);
    await copy.finish(signal);
    assert.equal(await describeFiles(root), await describeFiles(`${dir}/expected`));
    const destination = { path: `${dir}/back`, volume: "db", isPrivate: true, idMaps };
    using back = await PlainCopy.open(destination, new ManagedDirectoryStore(dir));
    for (const step of ["begin", "catchUp", "finish", "install"] as const) await back[step](signal);
    assert.equal(await describeFiles(destination.path), await describeFiles(`${dir}/shifted`));
    assert.equal(idMapsOf("/var/lib/docker/1.1", { subuid: ranges, subgid: ranges }), undefined);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("owners above 65535 are refused where a service could not use their files", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const docker = {
    containers: [],
    volumes: [dockerVolume("shop_data", { project: "shop", Mountpoint: dir })],
  };
  const problemOf = async (db: string, idMaps?: IdMaps) => {
    const { application } = await readFiles({
      "compose.yaml": `services: {db: {image: db, ${db}}}\nvolumes: {data: }`,
    });
    return await ownerProblem({ application, docker, project: projectsOf(docker)[0], idMaps }) ?? "";
  };
  const file = `${dir}/file`;
  await Deno.writeTextFile(file, "");
  for (const source of [dir, "data"]) {
    await Deno.chmod(file, 0o644);
    await Deno.chown(file, 65_535, 65_535);
    assert.equal(await problemOf(`volumes: [${source}:/a]`), "");
    await Deno.chown(file, 0, 65_536);
    assert.match(
      await problemOf(`volumes: [${source}:/a]`),
      /change .*file, which belongs to 0:65536.*userns_mode/,
    );
    assert.equal(await problemOf(`volumes: [${source}:/a], userns_mode: host`), "");
    assert.equal(await problemOf(`volumes: [${source}:/a:ro]`), "");
    await Deno.chmod(file, 0o640);
    assert.match(await problemOf(`volumes: [${source}:/a:ro]`), /could not read/);
  }
  const range = [{ inside: 0, outside: 100_000, size: 300_000 }];
  await Deno.chown(file, 165_535, 100_000);
  assert.equal(await problemOf("volumes: [data:/a]", { uid: range, gid: range }), "");
  await Deno.chown(file, 165_536, 100_000);
  assert.match(await problemOf("volumes: [data:/a]", { uid: range, gid: range }), /could not change/);
  assert.match(await problemOf('user: "1000:200513"'), /could not run with the id 200513/);
  await Deno.remove(file);
  await writeOddFiles(`${dir}/odd`);
  assert.equal(await problemOf("volumes: [data:/a]"), "");
  await writeOddFiles(`${dir}/shifted`, { shift: 200_000 });
  await new Deno.Command("chown", { args: ["-R", "0:0", dir] }).output();
  assert.match(await problemOf("volumes: [data:/a]"), /owned, whose ACL names the id 201234, because/);
  assert.equal(await problemOf("volumes: [data:/a:ro]"), "");
});
