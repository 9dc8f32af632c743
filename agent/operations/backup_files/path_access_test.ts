import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppFoldersSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { checkPath } from "./path_access.ts";

Deno.test("a mount over a file hides that file in backups from the role operate", () => {
  const volume = "shop.srv.shop--node";
  const mount = { type: "volume" as const, source: volume, subpath: "site", target: "/app", readOnly: true };
  const folders = create(AppFoldersSchema, {
    volumes: [{ path: "/srv/shop", volume }],
    rootMounts: [
      { service: "web", mount, hiddenPaths: ["/.env", "/keys", "/uploads"] },
      { service: "resizer", mount: { ...mount, subpath: "site/uploads" } },
    ],
  });
  const apps = { directories: { get: () => folders, all: () => new Map([["shop", folders]]) } };
  const check = (path: string, { isRecursive = true, isAdmin = false } = {}): void =>
    checkPath(
      { volume, path, isRecursive },
      { apps, client: { name: "ci", role: isAdmin ? "admin" : "operate" } },
    );
  for (const path of ["/site/index.html", "/site/.env.example", "/site/uploads"]) check(path);
  check("/site", { isRecursive: false });
  assert.throws(() => check("/site/keys", { isRecursive: false }), { code: "denied" });
  for (const path of ["/site", "/site/.env", "/site/keys/api"]) {
    assert.throws(() => check(path), { code: "denied" }, path);
    check(path, { isAdmin: true });
  }
});
