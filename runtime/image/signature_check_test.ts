import assert from "node:assert/strict";
import { type FaultRegistry, startFaultRegistry } from "../../tests/support/fault_registry.ts";
import { buildImage, buildIndex, jsonBlob } from "../../tests/support/images.ts";
import {
  newSigner,
  putReferrers,
  putTagged,
  signatureBundle,
  simpleSignatures,
} from "../../tests/support/signatures.ts";
import { RuntimeError } from "../lib/errors.ts";
import { parseReference } from "./reference.ts";
import { checkSignatures, MAX_SIGNATURE_BYTES, MAX_SIGNATURE_DOCUMENTS } from "./signature_check.ts";
import { TestRegistryClient } from "./testing.ts";
import type { SignatureResult } from "../contract/images.ts";

const [RELEASE, OTHER] = [newSigner(), newSigner()];
const IMAGE = buildImage({ layers: [{ a: { content: "a" } }] });
const { digest: DIGEST } = buildIndex([IMAGE]).manifest;
const { digest: OLDER } = IMAGE.manifest;
const SIMPLE = simpleSignatures({ digest: DIGEST, signer: RELEASE });
const BUNDLE = signatureBundle(DIGEST, RELEASE);
const ATTESTATION = signatureBundle(DIGEST, RELEASE, "https://cosign.sigstore.dev/attestation/vuln/v1");

/** Returns the result for an image that needs a signature by one of two keys. */
async function check(registry: FaultRegistry): Promise<SignatureResult> {
  using client = new TestRegistryClient();
  const results: SignatureResult[] = [];
  const keys = { next: newSigner().pem, release: RELEASE.pem };
  const info = () => Promise.reject(new RuntimeError("not-found", "Cannot find the content"));
  await checkSignatures(
    { reference: parseReference(`${registry.host}/web:1`), digest: DIGEST },
    [{ keys, judge: (result) => void results.push(result) }],
    { client: { content: { info } }, registry: client.client },
  );
  assert.equal(results.length, 1);
  assert.deepEqual([results[0].image, results[0].digest], [`${registry.host}/web:1`, DIGEST]);
  return results[0];
}

const accepted: Record<string, (registry: FaultRegistry) => void> = {
  "cosign's tag": (registry) => putTagged(registry, "web", { digest: DIGEST, signatures: SIMPLE }),
  "cosign's tag, after others": (registry) => {
    const signatures = simpleSignatures(
      { digest: DIGEST, signer: OTHER },
      { digest: OLDER, signer: RELEASE },
      { digest: DIGEST, signer: RELEASE },
    );
    putTagged(registry, "web", { digest: DIGEST, signatures });
  },
  "the registry's list": (registry) => {
    putReferrers(registry, "web", { digest: DIGEST, signatures: [ATTESTATION, SIMPLE] });
  },
  "the second page of the registry's list": (registry) => {
    const { bytes } = putReferrers(registry, "web", { digest: DIGEST, signatures: [ATTESTATION] });
    putReferrers(registry, "web", { digest: DIGEST, signatures: [BUNDLE] });
    registry.fault = ({ kind, path }) =>
      kind === "referrer" && !path.endsWith("?last=1")
        ? { kind: "replace", bytes, headers: { link: '</v2/elsewhere?last=1>; rel="next"' } }
        : undefined;
  },
  "the tag that replaces the list": (registry) => {
    putReferrers(registry, "web", { digest: DIGEST, signatures: [BUNDLE], isTag: true });
  },
  "that tag, if the registry refuses to list": (registry) => {
    putReferrers(registry, "web", { digest: DIGEST, signatures: [BUNDLE], isTag: true });
    registry.fault = ({ kind }) => kind === "referrer" ? { kind: "status", status: 400 } : undefined;
  },
};

Deno.test("a signature is found wherever cosign stores it", async (t) => {
  for (const [place, put] of Object.entries(accepted)) {
    await t.step(place, async () => {
      await using registry = startFaultRegistry();
      put(registry);
      const result = await check(registry);
      assert.equal("key" in result ? result.key : result.reason, "release");
    });
  }
});

