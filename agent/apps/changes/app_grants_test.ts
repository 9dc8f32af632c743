import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type AppFolders, AppFoldersSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Lock } from "../../cluster/state/locks.ts";
import { LOCAL } from "../../rpc/principal.ts";
import { checkHostRole, needsAdmin } from "../../spec/host/host_privileges.ts";
import { changeGrants, type GrantsContext, MAX_GRANTS } from "./app_grants.ts";

const PROXY = create(VmSpawnRequestSchema, { mounts: [{ type: "docker-socket", target: "/docker.sock" }] });

/** Returns a store in memory, and locks that are always free. */
function newContext() {
  const stored = new Map<string, AppFolders>();
  const store = fake<GrantsContext["store"]>({
    directories: {
      get: (name: string) => stored.get(name) ?? create(AppFoldersSchema),
      all: () => stored,
      put: (name: string, value: AppFolders) => Promise.resolve(void stored.set(name, value)),
    },
  });
  const lock = { release: () => Promise.resolve() } as Lock;
  return { nodeId: "n1", store, locks: { take: () => Promise.resolve(lock) } };
}

Deno.test("no token can give a grant, and only an administrator controls a service with the socket", async () => {
  const admin = { name: "ann", role: "admin" as const };
  const change = { added: ["app:edge:docker-socket"], removed: [] };
  await assert.rejects(changeGrants(change, { ...newContext(), client: admin }), /only root on the node/);
  assert.deepEqual(await changeGrants(change, { ...newContext(), client: LOCAL }), change.added);
  checkHostRole(PROXY, admin);
  assert.throws(() => checkHostRole(PROXY, { name: "ci", role: "operate" }), /"docker-socket".* role admin/);
  assert.ok(needsAdmin(PROXY));
});

Deno.test("the cluster stores only a limited number of grants, and none for a single node", async () => {
  const add = (added: string[]) => changeGrants({ added, removed: [] }, newContext());
  const shares = Array.from({ length: MAX_GRANTS + 1 }, (_, at) => `app:media:share:nfs://nas/${at}`);
  await add(shares.slice(1));
  await assert.rejects(add(shares), /more than 256 grants/);
  for (const entry of ["app:media:privileged", "docker-socket"]) {
    await assert.rejects(add([entry]), /each must be/);
  }
});
