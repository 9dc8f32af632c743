import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { NodeStateResponseSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { withFields } from "../../tests/support/upstream_request.ts";
import { decodeFragment } from "../cluster/core/broadcast/upstream_states.ts";
import { fromUpstream, fromUpstreamJson, ignoredByUpstream } from "./upstream_fields.ts";
import { isVm, providerOf } from "./vm.ts";

Deno.test("upstream's request for Firecracker becomes a request for that microVM, in both encodings", () => {
  const request = fromUpstream(withFields({}, { 7: "firecracker", 900: "of a later release" }));
  assert.deepEqual([isVm(request), providerOf(request)], [true, "firecracker"]);
  assert.deepEqual(request.$unknown!.map(({ no }) => no), [900]);
  assert.deepEqual(fromUpstreamJson({ cores: 1, runtime: "firecracker" }), {
    cores: 1,
    runtime: { name: "vm", options: { provider: "firecracker" } },
  });
  assert.deepEqual(fromUpstreamJson({ runtime: "" }), {});
  for (const json of [null, [], "runc", { runtime: { name: "runsc" } }]) {
    assert.equal(fromUpstreamJson(json), json);
  }
});

Deno.test("what upstream's fields ask for and we cannot honour is rejected", () => {
  assert.throws(() => fromUpstream(withFields({}, { 10: "x" })), /field 10: this agent does not know it/);
  assert.throws(
    () => fromUpstream(withFields({ runtime: { name: "runc" } }, { 7: "firecracker" })),
    /either/,
  );
  assert.throws(() => fromUpstream(withFields({}, { 9: "x".repeat(49) })), /role .* up to 48/);
  assert.throws(() => fromUpstreamJson({ runtime: "constructor" }), /"runc" or "firecracker"/);
  const number = { no: 7, wireType: 0, data: Uint8Array.of(1) };
  assert.throws(() => fromUpstream({ ...withFields({}, {}), $unknown: [number] }), /field 7/);
});

Deno.test("a Go node may ignore the rules of placement, and nothing that shapes the workload", () => {
  const placed = {
    node: "go",
    constraints: ["a"],
    requestId: "r",
    isListed: true,
    runtime: { name: "runc" },
  };
  assert.equal(ignoredByUpstream(withFields(placed, {})), undefined);
  assert.equal(ignoredByUpstream(withFields({ ...placed, pidsLimit: 9 }, {})), "pids_limit");
  assert.equal(ignoredByUpstream(withFields({ runtime: { name: "crun" } }, {})), "runtime");
});

Deno.test("a Go node's microVM is listed as one", () => {
  const workloads = [{ id: "a", sourceRequest: withFields({}, { 7: "firecracker" }), swarmId: "g" }];
  const state = create(NodeStateResponseSchema, { node: { id: "go", ip: "1_complete" }, workloads });
  const fragment = decodeFragment(toBinary(NodeStateResponseSchema, state));
  assert(!(fragment instanceof Error));
  const [{ sourceRequest, swarmId }] = fragment.state.workloads;
  assert.deepEqual([isVm(sourceRequest!), swarmId], [true, "g"]);
});
