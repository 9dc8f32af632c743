import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { Certificates, MAX_CERTIFICATES } from "./dialer.ts";

/** Returns a fingerprint and bytes that match it. */
function certificate(n: number): [string, Uint8Array] {
  const der = new TextEncoder().encode(`certificate ${n}`.padEnd(100, "."));
  return [createHash("sha256").update(der).digest("hex"), der];
}

Deno.test("rule 8: the certificate cache is bounded; evicted certificates are fetched again", () => {
  const certificates = new Certificates();
  for (let n = 0; n <= MAX_CERTIFICATES; n++) certificates.learn(...certificate(n));
  const [oldest, der] = certificate(0);
  assert.equal(certificates.get(oldest), undefined);
  for (let n = 1; n <= MAX_CERTIFICATES; n++) assert.ok(certificates.get(certificate(n)[0]), `${n}`);
  assert.equal(certificates.learn(oldest, der), certificates.get(oldest));
  assert.equal(certificates.get(certificate(1)[0]), undefined);
});

Deno.test("a certificate with another fingerprint is rejected and not cached", () => {
  const certificates = new Certificates();
  const [[pinned], [other, shown]] = [certificate(1), certificate(2)];
  for (const der of [shown, undefined]) {
    assert.throws(() => certificates.learn(pinned, der), /certificate does not match the pinned one/);
  }
  assert.deepEqual([certificates.get(pinned), certificates.get(other)], [undefined, undefined]);
});
