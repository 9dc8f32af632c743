import assert from "node:assert/strict";
import {
  blobPath,
  blobsOf,
  buildImage,
  buildIndex,
  busyboxImage,
  compress,
  dockerArchiveTar,
  HOST_PLATFORM,
  jsonBlob,
  ociLayoutTar,
  type TarEntry,
  type TestBlob,
  withManifest,
  writeTar,
} from "../../tests/support/images.ts";
import { ImageBench, must, refusal } from "./testing.ts";

const NAME = "docker.io/test/loaded:1";

function fresh(text: string = crypto.randomUUID()) {
  return buildImage({
    layers: [{ text: { content: text } }, { more: { content: "more" } }],
    compression: "none",
  });
}

async function* pieces(bytes: Uint8Array): AsyncIterable<Uint8Array> {
  for (let offset = 0; offset < bytes.length; offset += 50_000) {
    await Promise.resolve();
    yield bytes.subarray(offset, offset + 50_000);
  }
}

async function* file(path: string): AsyncIterable<Uint8Array> {
  using opened = await Deno.open(path);
  yield* opened.readable.values({ preventCancel: true });
}

Deno.test("OCI and Docker archives are loaded, uncompressed, gzipped and zstd-compressed", async () => {
  await using bench = await ImageBench.create();
  for (const compression of ["none", "gzip", "zstd"] as const) {
    for (const kind of ["oci", "docker"] as const) {
      const text = `${kind} ${compression}`;
      const image = fresh(text);
      const tar = kind === "oci"
        ? ociLayoutTar([{ image, name: NAME }])
        : dockerArchiveTar([{ image, names: [NAME, "test/other:2"] }]);
      const loaded = await bench.store.load(pieces(compress(tar, compression)));
      assert.deepEqual(
        loaded.map(({ name }) => name).sort(),
        kind === "oci" ? [NAME] : [NAME, "docker.io/test/other:2"],
      );
      const unpacked = await bench.store.ensure(NAME);
      await bench.withFiles(unpacked, async (dir) => {
        assert.equal(await Deno.readTextFile(`${dir}/text`), text);
      });
    }
  }
  const listed = await bench.store.list();
  assert.deepEqual(
    await bench.store.names(),
    listed.map(({ name, digest }) => ({ name, digest, isPulled: false })),
  );
  for (const { name } of listed) await bench.store.remove(name);
  await bench.assertEmpty();
});

Deno.test("archives of skopeo and umoci are loaded", async (t) => {
  await using bench = await ImageBench.create();
  const dir = await Deno.makeTempDir({ dir: bench.containerd.scratch });
  await t.step("umoci's layout", async () => {
    const layout = `${dir}/layout`;
    await must("umoci", "init", "--layout", layout);
    await must("umoci", "new", "--image", `${layout}:base`);
    await must("umoci", "unpack", "--image", `${layout}:base`, `${dir}/bundle`);
    await Deno.writeTextFile(`${dir}/bundle/rootfs/text`, "by umoci");
    await must("umoci", "repack", "--image", `${layout}:test/umoci`, `${dir}/bundle`);
    await must("umoci", "rm", "--image", `${layout}:base`).catch(() => undefined);
    await must("tar", "-C", layout, "-cf", `${dir}/layout.tar`, ".");
    const images = await bench.store.load(file(`${dir}/layout.tar`)).catch((error) => error);
    // umoci interprets a slash in the new tag as part of the layout's path, so the result is checked.
    assert(Array.isArray(images), String(images));
    await bench.withFiles(await bench.store.ensure(images.at(-1).name), async (root) => {
      assert.equal(await Deno.readTextFile(`${root}/text`), "by umoci");
    });
  });
  await t.step("skopeo's docker-archive", async () => {
    const image = busyboxImage({ text: "by skopeo\n" });
    await Deno.mkdir(`${dir}/oci`);
    await Deno.writeFile(`${dir}/oci.tar`, ociLayoutTar([{ image, name: "web" }]));
    await must("tar", "-C", `${dir}/oci`, "-xf", `${dir}/oci.tar`);
    await must("skopeo", "copy", `oci:${dir}/oci:web`, `docker-archive:${dir}/docker.tar:test/skopeo:3`);
    const [{ name }] = await bench.store.load(file(`${dir}/docker.tar`));
    assert.equal(name, "docker.io/test/skopeo:3");
    const unpacked = await bench.store.ensure(name);
    assert.deepEqual(unpacked.config.Cmd, ["/bin/start"]);
    await bench.withFiles(unpacked, async (root) => {
      assert.equal(await Deno.readTextFile(`${root}/www/index.html`), "by skopeo\n");
    });
  });
});

