import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { type SavedCluster, SavedClusterSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { ScheduleRecordSchema } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { ScopeRulesSchema, TokenRecordSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { declaredName } from "../../../runtime/volumes/generated_names.ts";
import { fake } from "../../../tests/support/fake.ts";
import { deleteFromBackups } from "./deletion.ts";
import type { Snapshot } from "./snapshots.ts";
import type { TargetRepository } from "./target_repository.ts";

Deno.test("a repeated offsite deletion leaves one description of each backup", async () => {
  const volumes = [{ id: "1", name: "shop_db" }, { id: "2", name: "wiki_db" }];
  const descriptions = new Map([["first", create(SavedClusterSchema, { volumes })]]);
  let isInterrupted = true;
  const repository = fake<TargetRepository>({
    list: () =>
      Promise.resolve(
        [...descriptions.keys()].map((id) => ({ id, tags: ["cluster", "backup=1.1", "at=1"] })),
      ),
    readCluster: (id: string) => Promise.resolve(descriptions.get(id)!),
    writeCluster: (saved: SavedCluster) => Promise.resolve(descriptions.set(crypto.randomUUID(), saved)),
    forget(ids: readonly string[]) {
      if (isInterrupted) return Promise.reject(new Error("interrupted"));
      return Promise.resolve(ids.forEach((id) => descriptions.delete(id)));
    },
    prune: () => Promise.resolve(),
  });
  const deletion = { application: "shop", volumeIds: [], keptVolumes: [], keptSecrets: [] };

  await assert.rejects(deleteFromBackups(repository, deletion), /interrupted/);
  isInterrupted = false;
  await deleteFromBackups(repository, deletion);

  const names = [...descriptions.values()].map(({ volumes }) => volumes.map(({ name }) => name));
  assert.deepEqual(names, [["wiki_db"]]);
});

Deno.test("the deletion of a scope leaves nothing of it to recover, and all of the others", async () => {
  const objectsOf = (owner: string, scope: string) => ({
    records: [
      { key: `app/${owner}` },
      { key: `app-revision/${owner}/1` },
      { key: `secret/${owner}_key` },
      { key: `scope/${owner}`, value: toBinary(ScopeRulesSchema, create(ScopeRulesSchema, { scope })) },
      {
        key: `api-token/${owner}`,
        value: toBinary(TokenRecordSchema, create(TokenRecordSchema, { token: { scope } })),
      },
      {
        key: `schedule/${owner}`,
        value: toBinary(ScheduleRecordSchema, create(ScheduleRecordSchema, { request: { name: owner } })),
      },
    ],
    workloads: [{ id: owner, request: { name: owner } }],
    images: [{ snapshot: `${owner}-image`, names: [`hypercore.internal/${owner}/web:latest`] }],
  });
  const describe = (...parts: Partial<ReturnType<typeof objectsOf>>[]) =>
    create(SavedClusterSchema, {
      records: parts.flatMap(({ records = [] }) => records),
      workloads: parts.flatMap(({ workloads = [] }) => workloads),
      images: parts.flatMap(({ images = [] }) => images),
    });
  const others = [
    objectsOf("acme", "acme,acme-*"),
    objectsOf("owner", ""),
    {
      records: [{ key: "secret/acme-db_shared" }, { key: "port-access/80" }, { key: "setting/a" }],
      workloads: [{ id: "unnamed", request: { name: "" } }],
      images: [{ snapshot: "used", names: ["hypercore.internal/acme-db/used:latest"] }],
    },
  ];
  const tags = ["cluster", "backup=1.1", "at=1", "needs=owner-im"];
  const written: unknown[] = [];
  const forgotten: string[] = [];
  const images = ["acme-db-image", "owner-image", "used"].map((id) => ({
    id,
    tags: ["image=1", "backup=1.1"],
  }));
  const repository = fake<TargetRepository>({
    list: () => Promise.resolve([{ id: "first", tags: [...tags, "needs=acme-db-"] }, ...images]),
    readCluster: () => Promise.resolve(describe(objectsOf("acme-db", "acme-*"), ...others)),
    writeCluster: (...args: unknown[]) => Promise.resolve(written.push(args)),
    forget: (ids: readonly string[]) => Promise.resolve(void forgotten.push(...ids)),
    prune: () => Promise.resolve(),
  });

  await deleteFromBackups(repository, {
    application: "",
    scope: "acme-*",
    volumeIds: [],
    keptVolumes: [],
    keptSecrets: ["acme-db_shared"],
    keptRepositories: ["hypercore.internal/acme-db/used"],
  });

  assert.deepEqual(written, [[describe(...others), tags]]);
  assert.deepEqual(forgotten, ["first", "acme-db-image"]);
});

/** Returns a repository with one backup, and with the snapshots `parts`. */
function repositoryOf(saved: SavedCluster, parts: Snapshot[]) {
  const descriptions = new Map([["first", saved]]);
  const snapshots = [{ id: "first", tags: ["cluster", "backup=1.5", "at=1"] }, ...parts];
  const state = { snapshots, interruptedAt: "" };
  const repository = fake<TargetRepository>({
    list: () => Promise.resolve(state.snapshots),
    readCluster: (id: string) => Promise.resolve(descriptions.get(id)!),
    writeCluster(after: SavedCluster, tags: string[]) {
      descriptions.set("second", after);
      return Promise.resolve(state.snapshots = [...state.snapshots, { id: "second", tags }]);
    },
    forget(ids: readonly string[]) {
      if (ids.includes(state.interruptedAt)) return Promise.reject(new Error("interrupted"));
      return Promise.resolve(state.snapshots = state.snapshots.filter(({ id }) => !ids.includes(id)));
    },
    prune: () => Promise.resolve(),
  });
  return { repository, state, descriptions, ids: () => state.snapshots.map(({ id }) => id) };
}

const OF_SCOPE = { application: "", scope: "acme-*", volumeIds: [], keptVolumes: [], keptSecrets: [] };

Deno.test("a repeated deletion of a scope deletes the builds that the first has left", async () => {
  const images = ["acme-db", "wiki"].map((name) => ({
    snapshot: name,
    names: [`hypercore.internal/${name}/web:latest`],
  }));
  const { repository, state, ids } = repositoryOf(create(SavedClusterSchema, { images }), [
    { id: "acme-db", tags: ["image=1", "backup=1.5"] },
    { id: "wiki", tags: ["image=2", "backup=1.1"] },
    { id: "in-progress", tags: ["image=3", "backup=1.6"] },
  ]);
  state.interruptedAt = "acme-db";
  await assert.rejects(deleteFromBackups(repository, OF_SCOPE), /interrupted/);
  state.interruptedAt = "";
  await deleteFromBackups(repository, OF_SCOPE);
  assert.deepEqual(ids(), ["wiki", "in-progress", "second"]);
});

Deno.test("the deletion of a scope finds the unnamed volumes of its removed workloads", async () => {
  const [own, other] = ["a".repeat(12), "b".repeat(12)];
  const workloads = [{ id: own, request: { name: "acme-db" } }, { id: other, request: { name: "wiki" } }];
  const volumes = [
    { id: "deleted", name: declaredName(own, "/data") },
    { id: "kept", name: declaredName(own, "/shared") },
    { id: "other", name: declaredName(other, "/data") },
  ];
  const { repository, descriptions, ids } = repositoryOf(
    create(SavedClusterSchema, { workloads, volumes }),
    volumes.map(({ id, name }) => ({ id, tags: [`id=${id}`, `volume=${name}`] })),
  );
  await deleteFromBackups(repository, { ...OF_SCOPE, keptVolumes: [volumes[1].name] });
  assert.deepEqual(ids(), ["kept", "other", "second"]);
  assert.deepEqual(descriptions.get("second")?.volumes.map(({ id }) => id), ["kept", "other"]);
});
