import assert from "node:assert/strict";
import { isRecorded } from "../core/image_versions.ts";
import { downAdvice, stoppedAdvice } from "./image_advice.ts";

const earlier = { service: "web", imageRef: "web:latest", digest: `sha256:${"1".repeat(64)}` };
const present = { ...earlier, digest: `sha256:${"2".repeat(64)}` };
const difference = { recorded: [earlier], differing: [present] };

Deno.test("images are compared by digest, also for a renamed service", () => {
  assert(!isRecorded(present, [earlier]));
  assert(isRecorded({ ...earlier, imageRef: "web:1" }, [earlier]));
  assert(isRecorded({ ...earlier, service: "app" }, [earlier]));
  assert(!isRecorded({ ...present, service: "app" }, [earlier]));
  assert(!isRecorded(present, [earlier, { ...present, service: "worker" }]));
});

Deno.test("the advice for two versions of one tag names a revision or a digest", () => {
  const [reason, way] = stoppedAdvice("shop", { ...difference, revision: 3n });
  assert.match(reason, /web:latest \(222222222222\), but .* web:latest \(111111111111\)/);
  assert.match(way, /: hypercore rollback shop 3$/);
  assert.match(
    stoppedAdvice("shop", difference)[1],
    /: hypercore update shop\/web --image \S+web@sha256:1{64}$/,
  );
  assert.match(downAdvice("shop", difference)[0], /had the image \S+web@sha256:1{64}/);
});
