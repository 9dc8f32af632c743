import assert from "node:assert/strict";
import { parseFingerprint } from "./protocol.ts";

Deno.test("fingerprints are parsed as hexadecimal, with colons, and as base64url", () => {
  const bytes = Uint8Array.from({ length: 32 }, (_, i) => i * 8 + 3);
  const hex = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  const base64url = btoa(String.fromCharCode(...bytes)).replaceAll("+", "-").replaceAll("/", "_");
  for (
    const text of [hex, hex.toUpperCase(), hex.match(/../g)!.join(":"), base64url, base64url.slice(0, -1)]
  ) {
    assert.equal(parseFingerprint(text), hex);
  }
  for (const text of ["", "zz".repeat(32), hex.slice(2), base64url + "A"]) {
    assert.equal(parseFingerprint(text), undefined);
  }
});
