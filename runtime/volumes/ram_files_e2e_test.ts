import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
// @ts-types="@types/tar-stream"
import { type Headers, pack } from "tar-stream";
import { assertClean, EngineBench } from "../container/testing.ts";
import type { RamFile } from "../engine.ts";
import { unpackDirectory } from "./ram_files.ts";

const utf8 = new TextEncoder();

/** Returns a tar archive of entries, each with its path as content. */
async function archiveOf(...entries: (Partial<Headers> & { name: string })[]) {
  const archive = pack();
  for (const entry of entries) archive.entry(entry, entry.type === undefined ? entry.name : undefined);
  archive.finalize();
  return new Uint8Array(Buffer.concat(await Array.fromAsync(archive as AsyncIterable<Buffer>)));
}

/** Runs a shell script as root of a container; returns its output and errors. */
async function shell(bench: EngineBench, id: string, script: string): Promise<string> {
  await using session = await bench.engine.exec(id, { args: ["sh", "-c", `exec 2>&1; ${script}`] });
  let text = "";
  for await (const { data } of session.output) text += new TextDecoder().decode(data);
  return text;
}

Deno.test("a container's secret files are read-only, only in memory, and new with each start", async () => {
  await using bench = await EngineBench.start();
  const { engine, containerd } = bench;
  const directory = await archiveOf(
    { name: "./conf.d/", type: "directory", mode: 0o750 },
    { name: "conf.d/web" },
  );
  const filesWith = (text: string): RamFile[] => [
    { target: "/run/secrets/db", data: utf8.encode(text), uid: 33, gid: 34, mode: 0o400, isDirectory: false },
    { target: "/etc/site", data: directory, uid: 0, gid: 0, mode: 0o755, isDirectory: true },
  ];
  const look = "cat /run/secrets/db; busybox stat -c ' %u:%g:%a' /run/secrets/db /etc/site/conf.d; " +
    "cat /etc/site/conf.d/web; echo; echo $KEY; echo new >/run/secrets/db; echo new >/etc/site/file";
  const denied = /(can't create|cannot create|nonexistent).*\n.*(can't create|cannot create|nonexistent)/;
  for (const hasHostUsers of [false, true]) {
    const id = bench.id();
    const value = `value-${crypto.randomUUID()}`;
    const { pid } = await engine.create(
      bench.spec(id, { hasHostUsers, files: filesWith(value), env: ["KEY=first"] }),
    );
    const seen = await shell(bench, id, look);
    assert.ok(seen.startsWith(`${value} 33:34:400\n 0:0:750\nconf.d/web\nfirst\n`), seen);
    assert.match(seen, denied);
    // Neither containerd nor this node has a copy of the value, nor a mount that leads to it.
    const search = new Deno.Command("grep", {
      args: ["-rslF", "--devices=skip", value, containerd.dir, containerd.scratch],
    });
    assert.equal(new TextDecoder().decode((await search.output()).stdout), "");
    assert.doesNotMatch(await Deno.readTextFile("/proc/self/mountinfo"), new RegExp(`/files/${id}`));

    Deno.kill(pid, "SIGKILL");
    while ((await engine.get(id)).status === "running") await new Promise((done) => setTimeout(done, 5));
    await engine.restart(id, { files: filesWith("other"), env: ["KEY=second"] });
    const again = await shell(bench, id, look);
    assert.ok(again.startsWith("other 33:34:400\n 0:0:750\nconf.d/web\nsecond\n"), again);
    await engine.remove(id, { graceMs: 0 });
  }
  const [id, owner] = [bench.id(), 70_000];
  const files = [{ ...filesWith("x")[0], uid: owner }];
  await assert.rejects(engine.create(bench.spec(id, { files })), { code: "invalid", message: /owner 70000/ });
  await assertClean(bench, "containers with files in memory are removed");
});

Deno.test("an archive cannot write outside its directory, or have entries that are no files", async () => {
  const root = await Deno.makeTempDir();
  try {
    const cases: [string, (Partial<Headers> & { name: string })[]][] = [
      ["parent", [{ name: "../out" }]],
      ["absolute", [{ name: "/out" }]],
      ["link", [{ name: "a", type: "symlink", linkname: ".." }, { name: "a/out" }]],
      ["hard", [{ name: "a" }, { name: "b", type: "link", linkname: "a" }]],
      ["twice", [{ name: "a" }, { name: "a" }]],
    ];
    for (const [name, entries] of cases) {
      const dir = `${root}/${name}`;
      await Deno.mkdir(dir);
      await assert.rejects(unpackDirectory(await archiveOf(...entries), { dir, uid: 0, gid: 0 }), {
        code: "invalid",
        message: /^Cannot unpack a directory: /,
      });
    }
    assert.deepEqual(
      [...Deno.readDirSync(root)].map(({ name }) => name).sort(),
      cases.map(([name]) => name).sort(),
    );
  } finally {
    await Deno.remove(root, { recursive: true });
  }
});
