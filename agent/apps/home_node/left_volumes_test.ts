import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { LeftVolumes, type LeftVolumesOptions } from "./left_volumes.ts";

const MANAGED = "shop.srv.shop--node";

interface Cluster {
  /** By volume name, the nodes with copies in sync. The first is the primary. */
  copies: Record<string, string[]>;
  down?: string[];
  /** Status of a workload on n1 that mounts the volume "pg". */
  user?: WorkloadState["status"];
  replicaIds?: string[];
  cordoned?: string[];
  constraints?: string[];
}

/** Returns the moves for a service that mounts all volumes of a cluster of three nodes. */
function movesFor(cluster: Cluster): string[] {
  const { copies, down = ["n1"], user, replicaIds = ["new"], cordoned = [], constraints } = cluster;
  const registers = Object.entries(copies).map(([name, nodes]) => ({
    name,
    holder: nodes[0],
    holderName: nodes[0],
    voters: ["n1", "n2", "n3"].map((nodeId) => ({ nodeId })),
    mirroring: { wanted: 2, copies: nodes.map((nodeId) => ({ nodeId, isInSync: true })) },
  }));
  const mountsOf = (names: string[]) => names.map((source) => ({ type: "volume" as const, source }));
  const workload = { id: "old", status: user, sourceRequest: { mounts: mountsOf(["pg"]) } };
  const left = new LeftVolumes(fake<LeftVolumesOptions>({
    core: {
      list: () => user === undefined ? [] : [{ nodeId: "n1", isLive: !down.includes("n1"), workload }],
      nodes: () =>
        ["n1", "n2", "n3"].map((id) => ({
          id,
          name: id,
          life: down.includes(id) ? "failed" : "live",
          header: { tags: {}, cordoned: cordoned.includes(id) },
        })),
      replicas: () => [],
      unreachable: (ids: Iterable<string>) => [...ids].filter((id) => down.includes(id)),
      isStopped: () => false,
    },
    volumeRecords: {
      registers: () => registers,
      homes: {
        nodeOf: () => undefined,
        ofVolumes: (names: readonly string[]) => names.includes(MANAGED) ? {} : undefined,
      },
    },
  }));
  const service = { name: "db", template: { mounts: mountsOf(Object.keys(copies)), constraints } };
  return left.find("shop", [create(ServiceReleaseSchema, { service, replicaIds })], "deploy")
    .map(({ volumes, from, mirror, to }) => `${volumes}: ${[from, mirror, to].filter(Boolean).join(" ")}`);
}

Deno.test("a mirror takes over an idle volume only for a replica that starts", () => {
  const copies = { pg: ["n1", "n2"] };
  assert.deepEqual(movesFor({ copies }), ["pg: n1 n2 n2"]);
  assert.deepEqual(movesFor({ copies, user: "stopped" }), ["pg: n1 n2 n2"]);
  assert.deepEqual(movesFor({ copies, user: "running" }), []);
  assert.deepEqual(movesFor({ copies, replicaIds: [] }), []);
  assert.deepEqual(movesFor({ copies, down: [] }), []);
});

Deno.test("an unused volume follows the managed directory, if need be through a mirror", () => {
  const copies = { pg: ["n1", "n2"], [MANAGED]: ["n3", "n2"] };
  assert.deepEqual(movesFor({ copies }), ["pg: n1 n2 n3"]);
  assert.deepEqual(movesFor({ copies, down: [] }), ["pg: n1 n3"]);
  assert.deepEqual(movesFor({ copies, down: [], user: "running" }), []);
});

Deno.test("unused mirrored volumes move to a copy whose node may run their service", () => {
  const cluster = { copies: { pg: ["n1", "n2", "n3"] }, down: [] };
  assert.deepEqual(movesFor({ ...cluster, cordoned: ["n1", "n2"] }), ["pg: n1 n3"]);
  assert.deepEqual(movesFor({ ...cluster, constraints: ["node.name!=n1"] }), ["pg: n1 n2"]);
  assert.deepEqual(movesFor({ ...cluster, cordoned: ["n1"], user: "running" }), []);
  assert.deepEqual(movesFor({ copies: { pg: ["n1", "n2"] }, down: [], cordoned: ["n1", "n2"] }), []);
  const apart = { pg: ["n1", "n3"], files: ["n3", "n2"] };
  assert.deepEqual(movesFor({ copies: apart, down: [] }), ["pg: n1 n3"]);
});

Deno.test("without a majority or a copy in sync, a deployment names the reason and the remedy", () => {
  assert.throws(
    () => movesFor({ copies: { pg: ["n1"] } }),
    /No reachable node has a copy in sync.*node lost n1/,
  );
  assert.throws(
    () => movesFor({ copies: { pg: ["n1", "n2"] }, down: ["n1", "n3"] }),
    /majority.*node lost n1/,
  );
});
