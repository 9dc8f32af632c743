import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createPrivateKey } from "node:crypto";
import { seededRandom } from "../../../gossip/random.ts";
import { SEED } from "../../../tests/support/seed.ts";
import { pem } from "../../cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../cluster/peer/make_certificate.ts";
import { pinOf } from "./key_pin.ts";
import { isSignedByAuthority, isSignedByPin } from "./server_certificates.ts";

/** Returns certificates like those of a cluster's API. */
function cluster() {
  const key = makeKey();
  const issue = (name: string, issuer?: string) =>
    makeCertificate({
      key,
      names: [name],
      notBefore: new Date(0),
      notAfter: new Date(Date.UTC(2040, 0)),
      authority: issuer === undefined ? undefined : { issuer },
    });
  return {
    pin: pinOf(createPrivateKey({ key: Buffer.from(key), format: "der", type: "pkcs8" })),
    own: issue("n1"),
    crossSigned: issue("n1", "root"),
    root: pem("CERTIFICATE", issue("root", "root")),
  };
}

Deno.test("a certificate counts by its signatures, not by its names", () => {
  const [one, other] = [cluster(), cluster()];
  assert(isSignedByPin([one.own], one.pin));
  assert(!isSignedByPin([other.own, one.own], one.pin));
  assert(!isSignedByPin([], one.pin));

  assert(isSignedByAuthority([one.own], [pem("CERTIFICATE", one.own)]));
  assert(isSignedByAuthority([one.own, other.crossSigned, one.crossSigned], [other.root + one.root]));
  for (const chain of [[], [one.own], [other.own, one.crossSigned], [other.own, other.crossSigned]]) {
    assert(!isSignedByAuthority(chain, [one.root]));
  }
});

Deno.test("a certificate with added or missing bytes is not signed", () => {
  const { own, pin } = cluster();
  const random = seededRandom(SEED);
  for (let at = 0; at <= own.length; at++) {
    const [before, after] = [own.subarray(0, at), own.subarray(at)];
    const longer = new Uint8Array([...before, random.int(256), ...after]);
    for (const der of at < own.length ? [longer, before] : [longer]) {
      assert(!isSignedByPin([der], pin), `at ${at}`);
      assert(!isSignedByAuthority([der], [pem("CERTIFICATE", own)]), `at ${at}`);
    }
  }
});
