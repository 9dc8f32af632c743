import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { BackupCatalogSchema } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { isReplaced, NO_REWIND, rewind } from "../volumes/core/epochs.ts";
import type { Register, Update } from "../volumes/core/register.ts";
import type { BackupPlace } from "./backup_records.ts";
import { Backups, type BackupsOptions, LostPlaces, type LostPlacesOptions } from "./backups.ts";
import { type Connect, takePart } from "./lockstep.ts";
import { MAX_AHEAD_MS } from "./limits.ts";
import type { CatalogChange } from "./repository_store.ts";
import type { ResticRun } from "./restic.ts";
import { VolumeRepositories, type VolumeRepositoriesOptions } from "./volume_repositories.ts";

const REPOSITORY = "pg@0123456789abcdef";
const DAY_MS = 86_400_000;
const YEAR_MS = 365 * DAY_MS;
const TODAY_MS = Date.UTC(2030, 0, 1);
const { signal } = new AbortController();

/**
 * Node n1 with the volume `pg`, whose backups are on `placeIds`. Nodes in `full` have no free disk space, and those in `away` are
 * unreachable.
 */
function scene(placeIds: string[], full = new Set<string>(), away = new Set<string>()) {
  const placeOf = (nodeId: string): BackupPlace => ({ volume: "pg", nodeId, nodeName: nodeId });
  const places = new Map(placeIds.map((id) => [id, placeOf(id)]));
  const empty = create(BackupCatalogSchema, { repository: REPOSITORY, prunedAtMs: 1n });
  const catalogs = new Map(placeIds.map((id) => [id, empty]));
  const write = (nodeId: string) => {
    return full.has(nodeId)
      ? Promise.reject(
        cannot(`store a file on ${nodeId}`, "exhausted", "the disk of the node is nearly full", {
          tag: "backup-disk-full",
        }),
      )
      : Promise.resolve();
  };
  /** Nodes that do not respond to the next request for their catalogs. */
  const silent = new Set<string>();
  let snapshots = 0, nowMs = 10;
  const restic = {
    require: () => Promise.resolve(),
    async run(_args: readonly string[], { files }: ResticRun) {
      await files.write({ type: "data", name: "", size: 0 }, ReadableStream.from([]));
      return { isComplete: true, snapshots: [`${++snapshots}`] };
    },
  };
  const backupRecords = {
    key: () => ({ repository: REPOSITORY, password: "" }),
    places: () => [...places.values()],
    addPlace: (place: BackupPlace) => Promise.resolve(void places.set(place.nodeId, place)),
    removePlace: ({ nodeId }: BackupPlace) => Promise.resolve(void places.delete(nodeId)),
  };
  const volumes = { copies: {}, confirm: () => Promise.resolve() };
  const register = fake<Register>({ ...NO_REWIND });
  const volumeRecords = { get: () => register };
  const registers = {
    change: (_known: Register, update: Update) => Promise.resolve(Object.assign(register, update(register))),
  };
  /** By how much the clocks of the other nodes are ahead. */
  const others = { leadMs: 0 };
  const options = { backupRecords, restic, volumes, volumeRecords, nowMs: () => nowMs++, log: silentLog };
  const parts = fake<VolumeRepositoriesOptions>({
    ...options,
    nodeId: "n1",
    enrolled: { isDenied: () => false },
    core: {
      nodes: () =>
        ["n1", "n2", "n3", "n4"].map((id) => ({
          id,
          name: id,
          life: away.has(id) ? "failed" : "live",
        })),
      lockManagers: () => ["n2", "n3", "n4"].filter((id) => !away.has(id)),
    },
    repositoryNodes: {
      catalogs: (nodeId: string) =>
        silent.delete(nodeId)
          ? Promise.reject(new Error("no answer"))
          : Promise.resolve([catalogs.get(nodeId) ?? []].flat()),
      clockMs: () => Promise.resolve(nowMs + others.leadMs),
      files: (nodeId: string) => ({
        async *list(type) {
          if (type === "config" && catalogs.has(nodeId)) yield { type, name: "", size: 0 };
        },
        write: () => write(nodeId),
      }),
      change(nodeId: string, { added, removed }: CatalogChange) {
        const kept = (catalogs.get(nodeId) ?? empty).backups.filter((each) =>
          !removed?.includes(each.snapshot) && each.snapshot !== added?.snapshot
        );
        catalogs.set(nodeId, { ...empty, backups: [...kept, added ?? []].flat() });
        return Promise.resolve(catalogs.get(nodeId)!);
      },
      async mirror(nodeId: string, { from }: { from: string }) {
        await write(nodeId);
        catalogs.set(nodeId, catalogs.get(from)!);
      },
      remove: (nodeId: string) => Promise.resolve(void catalogs.delete(nodeId)),
    },
  });
  const repositories = new VolumeRepositories(parts);
  const { core, repositoryNodes } = parts;
  const volume = { id: "pg", name: "pg", path: "/pg/data", createdAtMs: 1, workload: "", target: "" };
  const manager = { volumes: () => Promise.resolve([volume]), usersOf: () => [] };
  const connect: Connect = (_nodeId, { orders, signal }) =>
    takePart(orders, {
      work: ({ order }, participant) =>
        order.case === "backup" ? backups.takePart(order.value, participant) : assert.fail(),
      signal,
    });
  const backups: Backups = new Backups(
    fake<BackupsOptions>({
      ...options,
      nodeId: "n1",
      core,
      repositoryNodes,
      registers,
      repositories,
      manager,
      contextsOf: () => new Map(),
      connect,
    }),
  );
  const stored = () => {
    return Object.fromEntries([...catalogs].map(([id, catalog]) => {
      return [id, catalog.backups.map(({ snapshot }) => snapshot)];
    }));
  };
  /** Returns the times of a node's backups, in the order in which they were made. */
  const times = (nodeId: string) =>
    catalogs.get(nodeId)!.backups.toSorted((a, b) => Number(a.snapshot) - Number(b.snapshot)).map((
      { atMs },
    ) => Number(atMs));
  const backUpAt = async (clockMs: number) => {
    nowMs = clockMs;
    return (await backups.backUp("pg", signal)).atMs;
  };
  return {
    times,
    backUpAt,
    register,
    others,
    backups,
    repositories,
    catalogs,
    stored,
    silent,
    volumes,
    pass: (ms: number) => nowMs += ms,
  };
}

