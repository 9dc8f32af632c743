import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { DeletedSpaceSchema } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { SUSPENDED } from "../../../spec/state_reasons.ts";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import { nodeFinding, ownerFindings } from "./owner_findings.ts";
import { Forecast } from "./forecast.ts";
import { NOW_MS, problemsOf, Scene } from "./testing.ts";

const OTHERS = ["n2", "n3"];
const VM = { runtime: { name: "vm" } };
const KVM = { runtime: { name: "vm", options: { accelerator: "kvm" } } };
const READER = { mounts: [{ type: "bind", source: "/media", readOnly: true }] };
const WITH_QEMU = { capabilities: ["runtime:vm/qemu"] };
const BACKED_UP = { backup: { everySeconds: 900 } };

/** Returns the lines of all applications and workloads. */
function linesOf(scene: Scene): string[] {
  const forecast = new Forecast(scene);
  const predictions = [...scene.nodes.keys()].flatMap((id) => forecast.ofNode(id));
  return ownerFindings(scene, predictions).map(({ status, outcome, text, remedy }) => {
    assert.equal(remedy === "", status === "ok", text);
    return `${outcome}: ${text}`;
  });
}

function database(scene: Scene, backups: Record<string, number[] | undefined> = { n2: [20, 5] }) {
  return scene.run("shop/db.1", BACKED_UP, { volumes: [scene.volume("pg", backups)] });
}

/** Gives the volume of a workload a mirror on n2, which also has its image. */
function mirrored(scene: Scene, workload = database(scene)) {
  const [{ register }] = workload.volumes;
  const copies = [[register.copyId, "n1"], ["mirror", "n2"]]
    .map(([id, nodeId]) => ({ id, nodeId, nodeName: nodeId, isInSync: true }));
  register.mirroring = { ...PLAIN, wanted: 2, copies };
  register.leaseMs = 25_000;
  workload.state.mirrored = true;
  scene.set(["n2"], { probe: { imageDigests: [""] } });
  return workload;
}

