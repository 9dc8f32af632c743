import assert from "node:assert/strict";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { request, startManager } from "../../workloads/testing.ts";
import { volumeScene as scene } from "./testing.ts";

const PG: ContainerMount[] = [{ type: "volume", name: "pg", target: "/data", isReadOnly: false }];

Deno.test("a node joins while it deletes removed volumes, and although that fails", async () => {
  await using at = await scene();
  const store = new VolumeStore(`${at.dir}/n1`);
  await store.put({ name: "pg", createdAtMs: 1, workload: "", target: "" });
  const { remove } = Deno;
  await store.hide("pg");
  const failed = Promise.withResolvers<void>();
  Deno.remove = async () => {
    await failed.promise;
    throw new Error("Operation not permitted");
  };
  try {
    await at.start("n1");
    failed.resolve();
  } finally {
    Deno.remove = remove;
  }
});

Deno.test("no node creates a volume that others have, or could have", async () => {
  await using at = await scene();
  const { volumes: n1, cluster } = await at.open("n1");
  await assert.rejects(n1.acquire(PG), /joining the cluster/);
  await n1.join(cluster);
  const { volumes: n2 } = await at.start("n2");
  const { volumes: unsure, cluster: third } = await at.open("n3");
  await unsure.join({ ...third, uncertainty: () => "only 1 of 3 members can be reached" });
  await assert.rejects(unsure.check(PG), /may exist on another node: only 1 of 3/);
  const { volumes: warned, cluster: fourth } = await at.open("n4");
  await warned.join({ ...fourth, objection: () => Promise.resolve("nobody answers") });
  await assert.rejects(warned.acquire(PG), /nobody answers/);

  await (await n1.acquire(PG)).undo();
  assert.deepEqual([cluster.registers.records.holders(), await n1.list()], [[], []]);
  await n1.acquire(PG);
  await assert.rejects(n2.acquire(PG), /its data is on "n1"/);
  await (await n1.acquire(PG)).undo();
  assert.equal((await n1.list()).length, 1, "only new volumes are removed after a failure");
});

Deno.test("a node that is behind fetches the records, instead of refusing a new volume", async () => {
  await using at = await scene();
  const { volumes, cluster } = await at.open("n1");
  let doubt: string | undefined = "it is behind";
  await volumes.join({
    ...cluster,
    uncertainty: () => doubt,
    catchUp: () => Promise.resolve(doubt = undefined),
  });
  await volumes.acquire(PG);
  assert.deepEqual((await volumes.list()).map(({ name }) => name), ["pg"]);
});

Deno.test("a failed start keeps a new volume that another service of the application uses", async () => {
  await using at = await scene();
  const { volumes } = await at.start("n1");
  const { manager, engine } = await startManager({ volumes });
  await using _manager = manager;
  const spawn = (service: string) =>
    manager.spawn(request({
      imageRef: `${service}:1`,
      ports: {},
      replica: { application: "shop", service, slot: 1, slotId: `shop.${service}/1`, sharers: ["web"] },
      mounts: [{ type: "volume", source: "pg", target: "/data" }],
    }));
  const pulling = Promise.withResolvers<void>(), missing = Promise.withResolvers<void>();
  engine.onStep = () => {
    engine.onStep = undefined;
    pulling.resolve();
    return missing.promise;
  };
  const web = spawn("web");
  await pulling.promise;
  await spawn("db");
  missing.reject(cannot("pull image", "not-found", "the registry has no such image"));
  await assert.rejects(web, /no such image/);
  assert.deepEqual((await volumes.list()).map(({ name }) => name), ["pg"]);
});

Deno.test("a volume that does not fit on the disk is not restored", async () => {
  await using at = await scene();
  const created = (await at.start("n1")).volumes.create("pg", {
    workload: "",
    target: "",
    sizeBytes: 2 ** 60,
    fill: () => Promise.reject(new Error("the disk would be full")),
  });
  await assert.rejects(
    created,
    /^RuntimeError: Cannot create volume "pg": \d+ MiB are needed, \d+ MiB are free$/,
  );
});

Deno.test("copies of failed moves are deleted after a week, while the agent runs", async () => {
  await using at = await scene();
  let nowMs = Date.now();
  const { volumes, store } = await at.open("n1", { nowMs: () => nowMs });
  const path = await volumes.taken.begin("pg");
  await volumes.removeAbandonedCopies();
  assert((await Deno.stat(path)).isDirectory);
  nowMs += 8 * 86_400_000;
  await volumes.removeAbandonedCopies();
  assert.deepEqual([...Deno.readDirSync(store.dir)], []);
});

Deno.test("only paths within the allowed ones can be mounted, and no links", async () => {
  await using at = await scene();
  await Deno.mkdir(`${at.dir}/open/www`, { recursive: true });
  await Deno.mkdir(`${at.dir}/opened`);
  await Deno.writeTextFile(`${at.dir}/open/file`, "");
  await Deno.symlink("/", `${at.dir}/open/root`);
  await Deno.symlink("www", `${at.dir}/open/link`);
  const { volumes } = await at.open("n1");
  const bind = async (source: string) => {
    const { mounts } = await volumes.acquire([{ type: "bind", source, target: "/www", isReadOnly: false }]);
    return mounts.map((mount) => mount.type === "bind" ? mount.source : "");
  };
  assert.deepEqual(await bind(`${at.dir}/open//www/`), [`${at.dir}/open/www`]);
  for (const path of ["link", "root/etc", "root/missing"]) {
    await assert.rejects(bind(`${at.dir}/open/${path}`), /open\/(link|root)" is a symbolic link/);
  }
  for (const path of ["open/../opened", "opened", "open/missing", "open/file/a", "."]) {
    await assert.rejects(bind(`${at.dir}/${path}`), /does not allow it|does not exist|is not a directory/);
  }
});
