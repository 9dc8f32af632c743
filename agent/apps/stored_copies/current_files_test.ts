import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { Workload } from "../../workloads/workload.ts";
import { currentFiles, type CurrentFilesOptions } from "./current_files.ts";

Deno.test("a restart on the home node keeps the copy that it has just stored of a mounted path", async () => {
  const bind = (target: string) => ({ type: "bind", source: target, target, readOnly: true, home: "n1" });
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
