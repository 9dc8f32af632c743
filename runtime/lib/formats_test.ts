import assert from "node:assert/strict";
import { formatRefusal, FORMATS } from "./formats.ts";

Deno.test("an offsite target of an old format is refused with the way to its data", () => {
  assert.match(formatRefusal("offsite", "1")!, /"hypercore recover" .* with the build that wrote it/);
  assert.equal(formatRefusal("offsite", FORMATS.offsite), undefined);
});
