import assert from "node:assert/strict";
import { isSameSecret } from "./same_secret.ts";

Deno.test("a secret equals only itself", () => {
  const texts = ["", "a", "b", "aa", "ä", "a\0"];
  for (const given of texts) {
    for (const wanted of texts) assert.equal(isSameSecret(given, wanted), given === wanted);
  }
});
