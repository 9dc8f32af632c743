import assert from "node:assert/strict";
import { parseReference } from "../../../runtime/image/reference.ts";
import { ApiTokens } from "../../api/tokens/api_tokens.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { RegistryLogins } from "../../cluster/secrets/registry_logins.ts";
import { sharedLogins } from "./shared_logins.ts";

Deno.test("a node's own login is no fallback for an image that a scoped token may run", async () => {
  const records = await memoryStore();
  const logins = sharedLogins(new RegistryLogins(records), records);
  const allowed = () =>
    ["registry.example/shop/web:1", "registry.example/billing/web:1"]
      .map((image) => logins.allowsFallback(parseReference(image)));
  const tokens = new ApiTokens(records);
  const token = { role: "operate", ttlMs: 0, createdBy: "admin", pin: "" };
  await tokens.create({ ...token, name: "all", scope: "" });
  assert.deepEqual(allowed(), [true, true]);
  await tokens.create({ ...token, name: "ci", scope: "shop", images: ["registry.example/shop/*"] });
  assert.deepEqual(allowed(), [false, true]);
});
