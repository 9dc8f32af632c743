import assert from "node:assert/strict";
import { TestDisk } from "../../../tests/support/disk.ts";
import { assertSameTree, RandomFiles } from "../../../tests/support/random_files.ts";
import { newRecoveryKey } from "../../operations/offsite/target.ts";
import { TargetRepository } from "../../operations/offsite/target_repository.ts";
import { RepositoryStore } from "./repository_store.ts";
import { Restic } from "./restic.ts";

const { signal } = new AbortController();
const MIB = 1 << 20;
/** Creates 4.5 MiB of data. Two files are longer than the disk, and "dense" has data in blobs of the smallest size. */
const CREATE = String.raw`import os
def create(name, length, *parts):
    with open(name, "wb") as file:
        file.truncate(length)
        for offset, data in parts: file.seek(offset); file.write(data)
create("log", 40 << 20, (0, b"record"))
create(b'{"path":"caf\xe9}', 40 << 20, (9 << 20, os.urandom(4 << 20)), ((40 << 20) - 1, b"z"))
create("dense", 2 << 20, *[(at << 19, b"data") for at in range(4)], (3 << 19, os.urandom(1 << 19)))
os.link("log", "second name")
os.setxattr("log", "user.kind", b"value log")`;

Deno.test("a backup with sparse files is restored on a disk that is shorter than they", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const disk = stack.use(await TestDisk.create({ sizeBytes: 32 * MIB }));
  const data = `${dir}/data`;
  await Deno.mkdir(data);
  assert(new Deno.Command("/usr/bin/python3", { args: ["-c", CREATE], cwd: data }).outputSync().success);
  const files = stack.use(new RandomFiles(data, 1));
  const restic = new Restic(`${dir}/cache`);
  const repository = "db@0123456789abcdef";
  const stored = new RepositoryStore(`${dir}/backups`, { reserve: 0 }).files(repository);
  const run = { repository, files: stored, password: newRecoveryKey(), signal };
  await restic.run(["init"], run);
  const { snapshots: [snapshot] } = await restic.run(["backup", "data"], {
    ...run,
    access: { readable: [data] },
    cwd: dir,
  });
  const assertRestored = async (target: string, sizeBytes: number) => {
    assert(sizeBytes > 4 * MIB && sizeBytes < 10 * MIB, `${sizeBytes} bytes are said to be needed`);
    assertSameTree(await files.describe(`${target}/data`), await files.describe());
  };

  await step("from a node", async () => {
    const target = `${disk.path}/node`;
    await restic.restore(snapshot, { ...run, target });
    await assertRestored(target, await restic.sizeOf(snapshot, run));
  });

  await step("from an offsite target", async () => {
    const settings = {
      url: `${dir}/backups/${repository}`,
      credentials: {},
      sshKey: "",
      hostKey: "",
      recoveryKey: run.password,
    };
    await using offsite = await TargetRepository.open(settings, { dir, signal });
    await offsite.restore(snapshot, `${disk.path}/offsite`);
    await assertRestored(`${disk.path}/offsite`, await offsite.sizeOf(snapshot));
  });
});
