import assert from "node:assert/strict";
import { buildImage, buildIndex } from "../../tests/support/images.ts";
import { RuntimeError } from "../lib/errors.ts";
import {
  chainIds,
  digestOf,
  INDEX_TYPES,
  MANIFEST_TYPES,
  manifestType,
  MAX_LAYERS,
  parseConfig,
  parseIndex,
  parseManifest,
} from "./manifest.ts";

const HEX = "a".repeat(64);
const DESCRIPTOR = { mediaType: "x", digest: `sha256:${HEX}`, size: 1 };
const CONFIG = { ...DESCRIPTOR, mediaType: "application/vnd.oci.image.config.v1+json" };
const LAYER = { ...DESCRIPTOR, mediaType: "application/vnd.oci.image.layer.v1.tar+gzip" };

function json(value: unknown): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(value));
}

function refusal(code: string, reason: RegExp) {
  return (error: unknown) => {
    assert(error instanceof RuntimeError, String(error));
    assert.equal(error.code, code);
    assert.match(error.message, /^Cannot (read|use) /);
    assert.match(error.message, reason);
    return true;
  };
}

Deno.test("manifests of both formats are parsed", () => {
  for (const format of ["oci", "docker"] as const) {
    const image = buildImage({ layers: [{ a: { content: "a" } }, { b: { content: "b" } }], format });
    const manifest = parseManifest(image.manifest.bytes, "x");
    assert.equal(manifest.config.digest, image.config.digest);
    assert.deepEqual(manifest.layers.map((l) => l.digest), image.layers.map((l) => l.digest));
    const index = buildIndex([image], format);
    const [first] = parseIndex(index.manifest.bytes, "x");
    assert.equal(first.digest, image.manifest.digest);
    assert.equal(first.platform?.os, "linux");
  }
});

Deno.test("an invalid manifest is rejected with the reason", async (t) => {
  const good = { schemaVersion: 2, config: CONFIG, layers: [LAYER] };
  const table: [string, unknown, RegExp][] = [
    ["schema 1", { schemaVersion: 1, fsLayers: [] }, /schema version 1/],
    ["no layers", { ...good, layers: undefined }, /layers is not a list/],
    ["no config", { ...good, config: null }, /not an object/],
    ["too many layers", { ...good, layers: Array(MAX_LAYERS + 1).fill(LAYER) }, /more than 127 layers/],
    [
      "foreign layer",
      { ...good, layers: [{ ...LAYER, mediaType: "application/wasm" }] },
      /application\/wasm/,
    ],
    [
      "encrypted layer",
      { ...good, layers: [{ ...LAYER, mediaType: `${LAYER.mediaType}+encrypted` }] },
      /encrypted/,
    ],
    ["bad digest", { ...good, layers: [{ ...LAYER, digest: "sha256:../../x" }] }, /digest/],
    ["other hash", { ...good, config: { ...DESCRIPTOR, digest: `sha512:${HEX}${HEX}` } }, /digest/],
    ["negative size", { ...good, layers: [{ ...LAYER, size: -1 }] }, /size/],
    ["fractional size", { ...good, layers: [{ ...LAYER, size: 1.5 }] }, /size/],
    ["huge size", { ...good, layers: [{ ...LAYER, size: 2 ** 60 }] }, /size/],
    ["size as text", { ...good, layers: [{ ...LAYER, size: "1" }] }, /size/],
    ["array", [], /not a JSON object/],
    ["null", null, /not a JSON object/],
  ];
  for (const [name, value, reason] of table) {
    await t.step(
      name,
      () => assert.throws(() => parseManifest(json(value), "x"), refusal("invalid", reason)),
    );
  }
  await t.step("not JSON", () => {
    for (const bytes of [new Uint8Array(), new Uint8Array([0xff, 0xfe]), new TextEncoder().encode("{")]) {
      assert.throws(() => parseManifest(bytes, "x"), refusal("invalid", /not JSON/));
    }
  });
});

