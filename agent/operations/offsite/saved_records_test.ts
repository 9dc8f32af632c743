import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import {
  AppFoldersSchema,
  AppRecordSchema,
  type AppRevision,
  AppRevisionSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { SavedRecordSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { Closure } from "../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { ApiTokens } from "../../api/tokens/mod.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { derivedKeys } from "../../cluster/records/sealing.ts";
import { revisionKey } from "../../cluster/core/revision_key.ts";
import { AppStore } from "../../apps/store/app_store.ts";
import { PortAccessRecords } from "../../network/ports/access/records.ts";
import { tcpPort } from "../../spec/ports.ts";
import { UnconfirmedRecords } from "../admin/unconfirmed_records.ts";
import { OffsiteRecords } from "./offsite_records.ts";
import { applicationOfRoot, recoverRecords, savedRecords } from "./saved_records.ts";

type Options = Parameters<typeof recoverRecords>[1];

Deno.test("a recovered service reads its copies, and still needs its written paths", async () => {
  const bind = { type: "bind" as const, home: "n1" };
  const mounts = [
    { ...bind, target: "/conf", readOnly: true },
    { ...bind, source: "/p/data", target: "/data" },
  ];
  const value = create(AppRevisionSchema, {
    services: [{
      service: {
        name: "web",
        sentMounts: [{ ...bind, source: "/p/keys", target: "/keys", readOnly: true }],
        template: {
          imageRef: "web:1",
          mounts,
          files: [{ record: `content/shop/${"0".repeat(32)}`, target: "/conf" }],
        },
      },
    }],
  });
  const added: AppRevision[] = [];
  const apps = fake<Options["apps"]>({
    record: () => undefined,
    rollout: () => undefined,
    revisions: { list: () => [{ key: "1-a", value }] },
    putRecord: (_name, _record, { revision }) => Promise.resolve(void added.push(revision!)),
  });
  const record = toBinary(AppRecordSchema, create(AppRecordSchema, { revision: "1-a" }));
  await recoverRecords(
    [create(SavedRecordSchema, { key: "app/shop", value: record })],
    { apps, records: fake<Options["records"]>({ list: () => [] }), newId: () => "b", nowMs: () => 0 },
  );
  const template = added[0].services[0].service.template;
  assert.deepEqual([...template.mounts, ...template.files].map(({ target }) => target), ["/data", "/conf"]);
  assert.deepEqual(added[0].services[0].service.sentMounts, []);
});

Deno.test("a recovery tells root's applications from those that it has copied itself", () => {
  const directories = create(AppFoldersSchema, { home: { folder: "/srv/shop" }, hadRealPaths: true });
  const apps = {
    directories: { all: () => new Map([["blog", create(AppFoldersSchema)], ["shop", directories]]) },
  };
  const copied = (value: typeof directories) => [
    create(SavedRecordSchema, { key: "app-folders/shop", value: toBinary(AppFoldersSchema, value) }),
  ];
  assert.equal(applicationOfRoot(apps, []), "shop");
  assert.equal(applicationOfRoot(apps, copied({ ...directories, home: undefined })), "shop");
  assert.equal(applicationOfRoot(apps, copied(directories)), undefined);
});

Deno.test("a recovered token is rejected until an operator confirms it", async () => {
  const [lost, records] = [await memoryStore(), await memoryStore()];
  const settings = { role: "admin", scope: "", ttlMs: 0, createdBy: "", pin: `sha256//${"A".repeat(43)}=` };
  const ann = await new ApiTokens(lost).create({ ...settings, name: "ann" });
  await new ApiTokens(lost).create({ ...settings, name: "bob" });
  const tokens = new ApiTokens(records);
  const newBob = await tokens.create({ ...settings, name: "bob" });
  const options = fake<Options>({ records });
  await recoverRecords(savedRecords(lost), options);
  await recoverRecords(savedRecords(lost), options); // as after an interruption
  assert.deepEqual([tokens.principalOf(ann), tokens.isQuarantined(ann)], [undefined, true]);
  assert.equal(tokens.principalOf(newBob)?.name, "bob");

  const enrolled = { everyone: [], revoked: [] };
  await new UnconfirmedRecords({ records, enrolled, recordKinds: () => [] }).confirm("backup", []);
  assert.equal(tokens.principalOf(ann)?.name, "ann");
});

Deno.test("a recovery keeps the ports closed that either cluster has closed", async () => {
  const [lost, records] = [await memoryStore(), await memoryStore()];
  for (const [store, closedPort] of [[lost, 5432], [records, 6379]] as const) {
    for (const port of [5432, 6379]) {
      const closedBy: Record<string, Closure> = port === closedPort ? { n1: Closure.ALL } : {};
      await new PortAccessRecords(store).put(tcpPort(port), { owner: "shop", closedBy });
    }
  }
  await recoverRecords(savedRecords(lost), fake<Options>({ records }));
  const closures = new PortAccessRecords(records).list().map(({ closedBy }) => closedBy.n1);
  assert.deepEqual(closures, [Closure.ALL, Closure.ALL]);
});

Deno.test("a continued recovery keeps a secret that was changed meanwhile", async () => {
  const records = await memoryStore();
  await records.put("secret/changed", Uint8Array.of(2));
  const saved = ["secret/changed", "secret/absent"].map((key) =>
    create(SavedRecordSchema, { key, value: Uint8Array.of(1) })
  );
  await recoverRecords(saved, fake<Options>({ records }));
  assert.deepEqual(saved.map(({ key }) => records.get(key)!.value![0]), [2, 1]);
});

Deno.test("a continued recovery undoes nothing that was changed or removed meanwhile", async () => {
  await using records = await memoryStore({ keys: derivedKeys(() => [new Uint8Array(32)]) });
  const offsiteRecords = new OffsiteRecords(records);
  const apps = new AppStore(records);
  const revision = create(AppRevisionSchema, {
    services: [{ service: { name: "web", template: { imageRef: "web:1" } } }],
  });
  const key = revisionKey(1, "0".repeat(12));
  const homeOn = (node: string) => toBinary(AppFoldersSchema, create(AppFoldersSchema, { home: { node } }));
  const saved = [
    { key: "certificate/api-key", value: Uint8Array.of(1) },
    { key: "schedule/mail", value: Uint8Array.of(1) },
    ...["kept", "removed", "waiting"].flatMap((name) => [
      { key: `app/${name}`, value: toBinary(AppRecordSchema, create(AppRecordSchema, { revision: key })) },
      { key: `app-revision/${name}/${key}`, value: toBinary(AppRevisionSchema, revision) },
      { key: `app-folders/${name}`, value: homeOn("lost") },
    ]),
  ].map((record) => create(SavedRecordSchema, record));
  const recover = async (undecided?: string) => {
    await offsiteRecords.putRecovery("backup");
    return await recoverRecords(saved, {
      records,
      apps,
      newId: () => "1".repeat(12),
      nowMs: Date.now,
      isChanged: (key) => offsiteRecords.isChangedSinceRecovery(key),
      chooseImages: (name, services) => Promise.resolve(name === undecided ? undefined : services),
    });
  };
  const apiKey = () => records.get("certificate/api-key")!.value![0];
  await records.put("certificate/api-key", Uint8Array.of(0));
  await recover("waiting");
  assert.equal(apiKey(), 1, "the backup replaces the key with which the empty cluster started");

  await records.put("certificate/api-key", Uint8Array.of(2));
  await records.put("app-folders/kept", homeOn("new"));
  for (const each of ["schedule/mail", "app/removed", `app-revision/waiting/${key}`]) {
    await records.remove(each);
  }
  assert.deepEqual(await recover(), ["kept", "waiting"]);
  assert.equal(apiKey(), 2);
  assert.equal(apps.directories.get("kept").home!.node, "new");
  assert.deepEqual([records.get("schedule/mail"), apps.record("removed")], [undefined, undefined]);
  assert.notEqual(apps.record("waiting"), undefined);
});

Deno.test("a recovery brings back the default copies, the images that ran on data, and unfinished purges", async () => {
  const [lost, records] = [await memoryStore(), await memoryStore()];
  const keys = ["app-images/shop", "scope-purge/acme", "volume-default/copies"] as const;
  for (const key of [...keys, "tunnel/n1"] as const) await lost.put(key, Uint8Array.of(2));
  await recoverRecords(savedRecords(lost), fake<Options>({ records }));
  assert.deepEqual(records.list("").map(({ key, value }) => [key, value![0]]), keys.map((key) => [key, 2]));

  await records.put("volume-default/copies", Uint8Array.of(3));
  await recoverRecords(savedRecords(lost), fake<Options>({ records }));
  assert.equal(records.get("volume-default/copies")!.value![0], 3, "the new cluster's own default stays");
});
