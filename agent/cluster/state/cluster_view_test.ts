import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ReplicaSchema, type WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { ClusterView, type ClusterViewOptions, findReplica, suggestedNames } from "./cluster_view.ts";
import type { ListedInstance } from "../core/reads.ts";
import { spawnRequest, workload } from "../core/testing.ts";

function replica(name: string, state: Omit<Partial<WorkloadState>, "$typeName"> = {}): ListedInstance {
  const [, application, service, slot] = /^(.*)\/(.*)\.(.*)$/.exec(name)!;
  const replica = create(ReplicaSchema, { application, service, slot: Number(slot) });
  return {
    nodeId: "a",
    nodeName: "a",
    isSelf: true,
    isLive: true,
    workload: workload(`${name} ${state.health ?? ""}`, {
      ...state,
      sourceRequest: spawnRequest({ replica }),
    }),
  };
}

Deno.test("the name of a service means its first healthy replica", () => {
  const listed = [
    replica("shop/web.1", { status: "stopping" }),
    replica("shop/web.3", { health: "healthy" }),
    replica("shop/web.2", { health: "healthy" }),
    replica("shop/web.1", { health: "starting" }),
    replica("blog/db.1"),
  ];
  const find = (text: string) => findReplica(listed, text, () => true)?.workload.id;
  assert.equal(find("shop/web"), "shop/web.2 healthy");
  assert.equal(find("shop/web.1"), "shop/web.1 starting");
  assert.equal(find("shop"), "shop/web.2 healthy");
  assert.equal(find("blog"), "blog/db.1 ");
  for (const text of ["shop/db", "shop/web.4", "other", ""]) assert.equal(find(text), undefined);
  assert.throws(
    () => findReplica([...listed, replica("shop/db.1")], "shop", () => true),
    /name one of its services, shop\/db, shop\/web$/,
  );
  const names = (service: string) => suggestedNames(listed.slice(1), { application: "shop", service });
  assert.deepEqual(names("typo"), ["shop/web"]);
  assert.deepEqual(names("web"), ["shop/web.1", "shop/web.2", "shop/web.3"]);
});

Deno.test("the name of a service means a replica that receives requests", () => {
  const listed = ["old", "new"].map((id) => {
    const instance = replica("shop/web.1");
    return { ...instance, workload: { ...instance.workload, id } };
  });
  for (const serving of ["old", "new"]) {
    const found = findReplica(
      listed,
      "shop/web",
      (application, id) => application === "shop" && id === serving,
    );
    assert.equal(found?.workload.id, serving);
  }
});

Deno.test("the name of an application goes before the beginning of another workload's id", () => {
  const own = replica("db/main.1");
  const other = {
    ...own,
    workload: workload("db0123456789", { sourceRequest: spawnRequest({ name: "shop" }) }),
  };
  const find = (text: string, found: object) =>
    new ClusterView(
      { find: () => found, list: () => [other, own] } as never,
      fake<ClusterViewOptions>({ schedules: { find: () => undefined }, pools: { find: () => undefined } }),
    )
      .find(text);
  const found = { kind: "found", id: other.workload.id, instances: [other] };
  assert.equal(find("db", found), own);
  assert.equal(find("db", { kind: "ambiguous", ids: [] }), own);
  assert.equal(find("db0", found), other);
});
