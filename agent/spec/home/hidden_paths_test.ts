import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hiddenPaths } from "./hidden_paths.ts";

Deno.test("a mount or file hides a path of the mount below it, unless it shows that path", () => {
  const request = create(VmSpawnRequestSchema, {
    mounts: [
      { type: "bind", source: "/srv/shop", target: "/app/" },
      { type: "bind", source: "/dev/null", target: "/app/.env" },
      { type: "tmpfs", target: "/app/.git/" },
      { type: "bind", source: "/srv/shop/conf", target: "/app/conf" },
      { type: "tmpfs", target: "/application" },
    ],
    files: [{ target: "/app/conf" }, { target: "/app/keys/api" }],
  });
  const hidden = hiddenPaths(request.mounts[0], { request, folders: { volumes: [] } });
  assert.deepEqual(hidden, ["/.env", "/.git", "/keys/api"]);
});
