import assert from "node:assert/strict";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Image } from "../../../runtime/image/mod.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { ImageRecords, MAX_LOADED_IMAGES } from "./image_records.ts";
import type { Images } from "./images.ts";
import { SharedImages } from "./shared_images.ts";

const NAME = "docker.io/library/web:1";
const { signal } = new AbortController();
const options = { signal, onProgress: () => {} };

/** A node whose registry has the given digest, or nothing. */
async function scene(registry: { digest?: string } = {}, users: readonly string[] = []) {
  const store = await memoryStore();
  const imageRecords = new ImageRecords(store);
  const node = (id: string) => {
    const own = new Map<string, string>();
    const image = (digest: string): Image => {
      own.set(NAME, digest);
      return { name: NAME, digest, sizeBytes: 1, createdAtMs: 1, platform: "" };
    };
    const images: Images = {
      load: () => Promise.resolve([image("loaded")]),
      pull: async (_name, { digest = registry.digest }) => {
        if (digest === undefined) throw cannot("pull image", "not-found", "not found");
        return await Promise.resolve(image(digest));
      },
      remove: async () => {
        if (!own.delete(NAME)) throw new RuntimeError("not-found", "Cannot find image");
        return await Promise.resolve();
      },
      ensure: () => Promise.resolve(),
      list: () => Promise.resolve([]),
      resolve: () => Promise.reject(new Error("there is no registry")),
      names: () => Promise.resolve([]),
    };
    return new SharedImages({ images, imageRecords, node: { id, name: id }, usersOf: () => [...users] });
  };
  return { imageRecords, a: node("a"), b: node("b") };
}

Deno.test("a loaded image keeps its name on all nodes until it is removed where it was loaded", async () => {
  const { imageRecords, a, b } = await scene();
  await assert.rejects(b.pull("web:1", options), /not found/);
  await a.load((async function* () {})(), { signal });
  assert.deepEqual([imageRecords.get("web:1")?.digest, imageRecords.get("web:2")], ["loaded", undefined]);
  assert.equal((await b.pull("web:1", options)).digest, "loaded");
  await b.remove("web:1");
  assert.equal(imageRecords.get("web:1")?.nodeId, "a");
  await a.remove("web:1");
  assert.equal(imageRecords.get("web:1"), undefined);
  await assert.rejects(a.remove("web:1"), { code: "not-found" });
});

Deno.test("a loaded image cannot be removed while workloads run it", async () => {
  const users = ["shop/web.1"];
  const { imageRecords, a, b } = await scene({}, users);
  await a.load((async function* () {})(), { signal });
  await b.pull("web:1", options);
  await b.remove("web:1"); // another node still has it
  await assert.rejects(a.remove("web:1"), /is used by shop\/web\.1$/);
  assert.equal(imageRecords.get("web:1")?.nodeId, "a");
  users.length = 0;
  await a.remove("web:1");
});

Deno.test("a pull from the registry replaces a loaded image on all nodes", async () => {
  const { imageRecords, a, b } = await scene({ digest: "official" });
  await a.load((async function* () {})(), { signal });
  assert.equal((await b.pull("web:1", options)).digest, "official");
  assert.equal(imageRecords.get("web:1"), undefined);
});

Deno.test("rule 8: the number of loaded images that all nodes know is limited", async () => {
  let nowMs = 1;
  await using store = await memoryStore({ nowMs: () => nowMs++ });
  const records = new ImageRecords(store);
  const build = (name: string) =>
    records.put({ name: `hypercore.internal/shop/${name}:latest`, digest: "d", nodeId: "a", nodeName: "a" });
  await build("first");
  for (let i = 0; i <= MAX_LOADED_IMAGES; i++) {
    await records.put({ name: `web:${i}`, digest: "d", nodeId: "a", nodeName: "a" });
  }
  await build("last");
  assert.equal(records.get("web:0"), undefined);
  assert.ok(records.get("hypercore.internal/shop/first"), "built images have a limit of their own");
  assert.deepEqual(
    [records.get("web:1")?.name, store.list("image/").length],
    ["web:1", MAX_LOADED_IMAGES + 2],
  );
});
