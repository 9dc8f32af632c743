import assert from "node:assert/strict";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { MAX_LOADED_IMAGES, type NamedImage } from "./image_records.ts";
import { MAX_SCOPE_IMAGES, ScopedImages, type ScopedImagesOptions } from "./scoped_images.ts";

/** Returns a function that loads an image as the scope "shop", on a node with these images and a disk of 100 bytes and inodes. */
function loader(
  { names = [] as string[], free = { bytes: 50, inodes: 50 }, work = Promise.resolve(), hasShare = true },
): (name: string) => Promise<string> {
  const images = new ScopedImages(fake<ScopedImagesOptions>({
    reclaim: () => Promise.resolve(),
    shared: {
      load: (_: unknown, { name = "", signal }: { name?: string; signal: AbortSignal }) =>
        untilAborted(work, signal).then(() => [{ name }]),
    },
    images: {},
    imageRecords: { list: () => names.map((name) => fake<NamedImage>({ name })) },
    engine: { diskLevels: () => Promise.resolve({ data: { free, total: { bytes: 100, inodes: 100 } } }) },
    diskReserve: 0.05,
  }));
  const requireShare = () => {
    if (!hasShare) throw new RuntimeError("exhausted", "no share");
  };
  const scope = { name: "shop", covers: (name: string) => name === "shop", requireShare },
    { signal } = new AbortController();
  return async (name) => (await images.load(ReadableStream.from([]), { name, scope, signal }))[0].name;
}

const built = (application: string, length: number) =>
  Array.from({ length }, (_, at) => `hypercore.internal/${application}/s${at}:latest`);

Deno.test("a scope loads only under the names of its builds", async () => {
  const load = loader({});
  assert.equal(await load("hypercore.internal/shop/web"), "hypercore.internal/shop/web:latest");
  const paths = [
    "shop",
    "shop_x/web",
    "shops/web",
    "blog/shop",
    "shop/web:1",
    "shop/a/b",
    `shop/web@sha256:${"a".repeat(64)}`,
  ];
  for (
    const name of [
      "",
      "shop/web",
      "example.org/shop/web",
      ...paths.map((path) => `hypercore.internal/${path}`),
    ]
  ) {
    await assert.rejects(load(name), { code: "denied" }, name);
  }
});

Deno.test("the built images of a scope are limited, and evict no others", async () => {
  for (
    const node of [{ names: built("shop", MAX_SCOPE_IMAGES) }, { names: built("shop", 1), hasShare: false }]
  ) {
    await loader(node)("hypercore.internal/shop/s0");
    await assert.rejects(loader(node)("hypercore.internal/shop/new"), { code: "exhausted" });
  }
});

Deno.test("a hundred full scopes leave room for another", async () => {
  const name = "hypercore.internal/shop/web";
  await loader({ names: Array.from({ length: 100 }, (_, at) => built(`t${at}`, MAX_SCOPE_IMAGES)).flat() })(
    name,
  );
  await loader({ names: built("blog", MAX_LOADED_IMAGES) })(name);
});

Deno.test("a load with a scope ends when the disk is down to twice its reserve", async () => {
  using time = new FakeTime();
  for (const resource of ["bytes", "inodes"] as const) {
    const free = { bytes: 50, inodes: 50 }, load = loader({ free, work: new Promise(() => {}) });
    const refused = assert.rejects(load("hypercore.internal/shop/web"), {
      code: "exhausted",
      message: /too little free space/,
    });
    await time.tick(1_000);
    free[resource] = 9;
    await time.tick(1_000);
    await refused;
  }
});
