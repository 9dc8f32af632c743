import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { anonymousName } from "../../../runtime/volumes/generated_names.ts";
import { findVolumePath } from "./volume_path.ts";

const ID = "db0123456789", DECLARED = anonymousName(ID, "/var/lib");
const MOUNTS = [
  { type: "volume" as const, source: "web", target: "/www" },
  { type: "volume" as const, source: "media", target: "/www/uploads", subpath: "shop" },
  { type: "bind" as const, source: "/srv/cache", target: "/www/cache" },
];

function find(place: string): string {
  const [source, given] = place.split(":");
  const { volume, path, innerMounts } = findVolumePath(
    { source, path: given },
    {
      findWorkload(name) {
        if (name !== "web" && !ID.startsWith(name)) throw new RuntimeError("not-found", "no such workload");
        return create(WorkloadStateSchema, { id: ID, sourceRequest: { name: "web", mounts: MOUNTS } });
      },
      isVolume: (name) => ["web", "media", "db", DECLARED].includes(name),
    },
  );
  return [`${volume}:${path}`, ...innerMounts].join(" ");
}

Deno.test("a path of a workload leads to the innermost volume that has it", () => {
  assert.equal(find("web:/www/uploads/a.jpg"), "media:/shop/a.jpg");
  assert.equal(find("web:/www/uploads/../uploads2"), "web:/uploads2");
  assert.equal(find("web:/www/"), "web:/ /www/uploads");
  assert.equal(find("web:/var/lib/a"), `${DECLARED}:/a`);
});

Deno.test("a name means a volume unless a workload of that name has one at the path", () => {
  for (const place of ["web:/a", "db:/www/a", "removed:/a"]) assert.equal(find(place), place);
  assert.equal(find("media:/../a"), "media:/a");
});

Deno.test("paths outside of volumes, malformed ones and unknown services are refused", () => {
  for (const path of ["/etc", "/www/cache/a"]) {
    assert.throws(() => find(`${ID}:${path}`), /this path is not in a volume/);
  }
  for (const path of ["a", "/a\0", "/a".repeat(2_049)]) {
    assert.throws(() => find(`web:${path}`), { code: "invalid" });
  }
  assert.throws(() => find("shop/other:/a"), /no such workload/);
});
