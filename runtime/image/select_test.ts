import assert from "node:assert/strict";
import { buildImage, digestOf, type TestImage } from "../../tests/support/images.ts";
import { type Document, INDEX_TYPES, type Manifest } from "./manifest.ts";
import { cpuLevel, type Platform, platformName, suitability } from "./platform.ts";
import { MAX_DOCUMENTS, MAX_INDEX_DEPTH, selectImage } from "./select.ts";
import { refusal } from "./testing.ts";

const AMD64: Platform = { os: "linux", architecture: "amd64", variant: "v3" };
const ARM64: Platform = { os: "linux", architecture: "arm64", variant: "v8" };

/** Parses a platform such as `linux/arm64/v8`. */
function platform(name: string): Platform {
  const [os, architecture, variant] = name.split("/");
  return { os, architecture, ...(variant && { variant }) };
}

/** A simulated registry that records which documents were read. */
class Shelf {
  readonly #documents = new Map<string, Document>();
  readonly #configs = new Map<string, Uint8Array>();
  readonly opened: string[] = [];

  image(name: string): Record<string, unknown> {
    return this.#put(buildImage({ layers: [{ [name]: { content: name } }], platform: platform(name) }));
  }

  /** Adds a manifest that is not a container image. */
  artifact(config: string, layer: string): Record<string, unknown> {
    const image = buildImage({ layers: [{ [layer]: { content: layer } }] });
    const text = new TextDecoder().decode(image.manifest.bytes)
      .replace("application/vnd.oci.image.config.v1+json", config)
      .replace("application/vnd.oci.image.layer.v1.tar+gzip", layer);
    const bytes = new TextEncoder().encode(text);
    return this.#put({ ...image, manifest: { ...image.manifest, bytes, digest: digestOf(bytes) } });
  }

  index(...manifests: Record<string, unknown>[]): Record<string, unknown> {
    const mediaType = INDEX_TYPES[0];
    const bytes = new TextEncoder().encode(JSON.stringify({ schemaVersion: 2, mediaType, manifests }));
    const digest = digestOf(bytes);
    this.#documents.set(digest, { bytes, digest, mediaType });
    return { mediaType, digest, size: bytes.length };
  }

