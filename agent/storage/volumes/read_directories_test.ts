import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { HomeTieSchema, VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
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
