import assert from "node:assert/strict";
import { ownerOfResource } from "../../runtime/volumes/names.ts";
import { memberName } from "./pool_members.ts";
import { scopeCovers } from "./scope_names.ts";

Deno.test("a member is in the scope of its pool, and a volume that is named like one is not", () => {
  const member = memberName("acme", "0123456789ab");
  const scopesOf = (name: string) => ["acme", "acme-*"].filter((scope) => scopeCovers(scope, name));
  assert.deepEqual(scopesOf(member), ["acme"]);
  assert.deepEqual(scopesOf(ownerOfResource(`${member}_data`)), ["acme-*"]);
});
