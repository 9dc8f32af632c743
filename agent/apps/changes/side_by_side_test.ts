import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type AppRevision, AppRevisionSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { type Services, servicesOf } from "../core/testing.ts";
import { findSideBySide, type SideBySideOptions } from "./side_by_side.ts";

const DB = { image: "db:v1", volume: "data" };
const CLIENT = { image: "web:v1", dependsOn: [{ service: "db", condition: "started" }] };

function revision(services: Services, databases: string[] = []): AppRevision {
  const releases = servicesOf(services).map((service) => ({ service, replicaIds: [service.name] }));
  return create(AppRevisionSchema, { services: releases, databases });
}

/** Finds the lists of `target` while "db" has `status`. Its node sees a database's files only if `hasFiles`. */
function find(
  [serving, target]: [AppRevision, AppRevision],
  { status = "running" as "running" | "stopped", hasFiles = true } = {},
): ReturnType<typeof findSideBySide> {
  const workload = { id: "db", status, sourceRequest: { replica: { service: "db" } } };
  const options = fake<SideBySideOptions>({
    nodeId: "n1",
    core: { nodes: () => [], replicas: () => [{ nodeId: "n1", isLive: true, workload }] },
    view: { declaredBy: () => [] },
    manager: { findDatabaseServers: () => Promise.resolve(hasFiles ? ["db"] : []) },
  });
  return findSideBySide("shop", { ...options, serving, target });
}

Deno.test("a database counts in the update that removes the last dependency on it", async () => {
  const { databases } = await find([
    revision({ db: DB, web: CLIENT }),
    revision({ db: DB, web: { image: "web:v2" } }),
  ]);
  assert.deepEqual(databases, ["db"]);
});

Deno.test("a database remains one while it is stopped and its files cannot be seen", async () => {
  const site = revision({ db: DB, web: CLIENT }, ["db"]);
  assert.deepEqual((await find([site, site], { status: "stopped", hasFiles: false })).databases, ["db"]);
  assert.deepEqual((await find([site, site], { hasFiles: false })).databases, []);
});

Deno.test("a service that a rollback brings back gets no second writer without consent", async () => {
  const web = { image: "web:v1", volume: "uploads", startFirst: true };
  const { sideBySide, obstacles } = await find([revision({ db: DB }), revision({ db: DB, web })]);
  assert.deepEqual(sideBySide, []);
  assert.match(obstacles.get("web")!, /must first be deployed again/);
});
