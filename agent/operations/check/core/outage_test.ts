import assert from "node:assert/strict";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import { outageOf } from "./outage.ts";
import { Scene } from "./testing.ts";

/** Adds the replica shop/db.1, whose volume has copies on n1 and n2. */
function mirrored(scene: Scene, fields = {}, minCopies = 1) {
  const volume = scene.volume("pg"), { register } = volume;
  const copies = [[register.copyId, "n1"], ["mirror", "n2"]]
    .map(([id, nodeId]) => ({ id, nodeId, nodeName: nodeId, isInSync: true }));
  register.mirroring = { ...PLAIN, wanted: 2, minCopies, copies };
  const workload = scene.run("shop/db.1", fields, { volumes: [volume] });
  workload.state.mirrored = true;
  scene.set(["n2"], { probe: { imageDigests: [""] } });
  return { workload, register, copies };
}

/** Lets n2 take over the volume of {@linkcode mirrored}. */
function takeOver({ register, copies }: ReturnType<typeof mirrored>): void {
  Object.assign(register, { holder: "n2", copyId: "mirror" });
  copies[0].isInSync = false;
}

Deno.test("an outage says for each kind of workload what happens next", () => {
  const web = (scene: Scene, fields = {}, info = {}) => scene.run("shop/web.1", fields, info);
  const plain = (scene: Scene, fields = {}, backups = {}, info = {}) =>
    scene.run("shop/db.1", fields, { volumes: [scene.volume("pg", backups)], ...info });
  const share = { type: "share", source: "nfs://nas/films" };
  const rows: [RegExp, (scene: Scene) => unknown][] = [
    [/^switches: starting on another node$/, web],
    [/^serves/, (s) => [web(s), s.run("shop/web.2", {}, { nodeId: "n2" })]],
    [/^switches: starting on n3$/, (s) => web(s, {}, { nodeId: "n3", formerNodeId: "n1" })],
    [/^waits: .* restart policy is "no"$/, (s) => web(s, { restart: "no" })],
    [/^waits: .* no other node has 2048 MiB of free memory for it$/, (s) => web(s, { memory: 2048 })],
    [
      /^waits: .* only 1 of 3 nodes are left, and a failover needs a majority$/,
      (s) => [web(s), s.set(["n2"], { life: "unreachable" })],
    ],
    [/^switches: failing over to the copy on n2$/, (s) => mirrored(s, { sleepAfterMs: 60_000 })],
    [
      /^switches: failing over to the copy on n2 \(within seconds, or after 2m /,
      (s) => mirrored(s, { ports: { 80: 80 } }),
    ],
    [
      /^switches: failing over to the copy on n2 \(within seconds, or after 2m if n1 is still running the service without its agent\)$/,
      mirrored,
    ],
    [/^switches: failing over to the copy on n2/, (s) => mirrored(s).workload.nodeId = undefined],
    [/^switches: starting on n2$/, (s) => takeOver(mirrored(s))],
    [
      /^waits: .* it writes to a share and may be running on n1$/,
      (s) => takeOver(mirrored(s, { mounts: [{ type: "volume", source: "pg" }, share] })),
    ],
    [
      /^waits: .* it writes to a share and may be running on n1$/,
      (s) => [web(s, { mounts: [share] }, { nodeId: undefined }), s.set(["n1"], { version: "" })],
    ],
    [/^waits: waiting until volume pg has 2 copies$/, (s) => takeOver(mirrored(s, {}, 2))],
    [/^waits: .* no other copy in sync/, (s) => mirrored(s).copies[1].isInSync = false],
    [/^waits: waiting for its data on n1 \(volume pg has no backup on another node\)$/, plain],
    [/^waits: waiting for its data on n1/, (s) => plain(s, {}, {}, { nodeId: undefined })],
    [/^waits: .* its volumes have no mirror$/, (s) => plain(s, {}, { n2: [5] })],
  ];
  for (const [expected, arrange] of rows) {
    const scene = new Scene(3);
    arrange(scene);
    scene.set(["n1"], { life: "unreachable" });
    const lines = outageOf(scene).workloads.map(({ outcome, text }) => `${outcome}: ${text}`);
    assert.match(lines.join("\n"), expected);
  }
});

Deno.test("a workload without a mirror waits for an agent that was stopped", () => {
  const scene = new Scene(3);
  scene.run("mail");
  scene.set(["n1"], { life: "left" });
  const { nodes: [node], workloads: [{ name, application, text }], lacksMajority } = outageOf(scene);
  assert.deepEqual([node.name, node.isStopped, lacksMajority], ["n1", true, false]);
  assert.deepEqual(
    [name, application, text],
    ["mail", undefined, "waiting for the agent of n1, and may still run there"],
  );
});

Deno.test("the death of a mirror affects a workload only if it needs that copy", () => {
  const outage = (minCopies: number) => {
    const scene = new Scene(3);
    mirrored(scene, {}, minCopies);
    assert.deepEqual(outageOf(scene).nodes, []);
    scene.set(["n2"], { life: "unreachable" });
    scene.set(["n3"], { refusesCopies: true, probe: { refusesCopies: true } });
    return outageOf(scene);
  };
  const { workloads, volumes: [{ volume, owner, nodeId, isHeld }] } = outage(1);
  assert.deepEqual([workloads, volume, owner?.subject, nodeId, isHeld], [[], "pg", "shop", "n2", false]);
  assert.match(outage(2).workloads[0].text, /too few nodes are left for the 2 copies/);
});
