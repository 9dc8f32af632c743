import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { withManagedMounts } from "./directory_volumes.ts";

const DIRECTORIES = [{ path: "/p/db", volume: "db" }, { path: "/p/up", volume: "up" }];

Deno.test("mounts at, in and around managed directories see the files of their volumes", () => {
  const mounts = [["/p/db/conf", "/conf"], ["/p", "/app"], ["/other", "/app/up"]]
    .map(([source, target]) => ({ type: "bind" as const, source, target }));
  const managed = withManagedMounts(
    create(VmSpawnRequestSchema, { mounts, files: [{ target: "/conf" }] }),
    DIRECTORIES,
  );
  assert.deepEqual(
    managed.mounts.map(({ source, subpath, target }) => `${source}:${subpath}:${target}`),
    ["db:conf:/conf", "/p::/app", "db::/app/db", "/other::/app/up"],
  );
  assert.deepEqual(managed.files, []);
  assert.deepEqual(withManagedMounts(managed, DIRECTORIES), managed);
});
