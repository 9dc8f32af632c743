import assert from "node:assert/strict";
import { versionObstacle } from "./choice.ts";

Deno.test("only versions of QEMU that are known to handle parallel writes get them", () => {
  const versions = ["7.2.22", "9.0.10", "10.0.8", "10.0.10", "10.0.13", "10.1.0", "10.2.1", "11.1.2", "x"];
  const safe = versions.filter((each) =>
    versionObstacle(`qemu-storage-daemon version ${each}`) === undefined
  );
  assert.deepEqual(safe, ["10.0.10", "10.0.13"]);
});
