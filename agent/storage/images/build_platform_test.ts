import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { buildPlatform } from "./build_platform.ts";

/** Returns the platform for a client's CPU in a cluster whose nodes n0, n1… have these CPUs, such as "amd64 arm64:failed". */
function chosen(cluster: string, clientArchitecture: string, ...constraints: string[]): string {
  const nodes = cluster.split(" ").map((text, at) => {
    const [arch, life = "live"] = text.split(":") as [string, NodeSummary["life"]?];
    const member = fake<NonNullable<NodeSummary["member"]>>({ tags: { arch } });
    return { id: `${at}`, name: `n${at}`, life, member, header: undefined };
  });
  return buildPlatform(nodes, { constraints, clientArchitecture });
}

Deno.test("an image is built for the CPU of a live node that may run its service", () => {
  assert.equal(chosen("amd64 amd64", "arm64"), "linux/amd64");
  assert.equal(chosen("arm64", "amd64"), "linux/arm64");
  assert.equal(chosen("amd64 arm64:failed", "arm64"), "linux/amd64");
  assert.equal(chosen("amd64 arm64", "amd64", "node.name=n1"), "linux/arm64");
  assert.throws(() => chosen("amd64", "amd64", "=a"), { code: "invalid" });
});

Deno.test("in a cluster with both CPUs, an image is built without emulation", () => {
  assert.equal(chosen("amd64 amd64 arm64", "arm64"), "linux/arm64");
  assert.equal(chosen("amd64 arm64 arm64", "amd64"), "linux/amd64");
});
