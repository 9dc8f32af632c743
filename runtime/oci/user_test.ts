import assert from "node:assert/strict";
import { resolveUser, withGroups } from "./user.ts";

Deno.test("groups are added by number, or by their name in the image", () => {
  const files = { passwd: "", group: "video:x:44:\n" };
  const user = resolveUser("1000:1000", files);
  assert.deepEqual(withGroups(user, { groups: ["video", "105", "44"], files }).additionalGids, [
    1000,
    44,
    105,
  ]);
  assert.throws(() => withGroups(user, { groups: ["render"], files }), /"render".*give its number/);
});