Deno.test("an index yields this platform's image, several images are all loaded", async () => {
  await using bench = await ImageBench.create();
  const other = buildImage({
    layers: [{ a: { content: "s390x" } }],
    platform: { os: "linux", architecture: "s390x" },
  });
  const mine = fresh();
  const index = buildIndex([other, mine]);
  const second = fresh();
  const loaded = await bench.store.load(
    pieces(
      ociLayoutTar([
        { image: index, name: NAME },
        { image: second, name: "test/second" },
        { image: fresh() },
      ]),
    ),
  );
  assert.deepEqual(loaded.map(({ name, digest, platform }) => [name, digest, platform]), [
    [NAME, index.manifest.digest, `${HOST_PLATFORM.os}/${HOST_PLATFORM.architecture}`],
    [
      "docker.io/test/second:latest",
      second.manifest.digest,
      `${HOST_PLATFORM.os}/${HOST_PLATFORM.architecture}`,
    ],
  ]);
  for (const { name } of loaded) await bench.store.ensure(name);
});

Deno.test("a given name replaces those in an archive", async (t) => {
  await using bench = await ImageBench.create();
  const [one, two] = [fresh(), fresh()];
  const load = async (tar: Uint8Array, name?: string) =>
    (await bench.store.load(pieces(tar), { name })).map((image) => image.name);
  const tagged = (name?: string) => ociLayoutTar([{ image: one, name }]);
  const both = ociLayoutTar([{ image: one, name: "1.0" }, { image: two, name: "test/b:2.0" }]);
  const docker = dockerArchiveTar([{ image: one, names: [] }]);
  const table: [string, Uint8Array, string, string[]][] = [
    ["a tag", tagged("1.0"), "own", ["docker.io/library/own:1.0"]],
    ["no name", tagged(), "own", ["docker.io/library/own:latest"]],
    ["a whole name", tagged("test/a:1.0"), "r.example/own:2", ["r.example/own:2"]],
    ["several images", both, "own", ["docker.io/library/own:1.0", "docker.io/library/own:2.0"]],
    ["a docker archive without names", docker, "own:3", ["docker.io/library/own:3"]],
  ];
  for (const [what, tar, name, names] of table) {
    await t.step(what, async () => assert.deepEqual(await load(tar, name), names));
  }
  const refused: [string, Uint8Array, string | undefined, RegExp][] = [
    ["a tag alone", tagged("latest"), undefined, /only the tag "latest"; give a name with --name/],
    ["one name for several", both, "own:1", /contains 2 images; give a name without a tag/],
    [
      "one tag for several",
      ociLayoutTar([{ image: one, name: "latest" }, { image: two, name: "latest" }]),
      "own",
      /several of its images would be called "docker.io\/library\/own:latest"/,
    ],
    ["a digest", tagged("1.0"), `own@sha256:${"a".repeat(64)}`, /has a digest/],
  ];
  for (const [what, tar, name, reason] of refused) {
    await t.step(`${what} is refused`, () => assert.rejects(load(tar, name), refusal("invalid", reason)));
  }
});

