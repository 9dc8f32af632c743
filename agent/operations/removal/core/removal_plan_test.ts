import assert from "node:assert/strict";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import { Scene } from "../../check/core/testing.ts";
import { type NodeContents, planRemoval, type User } from "./removal_plan.ts";

function plan(scene: Scene, own: Partial<NodeContents> = {}) {
  const nothing = { users: [], staying: [], volumes: [], backups: [], images: [], copyRefusals: new Map() };
  return planRemoval(scene, { nodeId: "n1", ...nothing, ...own });
}

function user(request: Parameters<Scene["run"]>[1], fields: Partial<User> = {}): User {
  return {
    name: "db",
    request: new Scene(1).run("db", request).request,
    isActive: true,
    volumes: [],
    ...fields,
  };
}

Deno.test("a removal is refused for a workload that no other node can run", () => {
  const blocker = (...users: User[]) => plan(new Scene(2), { users }).obstacles.join();
  assert.match(blocker(user({}, { folder: "/srv/db" })), /bind mount \/srv\/db on n1; .*copy the data/);
  assert.match(blocker(user({ constraints: ["node.name=n1"] })), /constraint .* is not met/);
  assert.match(blocker(user({}, { stoppedMember: "db2" })), /db2, another member .* is stopped; start/);
  assert.match(blocker(user({ memory: 600 }), user({ memory: 600 })), /600 MiB of free memory/);
  assert.match(blocker(user({ node: "n1" }, { isActive: false })), /only on n1/);
  assert.equal(
    blocker(user({ node: "n1" }), user({ constraints: ["node.name=n9"] }, { isActive: false })),
    "",
  );
});

Deno.test("a removal is refused while another member is unreachable", () => {
  const scene = new Scene(4);
  scene.set(["n3"], { life: "left" });
  assert.match(plan(scene).obstacles.join(), /n3 is unreachable; .*node lost n3/);
});

Deno.test("a removal is refused if too few nodes remain for copies or backups", () => {
  const scene = new Scene(4), pair = new Scene(2);
  const copies = ["n1", "n2", "n3"].map((id) => ({ id, nodeId: id, nodeName: id, isInSync: true }));
  scene.volume("pg", {}, { mirroring: { ...PLAIN, wanted: 3, copies } });
  assert.deepEqual(plan(scene).obstacles, []);
  const copyRefusals = new Map([["n4", "it only votes"]]);
  assert.match(plan(scene, { copyRefusals }).obstacles.join(), /pg needs 3 copies.*n4: it only votes/);
  pair.volume("pg", { n2: [1] });
  assert.match(plan(pair).obstacles.join(), /backups of volume pg must be stored on a second node/);
});

Deno.test("unused volumes go where their stopped service can run, or stay together", () => {
  const { transfers, changes } = plan(new Scene(3), {
    users: [user({ constraints: ["node.name=n3"] }, { isActive: false, volumes: ["pg"] })],
    volumes: ["pg", "a", "b"].map((name) => ({ name, isMissing: false })),
  });
  assert.deepEqual(transfers.map(({ names, to }) => `${names} ${to.name}`), ["pg n3", "a,b n2"]);
  assert.match(changes.join(), /two nodes remain/);
});

Deno.test("a removal is refused for the replicas that max_replicas_per_node leaves no room for", () => {
  const scene = new Scene(2);
  const users = ["n1", "n1", "n2"].map((nodeId, at) =>
    scene.run(`shop/web.${at + 1}`, { maxPerNode: 2 }, { nodeId })
  )
    .slice(0, 2).map(({ name, request }): User => ({ name, request, isActive: true, volumes: [] }));
  const { changes, obstacles } = plan(scene, { users });
  assert.match(changes.join(), /web.1 moves to another node/);
  assert.match(
    obstacles.join(),
    /^shop.web.2 cannot move .* max_replicas_per_node allows \(2\)\); add a node/,
  );
});

Deno.test("a removal is refused for a paused sandbox, which would never end", () => {
  const { obstacles } = plan(new Scene(2), { staying: [{ name: "base--0123456789ab", kind: "paused" }] });
  assert.match(
    obstacles.join(),
    /base--0123456789ab stays, because it is a paused sandbox.*hypercore remove/,
  );
});