Deno.test("a retry replaces the backup whose second copy failed", async () => {
  const full = new Set(["n3", "n4"]);
  const { backups, stored } = scene(["n2", "n3"], full);
  for (let i = 0; i < 3; i++) {
    await assert.rejects(backups.backUp("pg", signal), /the disk of the node is nearly full/);
  }
  assert.deepEqual(stored(), { n2: ["3"], n3: [] });
  full.clear();
  await backups.backUp("pg", signal);
  await backups.backUp("pg", signal);
  assert.deepEqual(stored().n2, ["4", "5"]);
});

Deno.test("a copy that is outdated by the end of its backup adds none", async () => {
  const { backups, stored, volumes } = scene(["n2"]);
  await backups.backUp("pg", signal);
  volumes.confirm = () => {
    volumes.confirm = () => Promise.reject(new Error('it is on node "n3" now'));
    return Promise.resolve();
  };
  await assert.rejects(backups.backUp("pg", signal), /is on node "n3" now/);
  assert.deepEqual(stored(), { n2: ["1"] });
});

Deno.test("a backup after the clock was set back counts as the newest", async () => {
  const { backups, catalogs, pass } = scene(["n2"]);
  const day = 86_400_000;
  pass(day);
  const ahead = await backups.backUp("pg", signal);
  pass(-day);
  const later = await backups.backUp("pg", signal);
  const [first, second] = catalogs.get("n2")!.backups;
  assert(second.atMs > first.atMs, "retention and restores order backups by their time");
  assert(later.clockMs < ahead.clockMs, "the age of the backup counts from the clock");
});

Deno.test("backups of a clock that was ahead move before the next one, on all nodes", async () => {
  const { backUpAt, times } = scene(["n2", "n3"]);
  const first = await backUpAt(TODAY_MS - DAY_MS);
  await backUpAt(TODAY_MS + MAX_AHEAD_MS + 1_000);
  await backUpAt(TODAY_MS + 5 * YEAR_MS);
  const last = await backUpAt(TODAY_MS);
  assert(last < TODAY_MS + 1_000);
  for (const nodeId of ["n2", "n3"]) assert.deepEqual(times(nodeId), [first, last - 2, last - 1, last]);
});

Deno.test("clocks that are behind change the time of no earlier backup", async () => {
  const { backUpAt, times, others } = scene(["n2"]);
  const first = await backUpAt(TODAY_MS);
  await backUpAt(DAY_MS);
  others.leadMs = YEAR_MS;
  await backUpAt(TODAY_MS - YEAR_MS);
  assert.deepEqual(times("n2"), [first, first + 1, first + 2]);
});

Deno.test("future times are corrected only when all nodes with backups are there", async () => {
  const away = new Set<string>();
  const { backUpAt, times } = scene(["n2", "n3"], undefined, away);
  const ahead = await backUpAt(TODAY_MS + YEAR_MS);
  away.add("n3");
  assert.equal(await backUpAt(TODAY_MS), ahead + 1);
  away.clear();
  const last = await backUpAt(TODAY_MS + DAY_MS);
  assert(last < ahead);
  assert.deepEqual(times("n3"), [last - 2, last - 1, last]);
});

