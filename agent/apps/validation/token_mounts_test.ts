import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppFoldersSchema, ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { checkMountRole, checkMounts, type StoredMounts } from "./token_mounts.ts";

Deno.test("a token does not get a path of a former home node that root mounts on the new one", () => {
  const mount = { type: "bind" as const, source: "/srv/shop/conf", target: "/conf", readOnly: true };
  const folders = create(AppFoldersSchema, {
    home: { node: "n2", folder: "/srv/shop" },
    rootMounts: [{ service: "web", mount: { ...mount, home: "n2" } }],
  });
  const store = fake<StoredMounts>({ directories: { all: () => new Map([["shop", folders]]) } });
  const check = (home: string) => {
    const service = create(ServiceSchema, { name: "web", template: { mounts: [{ ...mount, home }] } });
    checkMounts([service], { store, folders, action: 'roll back "shop"' });
  };
  check("n2");
  for (const home of ["n1", ""]) assert.throws(() => check(home), /web:\/conf mounts more/);
});

Deno.test("only an administrator controls a service to which root's deployment has granted /", () => {
  const folders = create(AppFoldersSchema, { hasReservedPaths: true, trustsTokens: true });
  const mounts = [{ type: "bind" as const, source: "/", target: "/host", readOnly: true }];
  const { template } = create(ServiceSchema, { template: { mounts } });
  const check = (role: "admin" | "operate") =>
    checkMountRole(template, { store: fake<StoredMounts>({}), folders, client: { name: "ci", role } });
  check("admin");
  assert.throws(() => check("operate"), /cluster's keys; use a token with the role admin/);
});
