import assert from "node:assert/strict";
import type { ContainerMount } from "../../runtime/engine.ts";
import { RuntimeError } from "../../runtime/errors.ts";
import { silentLog } from "../../runtime/log.ts";
import { VolumeStore } from "../../runtime/volumes/volume_store.ts";
import { memoryStore } from "../records/testing.ts";
import { until } from "../../tests/support/until.ts";
import { NodeVolumes, type VolumeCluster } from "./node_volumes.ts";
import { request, startManager } from "./testing.ts";
import { VolumeRecords } from "./volume_records.ts";

const ID = "00000000-0000-0000-0000-00000000000";
const PG: ContainerMount[] = [{ type: "volume", name: "pg", target: "/data", isReadOnly: false }];

/** Nodes with a directory each, and records that all of them have. */
async function scene() {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-volumes-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const store = stack.use(await memoryStore());
  const records = new VolumeRecords(store);
  const cluster: VolumeCluster = {
    records,
    uncertainty: () => undefined,
    objection: () => Promise.resolve(undefined),
    isLive: () => true,
  };
  const node = (number: number, disk = number) => {
    const parts = { nodeId: `${ID}${number}`, nodeName: `n${number}`, nowMs: () => 7, log: silentLog };
    return new NodeVolumes({
      ...parts,
      store: new VolumeStore(`${dir}/${disk}`),
      allowedDirs: [`${dir}/open`],
      diskReserve: 0,
    });
  };
  const owned = stack.move();
  return { dir, records, cluster, node, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

Deno.test("a node joins while it deletes removed volumes, and although that fails", async () => {
  await using at = await scene();
  const store = new VolumeStore(`${at.dir}/1`);
  await store.put({ name: "pg", createdAtMs: 1, workload: "", target: "" });
  const { remove } = Deno;
  await store.hide("pg");
  const failed = Promise.withResolvers<void>();
  Deno.remove = async () => {
    await failed.promise;
    throw new Error("Operation not permitted");
  };
  try {
    await at.node(1).join(at.cluster);
    failed.resolve();
  } finally {
    Deno.remove = remove;
  }
});

Deno.test("no node creates a volume that others have, or could have", async () => {
  await using at = await scene();
  const [n1, n2] = [at.node(1), at.node(2)];
  await assert.rejects(n1.acquire(PG), /joining the cluster/);
  for (const node of [n1, n2]) await node.join(at.cluster);
  const unsure = at.node(3);
  await unsure.join({ ...at.cluster, uncertainty: () => "only 1 of 3 members can be reached" });
  await assert.rejects(unsure.check(PG), /may exist on another node: only 1 of 3/);
  const warned = at.node(4);
  await warned.join({ ...at.cluster, objection: () => Promise.resolve("nobody answers") });
  await assert.rejects(warned.acquire(PG), /nobody answers/);

  await (await n1.acquire(PG)).undo();
  assert.deepEqual([at.records.holders(), await n1.list()], [[], []]);
  await n1.acquire(PG);
  await assert.rejects(n2.acquire(PG), /its data is on "n1"/);
  await (await n1.acquire(PG)).undo();
  assert.equal((await n1.list()).length, 1, "only new volumes are removed after a failure");
});

Deno.test("a failed start keeps a new volume that another service of the application uses", async () => {
  await using at = await scene();
  const volumes = at.node(1);
  await volumes.join(at.cluster);
  const { manager, engine } = await startManager({ volumes });
  await using _manager = manager;
  const spawn = (service: string, slotId: string) =>
    manager.spawn(request({
      imageRef: `${service}:1`,
      ports: {},
      replica: { application: "shop", service, slot: 1, slotId, sharers: ["web"] },
      mounts: [{ type: "volume", source: "pg", target: "/data" }],
    }));
  const pulling = Promise.withResolvers<void>(), missing = Promise.withResolvers<void>();
  engine.onStep = () => {
    engine.onStep = undefined;
    pulling.resolve();
    return missing.promise;
  };
  const web = spawn("web", "aaaaaaaaaaaa");
  await pulling.promise;
  await spawn("db", "bbbbbbbbbbbb");
  missing.reject(new RuntimeError("not-found", "Cannot pull image: the registry has no such image"));
  await assert.rejects(web, /no such image/);
  assert.deepEqual((await volumes.list()).map(({ name }) => name), ["pg"]);
});

Deno.test("a volume is found again by its node, also with a new identity or after it was given up", async () => {
  await using at = await scene();
  const n1 = at.node(1);
  await n1.join(at.cluster);
  await n1.acquire(PG);
  await at.records.remove({ name: "pg", nodeId: `${ID}1` });
  await until("the node announces it again", () => at.records.holders("pg").length === 1);
  const installedAgain = at.node(2, 1);
  await installedAgain.join(at.cluster);
  // The former identity is still running here, so it announces the volume once more.
  assert(at.records.holders("pg").some(({ nodeName }) => nodeName === "n2"));
  await installedAgain.acquire(PG);
});

Deno.test("a volume that does not fit on the disk is not restored", async () => {
  await using at = await scene();
  const created = at.node(1).create({ name: "pg", workload: "", target: "" }, {
    sizeBytes: 2 ** 60,
    fill: () => Promise.reject(new Error("the disk would be full")),
  });
  await assert.rejects(
    created,
    /^RuntimeError: Cannot create volume "pg": \d+ MiB are needed, \d+ MiB are free$/,
  );
});

Deno.test("a restored volume whose workload never started blocks no later failover", async () => {
  await using at = await scene();
  const failed = at.node(1);
  await failed.join(at.cluster);
  await failed.acquire(PG);
  const restore = async (volumes: NodeVolumes) => {
    const volume = { name: "pg", workload: "db", target: "/data" };
    await volumes.create(volume, { fill: (dir) => Deno.mkdir(`${dir}/data`), replaced: `${ID}1` });
  };
  const killed = at.node(2);
  await killed.join(at.cluster);
  await restore(killed);
  const other = at.node(3);
  await other.join({ ...at.cluster, isLive: (id) => id === `${ID}3` });
  await restore(other);
  const restarted = at.node(2);
  await restarted.join(at.cluster);
  assert.deepEqual(await restarted.list(), []);
  assert.deepEqual(at.records.holders("pg").map(({ nodeName }) => nodeName), ["n1", "n3"]);
});

Deno.test("copies of failed moves are deleted after a week, while the agent runs", async () => {
  await using at = await scene();
  let nowMs = Date.now();
  const store = new VolumeStore(`${at.dir}/1`);
  const parts = { nodeId: `${ID}1`, nodeName: "n1", allowedDirs: [], diskReserve: 0, log: silentLog };
  const volumes = new NodeVolumes({ ...parts, store, nowMs: () => nowMs });
  const path = await volumes.taken.begin("pg");
  await volumes.removeAbandonedCopies();
  assert((await Deno.stat(path)).isDirectory);
  nowMs += 8 * 86_400_000;
  await volumes.removeAbandonedCopies();
  assert.deepEqual([...Deno.readDirSync(store.dir)], []);
});

Deno.test("only directories within the allowed ones can be mounted, whatever their links say", async () => {
  await using at = await scene();
  await Deno.mkdir(`${at.dir}/open/www`, { recursive: true });
  await Deno.mkdir(`${at.dir}/opened`);
  await Deno.writeTextFile(`${at.dir}/open/file`, "");
  await Deno.symlink("/", `${at.dir}/open/root`);
  await Deno.symlink("www", `${at.dir}/open/link`);
  const volumes = at.node(1);
  const bind = async (source: string) => {
    const { mounts } = await volumes.acquire([{ type: "bind", source, target: "/www", isReadOnly: false }]);
    return mounts.map((mount) => mount.type === "bind" ? mount.source : "");
  };
  const www = await Deno.realPath(`${at.dir}/open/www`);
  for (const name of ["www", "link"]) {
    assert.deepEqual(await bind(`${at.dir}/open/${name}`), [www]);
  }
  for (const path of ["open/root/etc", "open/../opened", "opened", "open/missing", "."]) {
    await assert.rejects(bind(`${at.dir}/${path}`), /it is no directory within/);
  }
  await assert.rejects(bind(`${at.dir}/open/file`), /it is no directory$/);
});