Deno.test("check predicts for each kind of workload what the death of its node does", () => {
  const web = (scene: Scene, fields = {}, info = {}) => scene.run("shop/web.1", fields, info);
  const rows: [RegExp, (scene: Scene) => unknown, number?][] = [
    [/^serves/, (s) => [web(s), s.run("shop/web.2", {}, { nodeId: "n2" })]],
    [/^returns/, (s) => [web(s), s.run("shop/web.2")]],
    [
      /^returns: if n1/,
      (s) => [web(s), s.run("shop/web.2", {}, { nodeId: "n2" }).state.health = "unhealthy"],
    ],
    [/^returns: if n1 dies, db would restart automatically$/, mirrored],
    [/^waits: .* it is stopped$/, (s) => mirrored(s).state.status = "stopped"],
    [
      /^waits: .* its scope is suspended$/,
      (s) => Object.assign(mirrored(s).state, { status: "stopped", reason: SUSPENDED }),
    ],
    [
      /^waits: if n1 dies, db would stay down \(restoring a backup loses at most 15m of writes\): its volumes have no mirror$/,
      database,
    ],
    [/^waits: .* at most 40m/, (s) => database(s, { n2: [40], n1: [1] })],
    [
      /^lost: if n1 dies, db would lose data: volume pg has no backup on another node$/,
      (s) => database(s, {}),
    ],
    [/^lost/, (s) => database(s, { n1: [1], n2: undefined })],
    [
      /^lost: .* \/srv has no mirror and no backup/,
      (s) => web(s, { mounts: [{ type: "bind", source: "/srv" }] }),
    ],
    [
      /^waits: .* bind mount \/srv/,
      (s) => web(s, { mounts: [{ type: "bind", source: "/srv", readOnly: true, pinned: true }] }),
    ],
    [/^waits: .* cannot run virtual machines with qemu/, (s) => web(s, VM)],
    [/^returns/, (s) => [web(s, VM), s.set(["n3"], WITH_QEMU)]],
    [/^waits: .* it has no KVM/, (s) => [web(s, KVM), s.set(OTHERS, WITH_QEMU)]],
    [/^waits/, (s) => [web(s, { ...VM, memory: 1000 }), s.set(OTHERS, WITH_QEMU)]],
    [
      /^waits: .* does not allow \/media/,
      (s) => web(s, READER, { refusals: new Map(OTHERS.map((id) => [id, "it does not allow /media"])) }),
    ],
    [
      /^returns: .* no files at \/media/,
      (s) => [web(s, READER), s.set(OTHERS, { probe: { emptyPaths: ["app:shop:/media"] } })],
    ],
    [
      /^returns: [^/]*$/,
      (s) => [web(s, READER), s.set(["n2"], { probe: { emptyPaths: ["app:shop:/media"] } })],
    ],
    [/^waits: .* only on n1/, (s) => web(s, { constraints: ["node.name=n1"] })],
    [/^waits: .* restart policy/, (s) => web(s, { restart: "no" })],
    [/^waits: .* no other node$/, web, 1],
    [/^waits: .* only 1 of 2 nodes would be left, and a failover needs a majority/, web, 2],
    [/^returns/, (s) => [web(s), s.set(["n4", "n5"], { life: "left" })], 5],
    [
      /^waits: .* only 2 of 5 nodes/,
      (s) => [web(s).state.isSingleWorker = true, s.set(["n4", "n5"], { life: "left" })],
      5,
    ],
    [/^returns/, (s) => [web(s), s.set(["n2"], { probe: { needsNoMajority: true } })], 2],
    [/^waits: .* only 1 of 3 nodes would be left/, (s) => [web(s), s.set(["n3"], { life: "unreachable" })]],
    [/^waits: .* too few nodes would be left to agree/, (s) => mirrored(s).volumes[0].register.voters.pop()],
    [
      /^waits: if n1 dies, .* too few nodes would be left to agree/,
      (s) => [mirrored(s), s.set(["n3"], { life: "unreachable" })],
      5,
    ],
    [/^returns/, (s) => s.run("solo")],
    [/^waits: .* started with spawn/, (s) => [s.run("solo"), s.set(OTHERS, { tags: {} })]],
    [/^waits: .* its configuration/, (s) => s.run("solo", {}, { isComplete: false })],
    [/^waits: .* its image web:1/, (s) => web(s, { imageDigest: "d" }, { hasLoadedImage: true })],
    [
      /^returns/,
      (
        s,
      ) => [
        web(s, { imageDigest: "d" }, { hasLoadedImage: true }),
        s.set(["n3"], { probe: { imageDigests: ["d"] } }),
      ],
    ],
    [
      /^returns: .* only if a download succeeds: .* a spare of its image web:1/,
      (s) => web(s, { imageDigest: "d" }),
    ],
    [/^returns: .* a spare of its image web:1/, (s) => s.run("solo", { imageDigest: "d" })],
    [
      /^returns: (?!.*image)/,
      (s) => [web(s, { imageDigest: "d" }), s.set(["n2"], { probe: { imageDigests: ["d"] } })],
    ],
    [/^waits: .* no mirror, and .* a spare of its image web:1/, (s) => database(s).request.imageDigest = "d"],
    [
      /^returns: .* no other node has a spare of its image web:1 yet/,
      (
        s,
      ) => [
        web(s, { imageDigest: "d" }, { isProtected: true }),
        s.set(["n1"], { probe: { imageDigests: ["d"] } }),
      ],
    ],
    [
      /^returns: (?!.*image)/,
      (
        s,
      ) => [
        web(s, { imageDigest: "d" }, { isProtected: true }),
        s.set(["n3"], { probe: { imageDigests: ["d"] } }),
      ],
    ],
    [/^waits: .* cordoned/, (s) => [web(s), s.set(OTHERS, { isCordoned: true })]],
    [/^waits: .* constraint "disk=ssd"/, (s) => web(s, { constraints: ["disk=ssd"] })],
    [/^waits: .* not in Europe/, (s) => web(s, {}, { judge: () => () => "not in Europe" })],
    [/^waits: .* lacks restic/, (s) => [mirrored(s), s.set(OTHERS, { probe: { hasRestic: false } })]],
    [/^waits: .* 2048 MiB/, (s) => web(s, { memory: 2048 })],
    [/^waits: .* 8 vCPUs/, (s) => web(s, { cores: 8 })],
    [
      /^down: down now: db, waiting for n2, n3$/,
      (s) => [mirrored(s).state.status = "backing-off", s.set(OTHERS, { life: "unreachable" })],
    ],
    [/^down: down now: web, waiting for n1$/, (s) => [web(s), s.set(["n1"], { life: "unreachable" })]],
  ];
  for (const [expected, prepare, size = 3] of rows) {
    const scene = new Scene(size);
    prepare(scene);
    assert.match(linesOf(scene).join("\n"), expected);
  }
});

Deno.test("the workloads of a dead node compete for capacity; a group needs it on one node", () => {
  const scene = new Scene(3);
  for (const name of ["a", "b", "c"]) scene.run(name, { memory: 600 });
  assert.equal(
    nodeFinding("n1", new Forecast(scene).ofNode("n1")).text,
    "if it dies, these would stay down: c; these would restart automatically: a, b",
  );
  const shared = new Scene(3);
  const volumes = [shared.volume("files", { n2: [1] })];
  for (const name of ["shop/a.1", "shop/b.1"]) {
    mirrored(shared, shared.run(name, { memory: 600 }, { volumes }));
  }
  assert.match(linesOf(shared)[0], /a, b would stay down: .* 1200 MiB/);
});

