import assert from "node:assert/strict";
import { startFaultRegistry } from "../../tests/support/fault_registry.ts";
import { buildImage, buildIndex } from "../../tests/support/images.ts";
import { newSigner, putReferrers, signatureBundle } from "../../tests/support/signatures.ts";
import { cannot } from "../lib/errors.ts";
import { ImageBench, refusal } from "./testing.ts";
import type { SignatureRule } from "../contract/images.ts";

Deno.test("only the signed version of an image is used, with its signature kept on the node", async (t) => {
  await using bench = await ImageBench.create();
  await using registry = startFaultRegistry();
  const release = newSigner();
  const [signed, unsigned] = ["1", "2"].map((content) =>
    buildIndex([buildImage({ layers: [{ a: { content } }] })])
  );
  const { digest } = signed.manifest;
  putReferrers(registry, "web", { digest, signatures: [signatureBundle(digest, release)] });
  const signedBy = (pem: string): readonly SignatureRule[] => [{
    keys: { release: pem },
    judge(result) {
      if ("reason" in result) {
        throw cannot(`use ${result.digest}`, "denied", result.reason);
      }
    },
  }];
  const signatures = signedBy(release.pem);
  const name = registry.add(unsigned, "web:1");

  await t.step("an unsigned image is not downloaded", async () => {
    await assert.rejects(
      bench.store.ensure(name, { signatures }),
      refusal("denied", /the registry has none/),
    );
    assert.equal(registry.matching({ kind: "blob" }).length, 0);
    await bench.assertEmpty();
  });

  await t.step("a tag that moves after the check is checked again", async () => {
    registry.add(signed, "web:1");
    registry.fault = ({ kind }) => {
      if (kind === "blob") registry.add(unsigned, "web:1");
      return undefined;
    };
    await assert.rejects(
      bench.store.ensure(name, { signatures }),
      refusal("denied", new RegExp(`${unsigned.manifest.digest}: the registry has none`)),
    );
    registry.fault = () => undefined;
  });

  await t.step("the local version is checked regardless of the registry's", async () => {
    registry.add(signed, "web:1");
    await assert.rejects(
      bench.store.ensure(name, { signatures }),
      refusal("denied", /the registry has none/),
    );
    await bench.store.remove(name);
    assert.equal((await bench.store.ensure(name, { signatures })).digest, digest);
  });

  await t.step("the kept signature is verified without the registry", async () => {
    registry.fault = () => ({ kind: "status", status: 404 });
    assert.equal((await bench.store.ensure(name, { signatures })).digest, digest);
    assert.equal((await bench.store.ensure(name, { digest, signatures })).digest, digest);
    await assert.rejects(
      bench.store.ensure(name, { signatures: signedBy(newSigner().pem) }),
      refusal("denied", /by other keys/),
    );
  });

  await t.step("the kept signature counts only for its repository", async () => {
    registry.fault = () => undefined;
    const copy = registry.add(signed, "copy:1");
    assert.equal((await bench.store.ensure(copy)).digest, digest);
    await assert.rejects(
      bench.store.ensure(copy, { signatures }),
      refusal("denied", /the registry has none/),
    );
  });
});