Deno.test("a document's own media type takes precedence over the transport's", () => {
  const image = buildImage({ layers: [{}] });
  assert.equal(manifestType(image.manifest.bytes, "text/plain", "x"), MANIFEST_TYPES[0]);
  assert.equal(
    manifestType(json({ manifests: [] }), `${INDEX_TYPES[1]}; charset=utf-8`, "x"),
    INDEX_TYPES[1],
  );
  assert.equal(manifestType(json({ manifests: [] }), "application/json", "x"), INDEX_TYPES[0]);
  assert.equal(manifestType(json({ schemaVersion: 2, layers: [] }), "", "x"), MANIFEST_TYPES[0]);
  assert.throws(
    () => manifestType(json({ schemaVersion: 1 }), "text/html", "x"),
    refusal("invalid", /text\/html/),
  );
});

Deno.test("the number of index entries is limited", () => {
  const manifests = Array(1_001).fill(DESCRIPTOR);
  assert.throws(() => parseIndex(json({ manifests }), "x"), refusal("invalid", /more than 1000 entries/));
});

Deno.test("an image configuration is parsed for containers", () => {
  const config = {
    User: "app",
    Env: ["A=1"],
    Entrypoint: ["/a"],
    Cmd: ["b"],
    WorkingDir: "/w",
    StopSignal: "SIGINT",
    Volumes: { "/data": {} },
    Shell: ["/bin/bash", "-c"],
    Healthcheck: { Test: ["CMD-SHELL", "check"], Interval: 5e9, Timeout: 0, Retries: 4 },
  };
  const image = buildImage({ layers: [{ a: { content: "a" } }], config });
  const file = parseConfig(image.config.bytes, "x");
  assert.deepEqual(file.diffIds, image.diffIds);
  const { Shell: _, ...expected } = config;
  const healthcheck = { args: ["/bin/bash", "-c", "check"], intervalMs: 5_000, retries: 4 };
  const none = { timeoutMs: undefined, startPeriodMs: undefined, startIntervalMs: undefined };
  assert.deepEqual(file.config, { ...expected, Healthcheck: { ...healthcheck, ...none } });
  for (const Test of [["NONE"], ["CMD"], []]) {
    const bytes = json({ rootfs: { diff_ids: [] }, config: { Healthcheck: { Test } } });
    assert.equal(parseConfig(bytes, "x").config.Healthcheck, undefined);
  }
});

Deno.test("a command may be a string, as in Docker", () => {
  const config = { Entrypoint: "/bin/app", Cmd: "", Env: ["NAME"] };
  const file = parseConfig(json({ rootfs: { diff_ids: [] }, config }), "x");
  assert.deepEqual([file.config.Entrypoint, file.config.Cmd], [["/bin/app"], undefined]);
});

Deno.test("an invalid configuration is rejected with the reason", async (t) => {
  const rootfs = { diff_ids: [] };
  const table: [string, unknown, RegExp][] = [
    ["no rootfs", {}, /diff_ids is not a list/],
    ["bad diff id", { rootfs: { diff_ids: ["sha256:x"] } }, /diff id/],
    ["number as diff id", { rootfs: { diff_ids: [1] } }, /diff id/],
    ["Env", { rootfs, config: { Env: "A=1" } }, /config\.Env is not a list/],
    ["Cmd", { rootfs, config: { Cmd: [1] } }, /config\.Cmd is not a list of strings/],
    ["config", { rootfs, config: 7 }, /config is not an object/],
  ];
  for (const [name, value, reason] of table) {
    await t.step(name, () => assert.throws(() => parseConfig(json(value), "x"), refusal("invalid", reason)));
  }
  await t.step("null fields count as absent", () => {
    const file = parseConfig(json({ rootfs, config: { Cmd: null, Env: null } }), "x");
    assert.deepEqual([file.config.Cmd, file.config.Env], [undefined, undefined]);
  });
});

Deno.test("chain ids follow the image specification", () => {
  const [a, b, c] = ["a", "b", "c"].map((x) => digestOf(new TextEncoder().encode(x)));
  const ab = digestOf(new TextEncoder().encode(`${a} ${b}`));
  assert.deepEqual(chainIds([a, b, c]), [a, ab, digestOf(new TextEncoder().encode(`${ab} ${c}`))]);
  assert.deepEqual(chainIds([]), []);
});
