import assert from "node:assert/strict";
import { nodeVolumeName } from "../../../../runtime/volumes/generated_names.ts";
import { dataModeFor, suffices } from "./data_mode.ts";

Deno.test("managed directories and volumes with several writers journal their data", () => {
  assert.equal(dataModeFor(nodeVolumeName("shop", { path: "/srv/shop", count: 1 }), 0), "by-inode");
  assert.equal(dataModeFor("shop_data", 2), "journaled");
  assert.equal(dataModeFor("shop_data", 1), "ordered");
});

Deno.test("a volume that loses a writer keeps its mount", () => {
  assert.ok(suffices("journaled", "ordered"));
  assert.ok(!suffices("ordered", "journaled"));
  assert.ok(!suffices(undefined, "ordered"));
});