Deno.test("the line of an application names all services that lose data, and a backup of all of them", () => {
  const scene = new Scene(3);
  database(scene, {});
  scene.run("shop/web.1", BACKED_UP, { volumes: [scene.volume("uploads", {})] });
  const [{ text, remedy }] = ownerFindings(scene, new Forecast(scene).ofNode("n1"));
  assert.match(text, /db would lose data: volume pg has no backup on another node; also at risk: web$/);
  assert.match(remedy, /run "hypercore backup shop"$/);
});

Deno.test("the death of a voter stops a database elsewhere whose lease needs its vote", () => {
  const scene = new Scene(5);
  mirrored(scene);
  assert.deepEqual(new Forecast(scene).ofNode("n2"), []);
  scene.set(["n3"], { life: "unreachable" });
  assert.match(new Forecast(scene).ofNode("n2")[0].reason!, /confirm which node may use volume pg/);
});

Deno.test("a mirrored database that runs needs its mirror or a majority", () => {
  const scene = new Scene(5);
  const { state, volumes: [{ register }] } = mirrored(scene);
  const copyOn = (nodeId: string, id: string) => ({ id, nodeId, nodeName: nodeId, isInSync: true });
  register.mirroring = {
    ...PLAIN,
    wanted: 2,
    copies: [copyOn("n1", register.copyId), copyOn("n4", "mirror")],
  };
  scene.set(["n3"], { life: "unreachable" });
  assert.deepEqual(new Forecast(scene).ofNode("n2"), []);
  register.mirroring.copies[1] = copyOn("n2", "mirror");
  assert.equal(new Forecast(scene).ofNode("n2")[0].outcome, "waits");
  scene.set(["n2"], { life: "unreachable" });
  assert.doesNotMatch(linesOf(scene)[0], /^down/);
  state.status = "backing-off";
  assert.match(linesOf(scene)[0], /^down/);
});

Deno.test("a database waits after a death that leaves too few nodes for its min_copies", () => {
  const scene = new Scene(3);
  mirrored(scene).volumes[0].register.mirroring!.minCopies = 2;
  const outcomes = () => ["n1", ...OTHERS].map((id) => new Forecast(scene).ofNode(id)[0]?.outcome);
  assert.deepEqual(outcomes(), ["returns", "returns", undefined]);
  scene.set(["n3"], { probe: { diskFreeBytes: 1n << 30n } });
  assert.deepEqual(outcomes(), ["waits", "waits", undefined]);
  scene.set(["n3"], {
    probe: { diskFreeBytes: 50n << 30n },
    tags: { ...scene.nodes.get("n3")!.tags, copies: "no" },
  });
  assert.deepEqual(outcomes(), ["waits", "waits", undefined]);
  assert.match(linesOf(scene)[0], /^waits: .* min_copies of volume pg/);
});

Deno.test("check reports a node without copies whose QEMU could not store one", () => {
  const scene = new Scene(3);
  scene.set(["n2"], { probe: { refusesCopies: true, copyDefect: "its QEMU fails a trial" } });
  const { text, remedy } = problemsOf(scene).find(({ topic }) => topic === "programs")!;
  assert.equal(text, "it cannot store mirrored volumes: its QEMU fails a trial");
  assert.match(remedy, /copies=no/);
});

Deno.test("check reports disks, clocks, versions, ports, late backups and restores", () => {
  const scene = new Scene(5);
  const { state, volumes: [{ register }] } = database(scene);
  assert.deepEqual(problemsOf(scene), []);
  scene.set(["n1"], { probe: { diskFreeBytes: 4n << 30n }, version: "0.9" });
  scene.set(["n2"], { probe: { diskFreeBytes: 9n << 30n, copyDefect: "mke2fs is missing" } });
  // The clock of n1, which asks, is the wrong one.
  scene.set(["n2", "n3", "n4"], { probe: { clockOffsetMs: 30_000 } });
  scene.set(["n3"], {
    probe: {
      closedPorts: [{ $typeName: "hypercore.v1.ClosedPort", nodeId: "n4", port: 7947 }],
      closedUdpPorts: [{ $typeName: "hypercore.v1.ClosedPort", nodeId: "n2", port: 7946 }],
    },
  });
  scene.set(["n5"], { life: "unreachable" });
  state.backupAtMs = BigInt(NOW_MS - 31 * 60_000);
  register.restoredAtMs = NOW_MS - 3_600_000;
  scene.volume("old");
  const problems = problemsOf(scene);
  assert(problems.every(({ remedy }) => remedy !== ""));
  assert.deepEqual(
    problems.map(({ status, topic, subject, text }) => `${status} ${topic} ${subject}: ${text}`),
    [
      "warning unreachable n5: it is unreachable",
      "warning programs n2: its mirrored volumes are at risk: mke2fs is missing",
      "critical disk n1: it has run out of disk space: 4 % of its disk is free (4096 MiB)",
      "warning disk n2: it is low on disk space: 9 % of its disk is free (9216 MiB)",
      "warning clock n1: its clock is 30s behind the others",
      "warning version cluster: the agents have different versions: 0.9 on n1; 1.0 on n2, n3, n4",
      "warning port n4: its TCP port 7947 cannot be reached from n3",
      "warning port n2: its UDP port 7946 cannot be reached from n3",
      "warning backup shop/db.1: it has no recent backup: the last backup is 31 minutes old, and one is due every 15m",
      "warning restore pg: it was restored to older data: a copy from 60 minutes ago",
      "warning volume old: it has no backup, and would be lost if n1 died; no workload uses it",
    ],
  );
});

