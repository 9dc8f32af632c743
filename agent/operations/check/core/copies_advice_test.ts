import assert from "node:assert/strict";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import { ownerFindings } from "./owner_findings.ts";
import { Forecast } from "./forecast.ts";
import { Scene } from "./testing.ts";

/** Reports whether `check` recommends `--copies` for a database on n1, after a change of the scene. */
function recommends(change: (scene: Scene) => unknown, { size = 3 } = {}): boolean {
  const scene = new Scene(size);
  scene.run("shop/db.1", {}, { volumes: [scene.volume("shop_pg")], lacksCopies: true });
  change(scene);
  const [{ remedy }] = ownerFindings(scene, new Forecast(scene).ofNode("n1"));
  return remedy.includes(`run "hypercore up --copies 2"`);
}

Deno.test("check recommends --copies for a volume or directory with one copy", () => {
  assert.ok(recommends(() => {}));
  assert.ok(!recommends(({ workloads: [db] }) => db.volumes = []));
  assert.ok(!recommends(({ workloads: [db] }) => db.lacksCopies = false));
  assert.ok(!recommends(({ volumes: [pg] }) => pg.register.mirroring = { ...PLAIN, wanted: 2 }));
  assert.ok(recommends((scene) => {
    scene.workloads.pop();
    scene.run(
      "shop/web.1",
      { mounts: [{ type: "bind", source: "/srv/a", pinned: true }] },
      { lacksCopies: true },
    );
  }));
});

Deno.test("check recommends --copies only with three nodes that can store copies", () => {
  assert.ok(!recommends(() => {}, { size: 2 }));
  assert.ok(!recommends((scene) => scene.set(["n3"], { life: "unreachable" })));
  assert.ok(!recommends((scene) => scene.set(["n3"], { tags: { copies: "no" } })));
  assert.ok(!recommends((scene) => scene.set(["n3"], { probe: { refusesCopies: true } })));
});
