import assert from "node:assert/strict";
import { versionBlocker } from "./choice.ts";

Deno.test("only versions of QEMU that are known to handle parallel writes get them", () => {
  const fixed = ["10.0.9", "10.0.13", "10.1.5", "10.2.2", "10.2.3", "11.0.0", "11.1.2"];
  const others = ["7.2.22", "9.0.10", "10.0.8", "10.1.4", "10.2.1", "x"];
  // Snapshots and candidates of the next release have a last number from 50, and may be older than the fix.
  const unreleased = ["10.0.50", "10.1.92", "10.2.50"];
  const safe = [...fixed, ...others, ...unreleased].filter((each) =>
    versionBlocker(`qemu-storage-daemon version ${each}`) === undefined
  );
  assert.deepEqual(safe, fixed);
});
