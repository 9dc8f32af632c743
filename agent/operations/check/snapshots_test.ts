import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { AppBench } from "../../apps/core/testing.ts";
import { Scene } from "./core/testing.ts";
import { volumeFindings } from "./core/volume_findings.ts";
import { Snapshots, type SnapshotsOptions } from "./snapshots.ts";

Deno.test("the volumes of a group share its outcome even if no workload mounts them", () => {
  const primaries = { html: "n1", logs: "n1", joining: "n2", other: "n1" };
  const registers = Object.entries(primaries).map(([name, holder]) => ({ id: name, name, holder }));
  const sourceRequest = {
    replica: { service: "php" },
    mounts: [{ type: "volume" as const, source: "html" }],
  };
  const workload = create(WorkloadStateSchema, { status: "running", sourceRequest });
  const { workloads } = new Snapshots(fake<SnapshotsOptions>({
    core: { nodes: () => [], list: () => [{ nodeId: "n1", workload }] },
    enrolled: { everyone: [], isDenied: () => false },
    apps: {
      names: new Set(),
      rollout: () => undefined,
      revisions: { get: () => undefined },
      groupOf: () => ({ volumes: ["html", "joining", "logs"], slotIds: [] }),
    },
    volumeRecords: { homes: { all: () => [], nodes: () => [] }, registers: () => registers },
    backupRecords: { places: () => [] },
    imageRecords: { get: () => undefined },
    secrets: { isOutdatedIn: () => false },
    folders: { uses: () => [] },
    offsite: { state: () => undefined },
    portAccess: { list: () => [] },
  })).take();
  assert.deepEqual(workloads[0].volumes.map(({ register }) => register.name), ["html", "logs"]);
});

Deno.test("a snapshot has the outcome of an interrupted move, and its instance on the new node", () => {
  const next = { id: "a", name: "a", holder: "n2", priorLeaseMs: 0 };
  const register = { ...next, holder: "n1", joint: { id: "s", volumes: ["a"], isDecided: true, next } };
  const instances = ([["n1", "stopping"], ["n2", "running"]] as const).map(([nodeId, status]) => ({
    nodeId,
    workload: create(WorkloadStateSchema, { status, sourceRequest: {} }),
  }));
  const { workloads, volumes } = new Snapshots(fake<SnapshotsOptions>({
    core: { nodes: () => [], list: () => instances.slice(0, 1), find: () => ({ kind: "found", instances }) },
    enrolled: { everyone: [], isDenied: () => false },
    apps: { names: new Set() },
    volumeRecords: {
      homes: { all: () => [], nodes: () => [] },
      registers: () => [register],
      get: () => register,
    },
    backupRecords: { places: () => [] },
    imageRecords: { get: () => undefined },
    secrets: { isOutdatedIn: () => false },
    folders: { uses: () => [] },
    offsite: { state: () => undefined },
    portAccess: { list: () => [] },
  })).take();
  assert.deepEqual([volumes[0].register.holder, workloads.map(({ nodeId }) => nodeId)], ["n2", ["n2"]]);
});

Deno.test("a snapshot misses no replica while a rolling update is taken back", () => {
  const bench = new AppBench();
  const web = (image: string) => ({ image, replicas: 4, updateParallelism: 1 });
  bench.deploy({ web: web("web:1") });
  bench.advance(2_000);
  const last = { image: "last:exit", dependsOn: [{ service: "web", condition: "healthy" }] };
  bench.deploy({ web: web("web:2"), last });
  bench.advance(22_000);
  const workloads = workloadsOf(bench, bench.replicas());
  assert.deepEqual(
    [bench.phase, workloads.filter(({ nodeId }) => nodeId === undefined).length],
    ["failed", 0],
  );
});

Deno.test("a snapshot omits a replaced replica that is still draining", () => {
  const bench = new AppBench();
  bench.deploy({ web: { image: "web:1" } });
  bench.advance(2_000);
  const before = bench.replicas();
  bench.deploy({ web: { image: "web:2" } });
  bench.advance(22_000);
  const after = bench.replicas();
  const workloads = workloadsOf(bench, [...before, ...after]);
  assert.deepEqual([bench.phase, before[0].workload.status, before[0].isLive], ["done", "running", true]);
  assert.deepEqual(workloads.map(({ state }) => state.id), after.map(({ workload }) => workload.id));
});

/** Returns the workloads of a snapshot of a bench's application, in which these instances are listed. */
function workloadsOf(bench: AppBench, listed: ReturnType<AppBench["replicas"]>) {
  const { replicas, isStopped, rollout, record, revision } = bench;
  return new Snapshots(fake<SnapshotsOptions>({
    core: { nodes: () => [], list: () => listed, replicas, isStopped },
    enrolled: { everyone: [], isDenied: () => false },
    apps: { names: new Set(bench.names()), rollout, record, revisions: { get: revision } },
    volumeRecords: { homes: { all: () => [], nodes: () => [] }, registers: () => [] },
    backupRecords: { places: () => [] },
    imageRecords: { get: () => undefined },
    secrets: { isOutdatedIn: () => false },
    folders: { uses: () => [] },
    offsite: { state: () => undefined },
    portAccess: { list: () => [] },
  })).take().workloads;
}

Deno.test("check advises deleting only the volumes that no global service uses", () => {
  const registers = ["logs.0000000a", "old"].map((name) => ({
    ...new Scene(1).volume(name).register,
    holder: "n1",
  }));
  const mounts = [{ type: "volume" as const, source: "logs.0000000a" }];
  const sourceRequest = { replica: { service: "agent", isGlobal: true }, mounts };
  const workload = create(WorkloadStateSchema, { status: "running", sourceRequest });
  const snapshot = new Snapshots(fake<SnapshotsOptions>({
    core: { nodes: () => [], list: () => [{ nodeId: "n1", workload }] },
    enrolled: { everyone: [], isDenied: () => false },
    apps: {
      names: new Set(),
      rollout: () => undefined,
      revisions: { get: () => undefined },
      groupOf: () => ({ volumes: [], slotIds: [] }),
    },
    volumeRecords: { homes: { all: () => [], nodes: () => [] }, registers: () => registers },
    backupRecords: { places: () => [] },
    imageRecords: { get: () => undefined },
    secrets: { isOutdatedIn: () => false },
    folders: { uses: () => [] },
    offsite: { state: () => undefined },
    portAccess: { list: () => [] },
  })).take();
  const [used, unused] = volumeFindings({ ...snapshot, nodes: new Scene(1).nodes });
  assert.equal(used.remedy, 'run "hypercore volume backup logs.0000000a"');
  assert.doesNotMatch(used.text, /no workload/);
  assert.match(unused.remedy!, /volume remove old/);
});
