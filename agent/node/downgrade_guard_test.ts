import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import {
  AppFoldersSchema,
  AppRevisionSchema,
  DataImagesSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { removeAll } from "../../runtime/lib/files.ts";
import { silentLog as log } from "../../runtime/lib/log.ts";
import type { Records } from "../cluster/records/records.ts";
import { memoryStore } from "../cluster/records/testing.ts";
import { markDataFormat, readDataFormat } from "./data_format.ts";
import { AppStore, REVISION } from "../apps/store/app_store.ts";
import { guardAgainstDowngrade } from "./downgrade_guard.ts";
import { ImageVersionRecords } from "../apps/versions/image_version_records.ts";

type Change = (
  stores: { records: Records; store: AppStore; versions: ImageVersionRecords },
) => Promise<unknown>;

const rootMount = (fields: object): Change => ({ records }) => {
  const template = { imageRef: "exporter:1", mounts: [{ type: "bind", source: "/", readOnly: true }] };
  const revision = create(AppRevisionSchema, {
    services: [{ service: { name: "exporter", template, ...fields } }],
  });
  return records.put(`${REVISION}shop/1-a`, toBinary(AppRevisionSchema, revision));
};
const directories = (fields: object): Change => ({ store }) =>
  store.putDirectories("shop", create(AppFoldersSchema, fields));
const dataImages = (fields: object): Change => ({ versions }) =>
  versions.putDataImages("shop", create(DataImagesSchema, fields));

/** Returns the format of a new data directory after a change, which happens before the agent starts or while it runs. */
async function formatAfter(change: Change, when: "before" | "while"): Promise<string | undefined> {
  await using stack = new AsyncDisposableStack();
  const dataDir = stack.adopt(await Deno.makeTempDir(), removeAll);
  const records = stack.use(await memoryStore());
  const stores = { records, store: new AppStore(records), versions: new ImageVersionRecords(records) };
  await markDataFormat(dataDir);
  if (when === "before") await change(stores);
  const guard = guardAgainstDowngrade({ dataDir, records, log, store: stores.store });
  if (when === "while") await change(stores);
  await guard[Symbol.asyncDispose]();
  return await readDataFormat(dataDir);
}

Deno.test("a protection that 0.4.0 lacks raises the data format", async () => {
  const changes = [
    directories({ grants: ["docker-socket"] }),
    directories({ grants: ["share:nfs://nas/films"] }),
    rootMount({ isListed: true }),
    dataImages({ stopped: { "0123456789ab": 1n } }),
  ];
  for (const change of changes) {
    assert.deepEqual([await formatAfter(change, "before"), await formatAfter(change, "while")], ["4", "4"]);
  }
});

Deno.test("other records leave the data format at that of 0.4.0", async () => {
  const changes = [
    directories({ claims: { secrets: ["key"] }, purgedVolumeIds: ["1"] }),
    rootMount({}),
    dataImages({ images: [{ service: "web", imageRef: "web:1" }] }),
  ];
  for (const change of changes) assert.equal(await formatAfter(change, "while"), "3");
});
