import assert from "node:assert/strict";
import { makeWritable } from "../../file_transfer/local_target.ts";
import { against } from "../../testing/against.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

Deno.test("cp writes to the target of a link, and replaces no device", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await Deno.writeTextFile(`${dir}/conf`, "new");
    const pack = new Deno.Command("tar", { args: ["--create", `--directory=${dir}`, "conf"] });
    const { stdout: data } = await pack.output();
    const files = {
      async *read() {
        yield await Promise.resolve({ data });
      },
    };
    await Deno.mkdir(`${dir}/versions`);
    await Deno.writeTextFile(`${dir}/versions/1`, "old");
    await Deno.symlink("versions/1", `${dir}/link`);
    assert.deepEqual(await against({ files }, ["cp", "web:/conf", `${dir}/link`]), {
      code: 0,
      out: "",
      err: `Copied web:/conf to ${dir}/link.\n`,
    });
    assert.equal(await Deno.readLink(`${dir}/link`), "versions/1");
    assert.equal(await Deno.readTextFile(`${dir}/versions/1`), "new");

    await new Deno.Command("mkfifo", { args: [`${dir}/fifo`] }).output();
    const refused = await against({ files }, ["cp", "web:/conf", `${dir}/fifo`]);
    assert.match(refused.err, /fifo" is not a regular file/);
    assert.equal((await Deno.stat(`${dir}/fifo`)).isFifo, true);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("extracted read-only directories become writable for their user", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await Deno.mkdir(`${dir}/lib/sub`, { recursive: true });
    await Deno.symlink("/", `${dir}/lib/link`);
    const modeOf = async (path: string) => (await Deno.stat(path)).mode! & 0o777;
    for (const path of ["lib/sub", "lib"]) await Deno.chmod(`${dir}/${path}`, 0o555);
    await makeWritable(dir);
    assert.deepEqual([await modeOf(`${dir}/lib`), await modeOf(`${dir}/lib/sub`)], [0o755, 0o755]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("cp writes only the requested name, whatever the archive contains", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  for (const name of ["source", "target", "outside"]) await Deno.mkdir(`${dir}/${name}`);
  for (const name of ["conf", "extra"]) await Deno.writeTextFile(`${dir}/source/${name}`, name);
  await Deno.symlink(`${dir}/outside`, `${dir}/source/absolute`);
  await Deno.symlink("..", `${dir}/source/relative`);
  const namesIn = (name: string) => Array.from(Deno.readDirSync(`${dir}/${name}`), ({ name }) => name);
  for (const name of ["extra", "../extra", `${dir}/outside/extra`, "absolute/extra", "relative/extra"]) {
    const args = [
      "--create",
      "--absolute-names",
      `--transform=s,^extra,${name},`,
      "conf",
      "absolute",
      "relative",
      "extra",
    ];
    const { stdout: data } = await new Deno.Command("tar", { args, cwd: `${dir}/source` }).output();
    const files = { read: () => ReadableStream.from([{ data }]) };
    await against({ files }, ["cp", "web:/conf", `${dir}/target`]);
    assert.deepEqual([namesIn("target"), namesIn("outside")], [["conf"], []], name);
    const backupFiles = { read: () => ReadableStream.from([{ backup: {} }, { data }]) };
    await Deno.mkdir(`${dir}/empty`);
    await against({ backupFiles }, ["cp", "--at", "latest", "web:/conf", `${dir}/empty`]);
    assert.deepEqual(
      [...namesIn("empty"), ...namesIn("outside")].filter((each) => each !== "conf"),
      [],
      name,
    );
    await Deno.remove(`${dir}/empty`, { recursive: true });
  }
});

Deno.test("a copy from a backup that breaks off fails, and leaves no local file", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await Deno.writeFile(`${dir}/conf`, new Uint8Array(50_000));
  const { stdout } = await new Deno.Command("tar", { args: ["-c", "--remove-files", "conf"], cwd: dir })
    .output();
  const backupFiles = {
    async *read() {
      yield* [{ backup: {} }, { data: stdout.subarray(0, 30_000) }];
      throw cannot("read it", "failed", "a file is lost");
    },
  };
  const files = {
    stat: ({ path }: { path: string }) => ({ type: path === "/" ? "directory" : "" } as const),
    write: (requests: AsyncIterable<unknown>) => Array.fromAsync(requests).then(() => ({})),
  };
  const copyTo = (target: string) =>
    against({ backupFiles, files }, ["cp", "--offsite", "web:/conf", target]);
  assert.deepEqual(await copyTo(dir), {
    code: 1,
    out: "",
    err: "hypercore: Cannot read it: a file is lost\n",
  });
  assert.deepEqual([...Deno.readDirSync(dir)], []);
  assert.match((await copyTo("web:/")).err, /a file is lost; if "web:\/conf" exists now, it is incomplete/);
});
