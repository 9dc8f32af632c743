import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Workload } from "../../workloads/workload.ts";
import { currentFiles, type CurrentFilesOptions, storeBeforeStart } from "./current_files.ts";

Deno.test("a restart on the home node keeps the copy that it has just stored of a mounted path", async () => {
  const bind = (target: string) => ({
    type: "bind" as const,
    source: target,
    target,
    readOnly: true,
    home: "n1",
  });
  const requestWith = (version: string) =>
    create(VmSpawnRequestSchema, {
      mounts: [bind("/mounted")],
      files: ["/mounted", "/sent"].map((target) => ({ target, record: version })),
    });
  const workload = {
    id: "a",
    spec: { replica: { application: "shop", service: "web" }, secrets: { files: [{ target: "/sent" }] } },
    record: { request: requestWith("old") },
  };
  const release = create(ServiceReleaseSchema, {
    replicaIds: ["a"],
    service: { sentMounts: [bind("/sent")] },
  });
  const update = () => Promise.resolve(void (workload.record = { request: requestWith("new") }));
  const files = await currentFiles(
    workload as unknown as Workload,
    fake<CurrentFilesOptions>({
      store: { desiredReleases: () => [release], templateOf: () => requestWith("new") },
      core: { nodes: () => [{ name: "n1", isSelf: true }] },
      network: {},
      recordSync: {},
      storedCopies: { update },
    }),
  );
  assert.deepEqual(files?.map(({ record }) => record), ["new", "new"]);
});

Deno.test("a start warns of the edits that a stopped replica cannot get from an unreachable node", async () => {
  const sentMounts = [{ type: "bind" as const, source: "/shop/users", target: "/users", home: "n1" }];
  const releases = ["stopped", "running"].map((name) =>
    create(ServiceReleaseSchema, {
      replicaIds: [name],
      service: { name, sentMounts, template: { files: [{ target: "/users" }] } },
    })
  );
  const warnings = await storeBeforeStart(
    { application: "shop", services: [] },
    fake<CurrentFilesOptions>({
      store: { desiredReleases: () => releases },
      core: {
        nodes: () => [{ name: "n1", life: "failed" }, { name: "n2", isSelf: true }],
        replicas: () =>
          (["stopped", "running"] as const).map((id) => ({ nodeName: "n2", workload: { id, status: id } })),
      },
      network: {},
      recordSync: {},
      storedCopies: {},
    }),
  );
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /^"stopped" has kept its copy of \/shop\/users, because n1 is unreachable/);
});
