import assert from "node:assert/strict";
import { type InsecureNode, openAccessFindings } from "./open_access.ts";

Deno.test("check warns if --insecure lets other machines in", () => {
  const node = {
    name: "n1",
    isEnrolled: true,
    hasGossipKey: false,
    gossipHost: "10.0.0.1",
    apiHosts: ["127.0.0.1"],
  };
  const aspects = (change: Partial<InsecureNode>) =>
    openAccessFindings({ ...node, ...change }).map(({ aspect }) => aspect);
  assert.deepEqual(aspects({}), []);
  assert.deepEqual(aspects({ isEnrolled: false }), ["join"]);
  assert.deepEqual(aspects({ isEnrolled: false, gossipHost: "127.0.0.1" }), []);
  assert.deepEqual(aspects({ apiHosts: ["127.0.0.1", "0.0.0.0"] }), ["api"]);
});
