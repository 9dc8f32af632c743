import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppStateSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { problemOf } from "../../../apps/core/problems.ts";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import { withCauses } from "./causes.ts";
import { isWrongNow } from "./finding.ts";
import { downFindings, withDown } from "./down_findings.ts";
import { lateBackups } from "./backup_findings.ts";
import { ownerFindings } from "./owner_findings.ts";
import { problemsOf, Scene } from "./testing.ts";

/** Returns each finding as `TOPIC SUBJECT`, with its cause. `down` has the services that do not serve, such as `shop/db`. */
function causesIn(scene: Scene, down: string[] = []): string[] {
  const applications = Array.from(
    Map.groupBy(down, (each) => each.split("/")[0]),
    ([name, all]) => ({
      ...create(AppStateSchema, {
        name,
        services: all.map((each) => ({ name: each.split("/")[1], replicas: 1, workloadIds: [`${each}.1`] })),
      }),
      problems: all.map((each) =>
        problemOf(each.split("/")[1], { status: "down", predicate: "is down: it does not run" })
      ),
    }),
  );
  const findings = [
    ...withDown(ownerFindings(scene, []), downFindings(applications, [])),
    ...problemsOf(scene),
  ];
  return withCauses(findings, { snapshot: scene, applications }).filter(({ status }) => status !== "ok")
    .map(({ topic, subject, cause }) => `${topic} ${subject}${cause ? ` < ${cause}` : ""}`);
}

function mirrored(scene: Scene, name: string, { mirror = "n2", isInSync = true } = {}) {
  const copies = [
    { id: "c", nodeId: "n1", nodeName: "n1", isInSync: true },
    { id: "d", nodeId: mirror, nodeName: mirror, isInSync },
  ];
  return scene.volume(name, {}, { mirroring: { ...PLAIN, wanted: 2, minCopies: 1, copies } });
}

Deno.test("a dead node is the cause of what it explains, and of nothing else", () => {
  const scene = new Scene(3);
  scene.run(
    "wiki/db.1",
    {},
    { volumes: [mirrored(scene, "a"), mirrored(scene, "b", { mirror: "n3", isInSync: false })] },
  );
  for (const name of ["shop/web.1", "blog/web.1"]) scene.run(name, {}, { nodeId: "n2" });
  scene.run("blog/crashes.1");
  scene.set(["n2"], { life: "unreachable" });
  assert.deepEqual(causesIn(scene, ["wiki/db", "shop/web", "blog/web", "blog/crashes"]), [
    "application wiki",
    "application shop < unreachable n2",
    "application blog",
    "unreachable n2",
    "copies a < unreachable n2",
    "copies b",
  ]);
});

Deno.test("the first sync of a mirror raises no alert, and a resync does", () => {
  const scene = new Scene(3);
  const volumes = ["first", "again"].map((name) => mirrored(scene, name, { isInSync: false }));
  volumes[0].register.mirroring!.awaitsFirstMirror = true;
  scene.run("wiki/db.1", {}, { volumes });
  const found = problemsOf(scene).map((each) => [each.subject, each.status, isWrongNow(each)]);
  assert.deepEqual(found, [["first", "warning", false], ["again", "critical", true]]);
});

Deno.test("the condition of a node that cannot serve is the cause of its effects", () => {
  const scene = new Scene(3);
  scene.run("shop/db.1", {}, { volumes: [mirrored(scene, "a")] });
  scene.set(["n1"], { life: "unreachable", conditions: ["disk"] });
  assert.deepEqual(causesIn(scene, ["shop/db"]), [
    "application shop < condition n1",
    "condition n1",
    "unreachable n1 < condition n1",
    "copies a < condition n1",
  ]);
});

Deno.test("backups that fail for one reason have one summary", () => {
  const scene = new Scene(3);
  for (const name of ["a", "b"]) {
    const { state } = scene.run(`${name}/db.1`, { backup: {} }, { volumes: [scene.volume(name)] });
    const action = `Cannot back up volume "${name}": `;
    state.backupProblem = `${action}the disk of "n2" is full`;
    state.backupReasonOffset = action.length;
    state.backupProblemNodes = ["n2"];
  }
  const [a, b] = lateBackups(scene);
  assert.deepEqual([a.summary?.text, a.blamed], ['it cannot be backed up: the disk of "n2" is full', ["n2"]]);
  assert.deepEqual(a.summary, b.summary);
});
