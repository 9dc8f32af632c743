import assert from "node:assert/strict";
import { minorityReason } from "./rank.ts";

Deno.test("a node that knows only itself does not explain its lack of a majority by a count", () => {
  assert.match(minorityReason({ alive: 1, known: 1 }), /has not found the other members/);
  assert.match(minorityReason({ alive: 1, known: 3 }), /only 1 of 3/);
});
