import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  NodeStateResponseSchema,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type AppFolders, AppFoldersSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { Lock } from "../../cluster/state/locks.ts";
import { LOCAL } from "../../rpc/principal.ts";
import { checkHostRole, needsAdmin } from "../../spec/host/host_privileges.ts";
import { changeGrants, checkGrants, MAX_GRANTS } from "./app_grants.ts";

const PROXY = create(VmSpawnRequestSchema, { mounts: [{ type: "docker-socket", target: "/docker.sock" }] });

/** Returns a store in memory, and locks that are always free. */
function newContext() {
  const stored = new Map<string, AppFolders>();
  const store = {
    folders: (name: string) => stored.get(name) ?? create(AppFoldersSchema),
    allDirectories: () => stored,
    putDirectories: (name: string, value: AppFolders) => Promise.resolve(void stored.set(name, value)),
  };
  const lock = { release: () => Promise.resolve() } as Lock;
  const core = { nodes: () => [], isMember: () => true };
  return { nodeId: "n1", store, core, locks: { take: () => Promise.resolve(lock) } };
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

Deno.test("no grant is stored while a member runs 0.4.0, but one can be withdrawn", async () => {
  const header = create(NodeStateResponseSchema);
  const old = fake<NodeSummary>({
    id: "n2",
    name: "n2",
    life: "live",
    header,
    kind: "hypercore",
    isSelf: false,
  });
  const context = { ...newContext(), core: { nodes: () => [old], isMember: () => true } };
  const entries = ["app:edge:docker-socket"];
  await assert.rejects(changeGrants({ added: entries, removed: [] }, context), /first upgrade n2$/);
  assert.equal(context.store.allDirectories().size, 0);
  assert.deepEqual(await changeGrants({ added: [], removed: entries }, context), []);
});

Deno.test("the socket is rejected until all members are upgraded, even those that are down", () => {
  const node = (name: string, life: NodeSummary["life"], tags = {}) => {
    const header = create(NodeStateResponseSchema, { tags });
    return fake<NodeSummary>({ id: name, name, life, header, kind: "hypercore", isSelf: false });
  };
  const check = (nodes: NodeSummary[]) => {
    const deployment = { application: "edge", action: 'deploy "edge"', pending: ["docker-socket"] };
    const core = { nodes: () => nodes, isMember: (id: string) => id !== "n3" };
    checkGrants(PROXY, { ...newContext(), ...deployment, core });
  };
  const harmless = [node("n2", "live", { [TAG.featureLevel]: "1" }), node("n3", "left")];
  check(harmless);
  assert.throws(
    () => check([...harmless, node("n4", "live"), node("n5", "failed"), node("n6", "left")]),
    /first upgrade n4, n5, n6$/,
  );
});