Deno.test("a nearly full disk names its inodes, and volumes with deleted files", () => {
  const scene = new Scene(3);
  const copies = ["n1", "n2"].map((nodeId) => ({ id: nodeId, nodeId, nodeName: nodeId, isInSync: true }));
  scene.volume("pg", {}, { copyId: "n1", mirroring: { ...PLAIN, wanted: 2, copies } });
  const space = create(DeletedSpaceSchema, { deletedBytes: 30 * 2 ** 30, dataBytes: 10 * 2 ** 30 });
  const found = (wanted: string) => problemsOf(scene).find(({ topic }) => topic === wanted);
  scene.set(["n1"], { probe: { deletedSpace: { n1: space } } });
  scene.set(["n3"], { probe: { diskFreeBytes: 0n, freeInodes: 90_000, totalInodes: 1_000_000 } });
  assert.equal(found("inodes")!.text, "it is low on inodes: 9 % of its disk's inodes are free (90000 files)");
  assert.equal(found("deleted-files"), undefined);
  scene.set(["n2"], { probe: { diskFreeBytes: 9n << 30n } });
  assert.equal(found("deleted-files")!.text, "its deleted files still take about 30.0 GiB on n2");
  assert.match(
    found("deleted-files")!.remedy,
    /^run "hypercore volume set pg --copies 1" and ".* --copies 2"\. /,
  );
  scene.set(["n1"], { probe: { diskFreeBytes: 9n << 30n } });
  assert.match(found("deleted-files")!.remedy, /^free 6.0 GiB on n1 /);
});

Deno.test("an offsite backup saves the data, but needs an operator, and is reported if late", () => {
  const scene = new Scene(3);
  database(scene, {}).volumes[0].offsiteAtMs = NOW_MS - 5 * 3_600_000;
  scene.offsite = { everyMs: 3_600_000, completeAtMs: NOW_MS - 5 * 3_600_000, problem: "full", isLate: true };
  assert.match(linesOf(scene)[0], /^waits: .* at most 5h.* only an offsite backup/);
  assert.match(
    problemsOf(scene)[0].text,
    /offsite backup is 5 hours old, and one is due every 1h\. The error is: full/,
  );
});

Deno.test("dead members are reported when they endanger the majority", () => {
  const statusWith = (size: number, life: "unreachable" | "left") => {
    const scene = new Scene(size);
    scene.set(["n2", "n3"], { life });
    return problemsOf(scene).find(({ topic }) => topic === "majority")?.status;
  };
  assert.deepEqual([4, 5, 7].map((size) => statusWith(size, "unreachable")), [
    "critical",
    "warning",
    undefined,
  ]);
  assert.equal(statusWith(5, "left"), undefined);
});

Deno.test("a diverged copy is not blamed while its volume awaits a conversion", () => {
  const scene = new Scene(3);
  scene.volume("pg", {}, { mirroring: { ...PLAIN, wanted: 2 } });
  scene.volume("pg-diverged-20270317-000017");
  const { remedy } = problemsOf(scene).find(({ text }) => text === "it is not mirrored yet")!;
  assert.doesNotMatch(remedy, /needs free space|min-copies 0/);
});

Deno.test("check restarts only the replicas that max_replicas_per_node leaves room for", () => {
  const scene = new Scene(3);
  for (const [at, nodeId] of ["n1", "n1", "n2", "n2", "n3"].entries()) {
    // No replica serves, so each outcome depends on the placement.
    scene.run(`shop/web.${at + 1}`, { maxPerNode: 2 }, { nodeId }).state.health = "unhealthy";
  }
  const [first, second] = new Forecast(scene).ofNode("n1");
  assert.deepEqual([first.outcome, second.outcome], ["returns", "waits"]);
  assert.match(second.reason!, /it has as many replicas of "web" as max_replicas_per_node allows \(2\)/);
});