const refused: Record<string, [(registry: FaultRegistry) => void, RegExp]> = {
  "none": [() => {}, /^the registry has none$/],
  "by another key": [
    (registry) => {
      const signatures = simpleSignatures({ digest: DIGEST, signer: OTHER });
      putTagged(registry, "web", { digest: DIGEST, signatures });
      putReferrers(registry, "web", { digest: DIGEST, signatures: [signatureBundle(DIGEST, OTHER)] });
    },
    /^those in the registry are by other keys$/,
  ],
  "of another image": [
    (registry) => {
      const signatures = simpleSignatures({ digest: OLDER, signer: RELEASE });
      putTagged(registry, "web", { digest: DIGEST, signatures });
    },
    new RegExp(`^the signature in the registry is for ${OLDER}$`),
  ],
  "of another image in a bundle": [
    (registry) => {
      putReferrers(registry, "web", { digest: DIGEST, signatures: [signatureBundle(OLDER, RELEASE)] });
    },
    new RegExp(`is for ${OLDER}$`),
  ],
  "on an attestation": [
    (registry) => {
      const signatures = simpleSignatures({ digest: DIGEST, signer: RELEASE, type: "scanned" });
      putTagged(registry, "web", { digest: DIGEST, signatures });
      putReferrers(registry, "web", { digest: DIGEST, signatures: [ATTESTATION] });
    },
    /^the signature in the registry is an attestation$/,
  ],
  "with a replaced payload": [
    (registry) => {
      const old = simpleSignatures({ digest: OLDER, signer: RELEASE });
      putTagged(registry, "web", { digest: DIGEST, signatures: old });
      const { bytes } = SIMPLE.blobs[0];
      registry.fault = ({ kind }) => kind === "blob" ? { kind: "replace", bytes } : undefined;
    },
    /by other keys$/,
  ],
  "with a hidden payload": [
    (registry) => {
      putTagged(registry, "web", { digest: DIGEST, signatures: SIMPLE });
      registry.fault = ({ kind }) => kind === "blob" ? { kind: "status", status: 404 } : undefined;
    },
    /^the registry has none$/,
  ],
  "in a damaged manifest": [
    (registry) => {
      for (const target of [`${DIGEST.replace(":", "-")}.sig`, `referrers/${DIGEST}`]) {
        registry.put("web", target, {
          manifest: jsonBlob("application/json", { manifests: [7], layers: null }),
        });
      }
    },
    /^the registry has none$/,
  ],
};

Deno.test("an image without a valid signature is reported with the reason", async (t) => {
  for (const [what, [put, reason]] of Object.entries(refused)) {
    await t.step(what, async () => {
      await using registry = startFaultRegistry();
      put(registry);
      const result = await check(registry);
      assert.ok("reason" in result, "it is accepted");
      assert.match(result.reason, reason);
      assert.equal(result.isUnknown, false);
    });
  }
});

Deno.test("a registry that does not respond is no proof of a missing signature", async () => {
  await using registry = startFaultRegistry({ fault: () => ({ kind: "status", status: 503 }) });
  const result = await check(registry);
  assert.ok("reason" in result);
  assert.match(result.reason, /status 503/);
  assert.equal(result.isUnknown, true);
});

Deno.test("rule 8: the size and number of signatures that are read are limited", async (t) => {
  await t.step("size", async () => {
    await using registry = startFaultRegistry();
    const comment = "x".repeat(MAX_SIGNATURE_BYTES);
    const signatures = simpleSignatures({ digest: DIGEST, signer: RELEASE, comment });
    putTagged(registry, "web", { digest: DIGEST, signatures });
    assert.ok("reason" in await check(registry));
    assert.equal(registry.matching({ kind: "blob" }).length, 0);
  });
  await t.step("number", async () => {
    await using registry = startFaultRegistry();
    const others = Array.from({ length: MAX_SIGNATURE_DOCUMENTS }, (_, n) => ({
      digest: DIGEST,
      signer: OTHER,
      comment: `${n}`,
    }));
    const signatures = simpleSignatures(...others, { digest: DIGEST, signer: RELEASE });
    putTagged(registry, "web", { digest: DIGEST, signatures });
    assert.ok("reason" in await check(registry));
    assert.equal(registry.requests.length, MAX_SIGNATURE_DOCUMENTS);
  });
});
