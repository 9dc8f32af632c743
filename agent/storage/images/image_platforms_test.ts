import assert from "node:assert/strict";
import { requireSuitable } from "../../../runtime/image/select.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { ImagePlatforms, type ImagePlatformsOptions, LOOKUP_WAIT_MS, RESULT_MS } from "./image_platforms.ts";

const IMAGE = { imageRef: "db:1", imageDigest: "sha256:1" };

function platformsOf(architectures: string[], checkPlatform: () => Promise<void>): ImagePlatforms {
  const core = { nodes: () => architectures.map((arch) => ({ member: { tags: { arch } } })) as never };
  return new ImagePlatforms(
    fake<ImagePlatformsOptions>({ core, images: { checkPlatform }, signal: new AbortController().signal }),
  );
}

Deno.test("an image for another CPU is looked up once, and holds up no admission", async () => {
  using time = new FakeTime();
  let lookups = 0;
  const lookUp = async () => {
    lookups++;
    await sleep(2 * LOOKUP_WAIT_MS);
    requireSuitable(
      { os: "linux", architecture: "amd64" },
      { image: "db:1", host: { os: "linux", architecture: "arm64" } },
    );
  };
  await platformsOf(["arm64", "arm64"], lookUp).check(IMAGE);
  const platforms = platformsOf(["arm64", "amd64"], lookUp);
  await Promise.all([platforms.check(IMAGE), time.tick(2 * RESULT_MS)]);
  await assert.rejects(platforms.check(IMAGE), /it is for linux\/amd64/);
  assert.equal(lookups, 1);
});

Deno.test("a missing variant is looked up again, and an unbuilt image passes", async () => {
  using time = new FakeTime();
  let isMissing = true;
  const platforms = platformsOf(
    ["arm64", "amd64"],
    () => isMissing ? Promise.reject(new Error("not found")) : Promise.resolve(),
  );
  await platforms.check({ ...IMAGE, imageDigest: "" });
  await assert.rejects(platforms.check(IMAGE), /not found/);
  isMissing = false;
  await time.tick(RESULT_MS);
  await platforms.check(IMAGE);
});
