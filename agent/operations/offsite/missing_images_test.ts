import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageDecision } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { MissingImages, type MissingImagesOptions } from "./missing_images.ts";

const OLD = `sha256:${"1".repeat(64)}`;
const NEW = `sha256:${"2".repeat(64)}`;
const GONE = cannot("pull", "not-found", "the registry has no such image");
const DOWN = new RuntimeError("unavailable", "Cannot reach the registry");
const ARM = new RuntimeError("not-found", "Cannot use image", { tag: "other-platform" });
/** By image name: what its tag resolves to, and why the version {@linkcode OLD} cannot be fetched. */
const REGISTRY: Record<string, [string | Error, Error?]> = {
  overwritten: [NEW, GONE],
  loaded: [NEW, GONE],
  deleted: [GONE, GONE],
  unchanged: [OLD],
  remembered: [NEW],
  down: [DOWN, DOWN],
  flaky: [NEW, DOWN],
  arm: [NEW, ARM],
};

/** Recovers an application with one service for each image. Returns the digests that the services get. */
async function recover(names: string[], decision: ImageDecision) {
  const answer = <T>(value: T | Error): Promise<T> =>
    value instanceof Error ? Promise.reject(value) : Promise.resolve(value);
  const missing = new MissingImages(fake<MissingImagesOptions>({
    images: {
      resolve: (name: string) => answer<string>(REGISTRY[name][0]),
      checkPlatform: (name: string) => answer<void>(REGISTRY[name][1]),
    },
    imageRecords: { get: (name: string) => name === "loaded" ? { name } : undefined },
    decision,
    signal: new AbortController().signal,
  }));
  const releases = names.map((name) =>
    create(ServiceReleaseSchema, { service: { name, template: { imageRef: name, imageDigest: OLD } } })
  );
  const chosen = await missing.ofApplication("shop", releases);
  return { missing, digests: chosen?.map(({ service }) => service.template.imageDigest) };
}

Deno.test("a recovery starts a tag's current image only with consent", async () => {
  const names = ["overwritten", "remembered"];
  const asked = await recover(names, ImageDecision.ASK);
  assert.deepEqual([asked.digests, asked.missing.needsDecision], [undefined, true]);
  assert.deepEqual(asked.missing.found.map(({ workload, currentDigest }) => [workload, currentDigest]), [
    ["shop/overwritten", NEW],
  ]);
  const accepted = await recover(names, ImageDecision.CURRENT);
  assert.deepEqual([accepted.digests, accepted.missing.advice("shop")], [[NEW, OLD], undefined]);
  const kept = await recover(names, ImageDecision.KEEP);
  assert.deepEqual([kept.digests, kept.missing.needsDecision], [[OLD, OLD], false]);
  assert.match(kept.missing.advice("shop")!, /"hypercore update shop\/overwritten --image overwritten"$/);
});

Deno.test("a recovery replaces no image that may still exist, or that was loaded", async () => {
  const names = ["unchanged", "remembered", "down", "flaky", "arm", "loaded"];
  const { missing, digests } = await recover(names, ImageDecision.CURRENT);
  assert.deepEqual([digests, missing.found], [names.map(() => OLD), []]);
});

Deno.test("a recovery offers nothing if the tag is gone too", async () => {
  const { missing, digests } = await recover(["deleted"], ImageDecision.ASK);
  assert.deepEqual([digests, missing.needsDecision], [[OLD], false]);
  assert.match(missing.advice("shop")!, /update shop\/deleted --image IMAGE/);
});
