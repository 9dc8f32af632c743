import assert from "node:assert/strict";
import { hasQuorum } from "./quorum.ts";

Deno.test("one of two nodes has a quorum, unless it has started alone and a third may be back", () => {
  const alone = { hasMajority: false, hadMajority: false, known: 2, countEnrolled: () => 3 };
  assert(!hasQuorum(alone));
  assert(hasQuorum({ ...alone, hadMajority: true }));
  assert(hasQuorum({ ...alone, countEnrolled: () => 2 }));
  assert(!hasQuorum({ ...alone, hadMajority: true, known: 3 }));
});