Deno.test("a restore while the clock was ahead discards the same backups afterwards", async () => {
  const { backUpAt, times, register } = scene(["n2"]);
  const atMs = await backUpAt(TODAY_MS + YEAR_MS);
  await backUpAt(TODAY_MS + 2 * YEAR_MS);
  Object.assign(register, rewind(register, { atMs, untilMs: TODAY_MS + 3 * YEAR_MS }));
  await backUpAt(TODAY_MS + 4 * YEAR_MS);
  assert(await backUpAt(TODAY_MS) < TODAY_MS + 1_000);
  assert.deepEqual(times("n2").map((atMs) => isReplaced(register, atMs)), [false, true, false, false]);
  assert.equal(register.restoredAtMs, times("n2")[0]);
});

Deno.test("backups move to another node if the disk of theirs is full", async () => {
  const full = new Set<string>();
  const { backups, stored } = scene(["n2"], full);
  await backups.backUp("pg", signal);
  full.add("n2");
  await assert.rejects(backups.backUp("pg", signal), /the disk of the node is nearly full/);
  assert.deepEqual((await backups.backUp("pg", signal)).nodes, ["n3"]);
  assert.deepEqual(stored(), { n3: ["1", "2"] });
});

Deno.test("a node that returns keeps its earlier backups, which its replacement lacks", async () => {
  const away = new Set<string>();
  const { backups, stored, silent } = scene(["n2"], new Set(), away);
  await backups.backUp("pg", signal);
  away.add("n2");
  await backups.backUp("pg", signal);
  assert.deepEqual(stored(), { n2: ["1"], n3: ["3"] });
  away.clear();
  silent.add("n2");
  await assert.rejects(backups.backUp("pg", signal), /node "n2" has other backups/);
  assert.deepEqual((await backups.backUp("pg", signal)).nodes, ["n3", "n4"]);
  assert.deepEqual(stored(), { n2: ["1"], n3: ["3", "5"], n4: ["3", "5"] });
});

Deno.test("a leaving node's older backups go to the volume's node as a last resort", async () => {
  const { repositories, catalogs, stored } = scene(["n2", "n3"], new Set(), new Set(["n4"]));
  for (const [nodeId, times] of [["n2", [1, 2]], ["n3", [1, 3]]] as const) {
    const backups = times.map((atMs) => ({ snapshot: `${atMs}`, atMs: BigInt(atMs) }));
    catalogs.set(nodeId, create(BackupCatalogSchema, { repository: REPOSITORY, backups }));
  }
  await assert.rejects(
    repositories.moveOff("pg", { from: "n3", signal }),
    /n2: it has other backups of this volume; add a node/,
    "the newest backup must not be only beside its volume",
  );
  await repositories.moveOff("pg", { from: "n2", signal });
  assert.deepEqual(stored(), { n1: ["1", "2"], n3: ["1", "3"] });
});

Deno.test("a workload that is still moving to this node is not scheduled yet", async () => {
  const spec = {
    backup: { everySeconds: 60 },
    mounts: [{ type: "volume", name: "pg", target: "/data" }],
  } as const;
  const scheduled = Promise.withResolvers<string>();
  const manager = fake<BackupsOptions["manager"]>({
    list: () => [
      { id: "moving", spec, phase: "running", record: { takenFrom: "n2" } },
      { id: "settled", spec, phase: "running", record: {} },
    ],
    volumes: () => Promise.resolve([]),
    backedUp: scheduled.resolve,
  });
  await using backups = new Backups(fake<BackupsOptions>({
    manager,
    restic: { cleanCache: () => Promise.resolve() },
    backupRecords: { places: () => [] },
    scopesOf: () => ({ group: { volumes: [] } }),
    nowMs: () => 0,
    log: silentLog,
  }));
  backups.start();
  assert.equal(await scheduled.promise, "settled");
});

Deno.test("each revoked or lost node with backups is reported once", () => {
  const places = new Set(["revoked", "lost", "live"]), denied = new Set<string>();
  const lostPlaces = new LostPlaces(fake<LostPlacesOptions>({
    nodeId: "n1",
    core: { nodes: () => [{ id: "live", life: "live" }] },
    enrolled: { isDenied: (id: string) => denied.has(id) },
    backupRecords: {
      places: () =>
        ["own", "other"].flatMap((volume) => Array.from(places, (nodeId) => ({ volume, nodeId }))),
    },
    volumeRecords: { get: (name: string) => ({ name, holder: name === "own" ? "n1" : "n2" }) },
  }));
  assert.deepEqual(lostPlaces.take(), []);
  denied.add("revoked");
  assert.deepEqual([lostPlaces.take(), lostPlaces.take()], [["own"], []]);
  places.delete("revoked");
  places.delete("live");
  assert.deepEqual(lostPlaces.take(), []);
  places.delete("lost");
  assert.deepEqual([lostPlaces.take(), lostPlaces.take()], [["own"], []]);
});
