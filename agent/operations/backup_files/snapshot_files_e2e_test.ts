import assert from "node:assert/strict";
import { runCommand } from "../../../runtime/lib/command.ts";
import { unpackFiles } from "../../../runtime/volumes/file_tools.ts";
import { RepositoryStore } from "../../storage/backups/repository_store.ts";
import { Restic } from "../../storage/backups/restic.ts";
import { listFiles, openArchive, type Selection } from "./snapshot_files.ts";

const { signal } = new AbortController();
const LARGE_BYTES = 16 << 20;

const CREATE = `mkdir -p copy 'data/a [*]/empty' data/b data/c; cd data
head -c ${LARGE_BYTES} /dev/urandom >b/large; touch "c/$(printf 'caf\\351')"; cd 'a [*]'
head -c 300001 /dev/urandom >"é$(printf %0200d 0)"; echo secret >closed; touch nothing; ln -s /etc/passwd link; mkfifo pipe
chown 3000000:300000 . closed; chmod 0 closed; chmod 2750 .; touch -hd 2020-01-01 . ./*; touch -d 2040-01-01 nothing`;
const DESCRIBE =
  `find . ! -type p -printf '%p %M %U:%G %T@ %l\\n' | sort; find . -type f -exec md5sum {} + | sort`;

async function shell(script: string, cwd: string): Promise<string> {
  const { code, stdout, stderr } = await runCommand({
    program: "sh",
    args: ["-ec", script],
    cwd,
    timeoutMs: 60_000,
  });
  assert.equal(code, 0, stderr);
  return stdout;
}

Deno.test("single files and directories are read from a snapshot", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await shell(CREATE, dir);
  const repository = "pg@0123456789abcdef", restic = new Restic(`${dir}/cache`);
  const stored = new RepositoryStore(`${dir}/backups`, { reserve: 0 }).files(repository);
  let readBytes = 0, printedBytes = 0, running = 0;
  const files: typeof stored = {
    ...stored,
    async *read(...request) {
      for await (const chunk of stored.read(...request)) {
        readBytes += chunk.length;
        yield chunk;
      }
    },
  };
  const common = { repository, files, password: "secret" };
  await restic.run(["init"], common);
  const access = { readable: [`${dir}/data`] };
  const { snapshots: [id] } = await restic.run(["backup", "data"], { ...common, cwd: dir, access });
  const read: Selection["snapshot"]["read"] = (args, { onStdout, signal }) => {
    running++;
    const count = (chunk: Uint8Array) => {
      printedBytes += chunk.length;
      return onStdout(chunk);
    };
    return restic.run(args, { ...common, signal, onStdout: count }).finally(() => running--);
  };
  const at = (path: string) => ({ snapshot: { id, read }, path, signal });

  await t.step("a directory has its owners, modes and times, and no other data is read", async () => {
    const { archive, sizeBytes } = await openArchive(at("/a [*]"), "new");
    await unpackFiles(`${dir}/copy`, archive, signal);
    assert.equal(await shell(DESCRIBE, `${dir}/copy/new`), await shell(DESCRIBE, `${dir}/data/a [*]`));
    assert.equal(Math.round(sizeBytes / 10_000), 30);
    assert(readBytes < 2 * sizeBytes, `${readBytes} bytes`);
  });

  await t.step("restic waits for the reader, and ends with it", async () => {
    const { archive } = await openArchive(at("/b"), "b");
    for await (const _ of archive) {
      const listed = await Array.fromAsync(listFiles(at("/")), ({ path }) => path);
      assert.deepEqual(listed, ["/data/a [*]", "/data/b", "/data/c"]);
      assert(printedBytes < LARGE_BYTES / 4, `${printedBytes} bytes`);
      break;
    }
    assert.equal(running, 0);
  });

  await t.step("a link, and a name that an archive would change, are refused", async () => {
    await assert.rejects(openArchive(at("/a [*]/link"), "link"), /it is a symbolic link/);
    await assert.rejects(openArchive(at("/c"), "c"), /is not UTF-8/);
  });

  await t.step("an archive fails if restic omits files without an error", async () => {
    const silent: typeof read = (args, output) => args[0] === "dump" ? Promise.resolve() : read(args, output);
    const { archive } = await openArchive({ ...at("/b"), snapshot: { id, read: silent } }, "b");
    await assert.rejects(Array.fromAsync(archive), /could not read 1 of its files/);
  });

  await t.step("an archive fails if the repository loses data meanwhile", async () => {
    const { archive } = await openArchive(at("/b"), "b");
    for (const file of await Array.fromAsync(stored.list("data"))) {
      if (file.size > 1 << 16) await stored.remove(file);
    }
    await assert.rejects(Array.fromAsync(archive), /Cannot run "restic dump"/);
  });
});
