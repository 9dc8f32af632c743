import assert from "node:assert/strict";
import { tagOf } from "./error_tags.ts";
import { RuntimeError } from "./errors.ts";

Deno.test("an error has the tag of its cause", () => {
  const cause = new RuntimeError("conflict", "1 MiB is free", { tag: "offer-outdated" });
  const error = new Error(cause.message, { cause });
  assert.deepEqual([tagOf(error), tagOf(new Error(cause.message))], ["offer-outdated", undefined]);
});
