/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { formatMapName } from "./format.ts";

Deno.test("long names of nodes fit into the map, and remain distinct", () => {
  assert.equal(formatMapName("n1.example.org"), "n1.example.org");
  assert.equal(formatMapName("ip-10-0-12-34.eu-central-1.compute.internal"), "ip-10-0-12-34");
  assert.equal(formatMapName("kitchen-raspberry-pi-12"), "kitche…y-pi-12");
});