Deno.test("layers are unpacked regardless of their declared compression", async () => {
  await using bench = await ImageBench.create();
  const types = [
    ["none", "application/vnd.oci.image.layer.v1.tar+gzip"],
    ["gzip", "application/vnd.oci.image.layer.v1.tar"],
    ["gzip", "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip"],
    ["zstd", "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd"],
    ["gzip", "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"],
    ["zstd", "application/vnd.docker.image.rootfs.diff.tar.gzip"],
  ] as const;
  const image = buildImage({
    layers: types.map((_, i) => ({ [`file${i}`]: { content: String(i) } })),
    compression: types.map(([compression]) => compression),
  });
  const layers = image.layers.map((layer, i) => ({ ...layer, mediaType: types[i][1] }));
  await bench.store.load(pieces(ociLayoutTar([{ image: withManifest({ ...image, layers }), name: NAME }])));
  await bench.withFiles(await bench.store.ensure(NAME), (dir) => {
    for (const i of types.keys()) assert.equal(Deno.readTextFileSync(`${dir}/file${i}`), String(i));
  });
});

Deno.test("loading an existing image changes nothing", async () => {
  await using bench = await ImageBench.create();
  const image = fresh();
  const tar = ociLayoutTar([{ image, name: NAME }]);
  // Files of the archive itself, such as index.json, are garbage-collected later.
  const holdings = async () => {
    const { blobs, ...others } = await bench.holdings();
    const own = blobsOf(image).map(({ digest }) => digest);
    return { ...others, blobs: blobs.filter((digest) => own.includes(digest)) };
  };
  await bench.store.load(pieces(tar));
  const before = await holdings();
  assert.equal(before.blobs.length, 4);
  await bench.store.load(pieces(tar));
  await Promise.all([1, 2].map(() => bench.store.load(pieces(tar))));
  assert.deepEqual(await holdings(), before);
});

Deno.test("an invalid archive is rejected and leaves nothing behind", async (t) => {
  await using bench = await ImageBench.create();
  const image = fresh();
  const tar = ociLayoutTar([{ image, name: NAME }]);
  const layout = (change: (files: Record<string, TarEntry>) => void) => {
    const files: Record<string, TarEntry> = {};
    for (const { digest, bytes } of blobsOf(image)) files[blobPath(digest)] = { bytes };
    const { mediaType, digest, size } = image.manifest;
    const manifests = [{
      mediaType,
      digest,
      size,
      annotations: { "org.opencontainers.image.ref.name": NAME },
    }];
    files["index.json"] = { bytes: jsonBlob("", { schemaVersion: 2, manifests }).bytes };
    change(files);
    return writeTar(files);
  };
  const layer = blobPath(image.layers[0].digest);
  const table: [string, Uint8Array<ArrayBuffer>, RegExp][] = [
    ["empty", new Uint8Array(), /empty|not a tar/],
    ["no tar", new TextEncoder().encode("no tar ".repeat(200)), /Cannot load/],
    ["cut off", tar.slice(0, tar.length / 2 | 0), /Cannot load/],
    ["cut off, gzip", compress(tar, "gzip").slice(0, 500), /Cannot load/],
    ["no images", writeTar({ a: { content: "a" } }), /no named image/],
    ["no names", ociLayoutTar([{ image }]), /no named image/],
    ["a bad name", ociLayoutTar([{ image, name: "UP/per/CASE" }]), /Cannot use image/],
    [
      "climbing path",
      layout((files) => files["../../evil"] = { content: "x" }),
      /points outside the archive/,
    ],
    [
      "climbing link",
      layout((files) => files["blobs/x"] = { symlink: "../../etc/passwd" }),
      /points outside the archive/,
    ],
    ["layer missing", layout((files) => delete files[layer]), /lacks/],
    ["layer changed", layout((files) => files[layer] = { content: "other" }), /lacks|digest/],
    [
      "manifest changed",
      layout((files) => files[blobPath(image.manifest.digest)] = { bytes: fresh().manifest.bytes }),
      /has digest/,
    ],
    ["index.json not JSON", layout((files) => files["index.json"] = { content: "{" }), /not JSON/],
    ["manifest.json not a list", writeTar({ "manifest.json": { content: "{}" } }), /not a list/],
    ["manifest.json with null", writeTar({ "manifest.json": { content: "[null]" } }), /without Config/],
    [
      "manifest.json naming nothing",
      writeTar({ "manifest.json": { content: '[{"Config":"/etc/passwd","Layers":[],"RepoTags":["a:1"]}]' } }),
      /lacks "\/etc\/passwd"/,
    ],
  ];
  for (const [name, bytes, reason] of table) {
    await t.step(name, async () => {
      await assert.rejects(bench.store.load(pieces(bytes)), refusal("invalid", reason));
      await bench.assertEmpty();
    });
  }
  await t.step("another platform", async () => {
    const other = buildImage({
      layers: [{ a: { content: "a" } }],
      platform: { os: "linux", architecture: "s390x" },
    });
    const archive = ociLayoutTar([{ image: other, name: NAME }]);
    await assert.rejects(bench.store.load(pieces(archive)), refusal("not-found", /s390x/));
    await bench.assertEmpty();
  });
});

