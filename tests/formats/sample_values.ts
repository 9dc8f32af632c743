/**
 * What both the writer of samples and their test need.
 *
 * @module
 */
import { create } from "@bufbuild/protobuf";
import { EnrolledNodes } from "../../agent/cluster/members/enrolled_nodes.ts";
import type { RecordStore } from "../../agent/cluster/records/records.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppRevisionSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";

/** The time in samples that do not take it from the clock. */
export const AT_MS = Date.UTC(2027, 0, 1);
export const DIGEST = `sha256:${"ab".repeat(32)}`;
/** Id of a node that has left. */
export const LEFT_ID = "4".repeat(16);
/** Id of a revoked node. */
export const GONE_ID = "5".repeat(16);
/** A workload that reads a folder of its node. */
export const READER = create(VmSpawnRequestSchema, {
  name: "reader",
  mounts: [{ type: "bind", source: "/srv/pages", target: "/pages", readOnly: true }],
});
const OLD_WEB = { name: "web", template: { imageRef: "wiki:1", env: ["MODE=old", "SHARED=yes"] } };
/** A revision that is stored in the compact form. Its services share a variable, and two replicas a definition. */
export const COMPACT_REVISION = {
  application: "wiki",
  key: "2",
  value: create(AppRevisionSchema, {
    number: 2n,
    services: [{
      service: { name: "web", template: { imageRef: "wiki:2", env: ["SHARED=yes", "MODE=new"] } },
      replicaIds: ["a", "b", "c"],
      outdated: { b: OLD_WEB, c: OLD_WEB },
    }, {
      service: { name: "worker", template: { imageRef: "wiki:2", env: ["SHARED=yes"] } },
      replicaIds: ["d"],
    }],
  }),
};

/** Returns the members in these records, at the time {@linkcode AT_MS}. */
export function enrolledIn(records: RecordStore): EnrolledNodes {
  return new EnrolledNodes({
    records,
    secrets: { exist: true },
    allowsOriginals: false,
    reserve: () => Promise.resolve(true),
    isFrom: () => false,
    nowMs: () => AT_MS,
  });
}
