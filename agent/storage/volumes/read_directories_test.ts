import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { HomeTieSchema, VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { ReadDirectories, type ReadDirectoriesOptions } from "./read_directories.ts";

Deno.test("a node refuses an empty directory only if the workload has read files there", async () => {
  const records = await memoryStore(),
    filled: Record<string, string[]> = { n1: [], n2: [], n3: ["/srv/media"] };
  const [n1, n2, n3] = Object.keys(filled).map((nodeName) =>
    new ReadDirectories(
      fake<ReadDirectoriesOptions>({
        nodeName,
        records,
        manager: { findSources: () => Promise.resolve(filled[nodeName]) },
      }),
    )
  );
  const request = create(VmSpawnRequestSchema, {
    name: "player",
    mounts: [{ type: "bind", source: "/srv/media", readOnly: true, createSource: true }],
  });
  await n1.note(request);
  await n2.require(request);

  filled.n1 = ["/srv/media"];
  await n1.note(request);
  await assert.rejects(n2.require(request), /lacks the files that "n1" has there; copy them/);
  const homeTie = create(HomeTieSchema, { node: "n2" });
  await assert.rejects(n2.require({ ...request, homeTie }), /lacks the files/);
  await n3.require(request);
  await n2.require({ ...request, node: "n2" });
  await n2.require({ ...request, name: "another" });

  filled.n1 = [];
  await n1.note(request);
  await n2.require(request);
});

Deno.test("the record of a removed workload is deleted by its writer, or by others once that is lost", async () => {
  const records = await memoryStore();
  const { version } = await records.put("read-folder/gone/1", new Uint8Array());
  await records.put("read-folder/shop/1", new Uint8Array());
  using time = new FakeTime();
  const remaining = async (nodeId: string) => {
    const none = { list: () => [] }, apps = { names: new Set(["shop"]) };
    const options = { nodeId, records, core: none, manager: none, apps, log: silentLog };
    const directories = new ReadDirectories(fake<ReadDirectoriesOptions>(options));
    directories.start();
    await time.tick(30_000);
    await directories[Symbol.asyncDispose]();
    return records.list("read-folder/").map(({ key }) => key.split("/")[1]);
  };
  assert.deepEqual(await remaining("other"), ["gone", "shop"]);
  assert.deepEqual(await remaining(version.writer), ["shop"]);
  await records.put("read-folder/gone/1", new Uint8Array());
  await records.put(`denied/${version.writer}`, new Uint8Array());
  assert.deepEqual(await remaining("other"), ["shop"]);
});