Deno.test("a canceled load leaves nothing behind", async () => {
  await using bench = await ImageBench.create();
  const controller = new AbortController();
  const tar = ociLayoutTar([{ image: busyboxImage({ compression: "none" }), name: NAME }]);
  const source = async function* () {
    yield tar.subarray(0, 1 << 20);
    controller.abort();
    yield tar.subarray(1 << 20);
  };
  await assert.rejects(
    bench.store.load(source(), { signal: controller.signal }),
    refusal("canceled", /canceled/),
  );
  await bench.assertEmpty();
});

Deno.test("a sender with known layers gets no content of other images by their digests", async () => {
  await using bench = await ImageBench.create();
  const [other, own] = [fresh(), fresh()];
  await bench.store.load(pieces(ociLayoutTar([{ image: other, name: "test/other:1" }])));
  const load = async (top: TestBlob, blobs: TestBlob[], files: Record<string, TarEntry> = {}) => {
    const index = { schemaVersion: 2, manifests: [{ ...top, bytes: undefined }] };
    const tar = writeTar({
      ...Object.fromEntries(blobs.map(({ digest, bytes }) => [blobPath(digest), { bytes }])),
      "index.json": { content: JSON.stringify(index) },
      ...files,
    });
    const knownLayers = await bench.store.layersOf([NAME]);
    return (await bench.store.load(pieces(tar), { name: NAME, knownLayers }))[0].digest;
  };
  const lacks = refusal("invalid", /lacks blob/);
  await assert.rejects(load(other.manifest, [other.manifest, other.config]), lacks);
  await assert.rejects(load(other.manifest, [other.manifest, ...other.layers]), lacks);
  const linked = {
    "own": { bytes: own.manifest.bytes },
    [blobPath(other.manifest.digest)]: { symlink: "../../own" },
  };
  await assert.rejects(load(other.manifest, blobsOf(own), linked), refusal("invalid", /has digest/));
  const mixed = withManifest({ ...own, config: other.config });
  const differs = refusal("failed", /but the image expects/);
  await assert.rejects(load(mixed.manifest, blobsOf(mixed)), differs);

  const index = buildIndex([own, { ...other, platform: { os: "linux", architecture: "s390x" } }]);
  assert.equal(await load(index.manifest, [index.manifest, ...blobsOf(own)]), own.manifest.digest);
  assert.equal(await load(own.manifest, [own.manifest, own.config]), own.manifest.digest);
  await assert.rejects(load(mixed.manifest, [mixed.manifest, mixed.config]), differs);
  // Who has the same layers can share them.
  assert.equal(await load(other.manifest, blobsOf(other)), other.manifest.digest);
});