  async select(top: Record<string, unknown>, host = AMD64) {
    this.opened.length = 0;
    const document = ({ digest }: { digest: string }) => {
      this.opened.push(digest);
      return Promise.resolve(this.#documents.get(digest)!);
    };
    const config = (manifest: Manifest) => Promise.resolve(this.#configs.get(manifest.config.digest)!);
    const source = { document, config };
    const found = await selectImage(this.#documents.get(top.digest as string)!, { image: "x", host, source });
    return found.manifest.digest;
  }

  #put({ manifest, config }: TestImage): Record<string, unknown> {
    const { digest, mediaType, size } = manifest;
    this.#documents.set(digest, manifest);
    this.#configs.set(config.digest, config.bytes);
    return { digest, mediaType, size };
  }
}

Deno.test("images are found in indexes of all known builders", async (t) => {
  const shelf = new Shelf();
  const [amd, arm, s390] = ["linux/amd64", "linux/arm64", "linux/s390x"].map((name) => shelf.image(name));
  const on = (entry: Record<string, unknown>, name: string, more = {}) => ({
    ...entry,
    platform: platform(name),
    ...more,
  });
  const attestation = on(
    shelf.artifact("application/vnd.oci.image.config.v1+json", "application/vnd.in-toto+json"),
    "unknown/unknown",
  );
  const soci = shelf.artifact("application/vnd.amazon.soci.index.v2+json", "application/octet-stream");
  const table: [string, Record<string, unknown>, Record<string, unknown>, Platform?][] = [
    ["the entry of the platform", shelf.index(on(s390, "linux/s390x"), on(amd, "linux/amd64")), amd],
    ["an index in an index", shelf.index(on(shelf.index(amd, attestation), "linux/amd64")), amd],
    [
      "an index without a platform after one for another",
      shelf.index(shelf.index(on(s390, "linux/s390x")), shelf.index(on(amd, "linux/amd64"))),
      amd,
    ],
    ["an entry without a platform beside an attestation", shelf.index(attestation, amd), amd],
    ["an entry with an empty platform", shelf.index({ ...amd, platform: { os: "", architecture: "" } }), amd],
    ["of entries without platforms the one whose configuration fits", shelf.index(s390, arm, amd), amd],
    ["arm64 without its variant", shelf.index(on(arm, "linux/arm64")), arm, ARM64],
    ["arm64 with its variant", shelf.index(on(arm, "linux/arm64/v8")), arm, ARM64],
    ["an architecture by its other name", shelf.index(on(amd, "linux/x86_64")), amd],
    [
      "an artifact for the platform is passed over",
      shelf.index(
        on(soci, "linux/amd64", { artifactType: "application/vnd.amazon.soci.index.v2+json" }),
        on(amd, "linux/amd64"),
      ),
      amd,
    ],
    ["an artifact that does not say so", shelf.index(on(soci, "linux/amd64"), on(amd, "linux/amd64")), amd],
    [
      "an ordinary image with an artifact type",
      shelf.index(on(amd, "linux/amd64", { artifactType: "application/vnd.oci.image.config.v1+json" })),
      amd,
    ],
  ];
  for (const [name, top, wanted, host] of table) {
    await t.step(name, async () => assert.equal(await shelf.select(top, host), wanted.digest));
  }
  await t.step("documents for other platforms are not read", async () => {
    await shelf.select(shelf.index(on(s390, "linux/s390x"), on(amd, "linux/amd64")));
    assert.deepEqual(shelf.opened, [amd.digest]);
  });
  await t.step("none that suits", async () => {
    const top = shelf.index(on(s390, "linux/s390x"), on(arm, "linux/arm64/v8"), attestation);
    await assert.rejects(
      shelf.select(top),
      refusal("not-found", /no variant for linux\/amd64\/v3, only linux\/s390x, linux\/arm64\/v8$/),
    );
    await assert.rejects(shelf.select(shelf.index(s390)), refusal("not-found", /it is for linux\/s390x/));
    await assert.rejects(shelf.select(shelf.index(soci)), refusal("invalid", /it is not a container image/));
  });
});

Deno.test("the depth of indexes and the number of documents are limited", async () => {
  const shelf = new Shelf();
  let top = shelf.image("linux/amd64");
  for (let i = 0; i < MAX_INDEX_DEPTH; i++) top = shelf.index(top);
  await shelf.select(top);
  await assert.rejects(
    shelf.select(shelf.index(top)),
    refusal("invalid", /more than 4 nested indexes/),
  );
  const others = Array.from({ length: MAX_DOCUMENTS + 1 }, (_, i) => shelf.image(`linux/other${i}`));
  await assert.rejects(shelf.select(shelf.index(...others)), refusal("not-found", /it is for linux\/other0/));
  assert.equal(shelf.opened.length, MAX_DOCUMENTS);
});

Deno.test("the baseline is preferred, then the highest supported CPU level", () => {
  const order = (host: Platform, ...names: string[]) =>
    names.map(platform)
      .map((each) => ({ name: platformName(each), suits: suitability(each, host) }))
      .filter(({ suits }) => suits !== undefined)
      .sort((a, b) => b.suits! - a.suits!)
      .map(({ name }) => name.replace("linux/", ""));
  const levels = ["linux/amd64/v4", "linux/amd64/v2", "linux/amd64/v3", "linux/amd64", "linux/amd64/next"];
  assert.deepEqual(order(AMD64, ...levels), ["amd64", "amd64/v3", "amd64/v2"]);
  assert.deepEqual(order({ os: "linux", architecture: "amd64" }, ...levels), ["amd64"]);
  assert.deepEqual(order(ARM64, "linux/arm64/v9", "linux/arm/v7", "linux/aarch64", "windows/arm64"), [
    "aarch64",
  ]);
  assert.deepEqual(order(platform("linux/arm/v7"), "linux/arm/v6", "linux/arm/v7"), ["arm/v7"]);
  const v2 = "fpu cx16 lahf_lm popcnt pni sse4_1 sse4_2 ssse3";
  const v3 = `${v2} abm avx avx2 bmi1 bmi2 f16c fma movbe xsave`;
  assert.deepEqual(["fpu", v2, v3, `${v3} avx512f`].map((flags) => cpuLevel(flags.split(" "))), [1, 2, 3, 3]);
});
