import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { removeAll } from "../../../runtime/lib/files.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { until } from "../../../tests/support/until.ts";
import type { PauseWork } from "../../workloads/pause.ts";
import { tagOf } from "./snapshots.ts";
import { newRecoveryKey } from "./target.ts";
import { TargetRepository } from "./target_repository.ts";
import { Uploader, type UploaderOptions } from "./uploader.ts";
import { VolumeOperations } from "../../storage/volumes/operations.ts";

Deno.test("a link in a target's directory leads restic to no other directory", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const target = {
    url: `${dir}/target`,
    credentials: {},
    sshKey: "",
    hostKey: "",
    recoveryKey: newRecoveryKey(),
  };
  for (const path of [target.url, `${dir}/outside`]) await Deno.mkdir(path);
  await Deno.symlink(`${dir}/outside`, `${target.url}/keys`);
  const repository = stack.use(
    await TargetRepository.open(target, { dir, signal: new AbortController().signal }),
  );
  await assert.rejects(repository.create(), /keys/);
  assert.deepEqual([...Deno.readDirSync(`${dir}/outside`)], []);
});

Deno.test("a volume whose data is replaced during its snapshot is not uploaded", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-upload-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const { signal } = new AbortController();
  const url = `${dir}/target`;
  const target = { url, credentials: {}, sshKey: "", hostKey: "", recoveryKey: newRecoveryKey() };
  await stack.use(await TargetRepository.open(target, { dir, signal })).create();
  const volume = { id: "1", name: "pg", path: `${dir}/pg/data` };
  await Deno.mkdir(volume.path, { recursive: true });
  const register = { copyId: "old" };
  const uploader = stack.use(
    new Uploader(fake<UploaderOptions>({
      dir,
      diskReserve: 0,
      manager: {
        list: () => [],
        volumes: () => Promise.resolve([volume]),
        usersOf: () => [{ id: "db" }],
        // A restore in place follows the pause.
        whilePaused: (_ids: string[], work: PauseWork) => work(signal).then(() => register.copyId = "new"),
      },
      volumes: { copies: {}, operations: new VolumeOperations("n1"), confirm: () => Promise.resolve() },
      volumeRecords: { get: () => register },
      offsiteRecords: { required: () => ({ target, everySeconds: 60 }), requireConfirmed() {} },
      contextsOf: () => new Map(),
      nowMs: Date.now,
      log: silentLog,
    })),
  );

  const { volumes, problems } = await uploader.upload({
    label: "1.1",
    pendingVolumes: [],
    acceptsLate: false,
  }, signal);
  assert.deepEqual(
    [volumes, problems],
    [[], ['Cannot back up volume "pg": its data was replaced meanwhile']],
  );
});

Deno.test("a volume that misses its deadlines is read and uploaded in the background", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { signal } = new AbortController();
  const url = `${dir}/target`;
  const target = { url, credentials: {}, sshKey: "", hostKey: "", recoveryKey: newRecoveryKey() };
  const repository = stack.use(await TargetRepository.open(target, { dir, signal }));
  await repository.create();
  const volume = { id: "1", name: "large", path: `${dir}/large/data` };
  await Deno.mkdir(volume.path, { recursive: true });
  await Deno.writeTextFile(`${volume.path}/marker`, "data");
  // No restic process meets this deadline.
  const settings = { target, everySeconds: 0 };
  const uploader = stack.use(uploaderOf(volume, { dir, settings }));
  let count = 0;
  const upload = (pendingVolumes: string[]) =>
    uploader.upload({ label: `1.${++count}`, pendingVolumes, acceptsLate: true }, signal);

  let latest = await upload([]);
  assert.deepEqual([latest.volumes, latest.lateVolumes], [[], ["large"]]);
  assert.match(latest.problems[0], /volume "large" .* continues in the background/);
  await until("the volume has arrived", async () => {
    if (readdirSync(`${url}/snapshots`).length > 0) settings.everySeconds = 3_600;
    latest = await upload(["large"]);
    return latest.lateVolumes.length === 0;
  });
  const [copy] = await repository.list();
  assert.deepEqual([copy.original, tagOf(copy, "backup")], [latest.volumes[0].snapshot, "1.1"]);
});

Deno.test("each target gets a readable backup, whichever targets came before", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { signal } = new AbortController();
  const volume = { id: "1", name: "notes", path: `${dir}/notes/data` };
  await Deno.mkdir(volume.path, { recursive: true });
  const first = { url: `${dir}/a`, credentials: {}, sshKey: "", hostKey: "", recoveryKey: newRecoveryKey() };
  const withSameKey = { ...first, url: `${dir}/b` };
  const withNewKey = { ...withSameKey, recoveryKey: newRecoveryKey() };
  const settings = { target: first, everySeconds: 3_600 };
  const uploader = stack.use(uploaderOf(volume, { dir, settings }));

  for (const [index, target] of [first, withSameKey, withNewKey].entries()) {
    const label = `1.${index + 1}`;
    await removeAll(target.url);
    await using repository = await TargetRepository.open(target, { dir, signal });
    await repository.create();
    await Deno.writeTextFile(`${volume.path}/label`, label);
    settings.target = target;
    const { problems } = await uploader.upload({ label, pendingVolumes: [], acceptsLate: false }, signal);
    assert.deepEqual(problems, []);
    const [copy] = await repository.list();
    await repository.restore(copy.id, `${dir}/${label}`);
    assert.equal(await Deno.readTextFile(`${dir}/${label}/data/label`), label);
  }
});

/** Returns the uploader of a node that has one unused volume. */
function uploaderOf(
  volume: { id: string; name: string; path: string },
  { dir, settings }: { dir: string; settings: object },
): Uploader {
  return new Uploader(fake<UploaderOptions>({
    dir,
    diskReserve: 0,
    manager: { list: () => [], volumes: () => Promise.resolve([volume]), usersOf: () => [] },
    volumes: { copies: {}, operations: new VolumeOperations("n1"), confirm: () => Promise.resolve() },
    volumeRecords: { get: () => undefined },
    offsiteRecords: { required: () => settings, requireConfirmed() {} },
    contextsOf: () => new Map(),
    nowMs: Date.now,
    log: silentLog,
  }));
}
