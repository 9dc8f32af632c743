import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { InventorySchema } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { planPurge } from "./plan.ts";

const [N1, N2] = ["n1", "n2"].map((name) => ({ id: name, name, isReachable: true }));
const DOWN = { id: "n3", name: "n3", isReachable: false };
const VOLUME = "shop.srv.shop--node";
const OLD_DIRECTORY = "/srv/.hypercore-originals/0a1b2c-20270101-000000/shop";

/** Returns the inventory of a project with a managed directory on n1, as `calledNode` sees it. */
function managed({ calledNode = N1, otherUsers = [] as string[] } = {}) {
  return create(InventorySchema, {
    calledNode,
    volumes: [{ id: "1", name: VOLUME, node: N1, isOwned: true, otherUsers }],
    managedDirectories: [{ node: N1, path: "/srv/shop", volume: VOLUME, oldDirectory: OLD_DIRECTORY }],
    convertedPaths: [{ node: "n1", path: "/srv/shop" }],
  });
}

const ON_HOME = {
  mounts: [{
    id: "cover",
    application: "shop",
    path: "/srv/shop",
    volume: VOLUME,
    askedAtMs: 0,
    containers: [],
  }],
  oldDirectories: [{ path: OLD_DIRECTORY, sizeBytes: 1, isMounted: false }],
};

Deno.test("root on the home node purges a managed directory and its old directory", () => {
  const plan = planPurge("shop", { inventory: managed(), local: ON_HOME });
  assert.deepEqual(plan.volumes.map(({ name }) => name), [VOLUME]);
  assert.deepEqual(plan.local, ON_HOME);
  assert.deepEqual([plan.postponed, plan.kept, plan.clearsNode], [[], [], true]);
});

Deno.test("a token, or root on another node, leaves a managed directory to its home node", () => {
  const asToken = planPurge("shop", { inventory: managed() });
  const elsewhere = planPurge("shop", {
    inventory: managed({ calledNode: N2 }),
    local: { mounts: [], oldDirectories: [] },
  });
  assert(!asToken.clearsNode);
  for (const { volumes, postponed } of [asToken, elsewhere]) {
    assert.deepEqual(volumes, []);
    assert.match(postponed[0], /^The managed directory \/srv\/shop stays on n1\. .* as root on n1\.$/);
    assert(postponed[1].includes(OLD_DIRECTORY));
  }
});

Deno.test("a managed directory that another application uses stays mounted", () => {
  const plan = planPurge("shop", {
    inventory: managed({ otherUsers: ['application "wiki"'] }),
    local: ON_HOME,
  });
  assert.deepEqual([plan.volumes, plan.local!.mounts, plan.postponed], [[], [], []]);
  assert.deepEqual(plan.kept, [
    'The managed directory /srv/shop stays, because it is used by application "wiki".',
  ]);
});

Deno.test("a managed directory that a container of Docker mounts stays", () => {
  const local = { ...ON_HOME, mounts: [{ ...ON_HOME.mounts[0], containers: ["proxy"] }] };
  const plan = planPurge("shop", { inventory: managed(), local });
  assert.deepEqual([plan.volumes, plan.local!.mounts], [[], []]);
  assert.match(plan.kept[0], /\/srv\/shop stays, because it is used by Docker's container proxy/);
});

Deno.test("without the program docker, a purge says that it leaves Docker's part", () => {
  const inventory = create(InventorySchema, { calledNode: N1, docker: { node: N1 } });
  const plan = planPurge("shop", { inventory, local: { mounts: [], oldDirectories: [] } });
  assert.match(plan.kept[0], /left in Docker stays/);
  assert(!plan.clearsNode);
});

Deno.test("a purge names the volumes, copies and backups on a node that is down", () => {
  const inventory = create(InventorySchema, {
    calledNode: N1,
    volumes: [
      { id: "1", name: "shop_away", node: DOWN, isOwned: true },
      { id: "2", name: "shop_here", node: N1, mirrorNodes: [DOWN], backupNodes: [N2, DOWN], isOwned: true },
    ],
  });
  const { volumes, postponed } = planPurge("shop", { inventory });
  assert.deepEqual(volumes.map(({ name }) => name), ["shop_here"]);
  assert.deepEqual(postponed.map((text) => text.split(". ")[0]), [
    "The volume shop_away stays on n3",
    "A copy of the volume shop_here stays on n3",
    "The backups of the volume shop_here stay on n3",
  ]);
});

Deno.test("a volume stays if an application without a record of it was the last to mount it", () => {
  const inventory = create(InventorySchema, {
    calledNode: N1,
    volumes: [
      { id: "1", name: "shop_db", node: N1, isOwned: true },
      { id: "2", name: "shop_media", node: N1, isOwned: true },
      { id: "3", name: "shop_feeds", node: N1, isOwned: true, externalIn: ["purged"] },
    ],
  });
  const lastUsers = new Map([["1", "shop"], ["2", "blog"], ["3", "purged"]]);
  const plan = planPurge("shop", { inventory, lastUsers });
  assert.deepEqual(plan.volumes.map(({ name }) => name), ["shop_db", "shop_feeds"]);
  assert.match(
    plan.postponed.join(),
    /^The volume shop_media stays, because the application "blog" was the last/,
  );
});

Deno.test("a secret stays if an application that version 0.4.0 took down may use it", () => {
  const inventory = create(InventorySchema, {
    calledNode: N1,
    secrets: [{ name: "shop_password" }],
    unrecordedApplications: ["blog"],
  });
  const plan = planPurge("shop", { inventory });
  assert.deepEqual(plan.secrets, []);
  assert.match(plan.kept.join(), /^The secret shop_password stays, .*: blog\. .*secret remove shop_password/);
});
