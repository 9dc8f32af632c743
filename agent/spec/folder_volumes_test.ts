import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { withCoveredMounts } from "./folder_volumes.ts";

const FOLDERS = [{ path: "/p/db", volume: "db" }, { path: "/p/up", volume: "up" }];

Deno.test("mounts at, in and around covered folders see the files of their volumes", () => {
  const mounts = [["/p/db/conf", "/conf"], ["/p", "/app"], ["/other", "/app/up"]]
    .map(([source, target]) => ({ type: "bind", source, target }));
  const covered = withCoveredMounts(
    create(VmSpawnRequestSchema, { mounts, files: [{ target: "/conf" }] }),
    FOLDERS,
  );
  assert.deepEqual(
    covered.mounts.map(({ source, subpath, target }) => `${source}:${subpath}:${target}`),
    ["db:conf:/conf", "/p::/app", "db::/app/db", "/other::/app/up"],
  );
  assert.deepEqual(covered.files, []);
  assert.deepEqual(withCoveredMounts(covered, FOLDERS), covered);
});
